//! Loads, exports and restores, with a cluster that runs inside the test.

// A test fails by panicking, in its helpers too.
#![allow(clippy::unwrap_used)]

use std::cell::RefCell;
use std::future::pending;
use std::io::Cursor;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::stream;
use ramkeep_client::{NewObject, NewValue, Object, Version};
use ramkeep_command_runtime::output::{json_text, object_json};
use ramkeep_command_runtime::{ConnectArgs, CoordinatorClient, CredentialArgs, Failure};
use ramkeep_snapshot::shell::{Draft, Location, take};
use ramkeep_snapshot::take::TakeOptions;
use ramkeep_testkit::Cluster;
use ramkeep_transfer::export::{ExportSource, ExportedObject};
use ramkeep_transfer::load::{Format, LoadOptions, LoadTotals, ReadOptions};
use ramkeep_transfer::object_lines::ObjectLines;
use ramkeep_transfer::restore::{RestoreOptions, RestoredSnapshot};
use ramkeep_transfer::{Observer, StepProgress, StopRequests};
use tempfile::TempDir;
use tokio::sync::watch;

const TABLE: &str = "people";

struct ObservedCluster {
    cluster: Cluster,
    connect: ConnectArgs,
    warnings: RefCell<Vec<String>>,
    step: watch::Sender<&'static str>,
    /// The step during which the user asks to stop.
    stop_at: Option<&'static str>,
}

struct Unshown;

impl StepProgress for Unshown {}

impl Observer for ObservedCluster {
    fn warn(&self, kind: &str, _: &str) {
        self.warnings.borrow_mut().push(kind.to_owned());
    }

    fn step(&self, what: &'static str) -> Box<dyn StepProgress> {
        self.step.send_replace(what);
        Box::new(Unshown)
    }

    fn stop_requests(&self) -> Result<StopRequests, Failure> {
        let mut steps = self.step.subscribe();
        let stop_at = self.stop_at;
        Ok(Box::pin(stream::once(async move {
            steps.wait_for(|step| Some(*step) == stop_at).await.unwrap();
        })))
    }
}

impl ObservedCluster {
    async fn start() -> Self {
        let cluster = Cluster::start().await.unwrap();
        let connect = ConnectArgs {
            coordinators: Some(cluster.coordinators()),
            credentials: CredentialArgs::default(),
            deadline: Duration::from_secs(30),
        };
        Self {
            cluster,
            connect,
            warnings: RefCell::default(),
            step: watch::Sender::new(""),
            stop_at: None,
        }
    }

    async fn load(&self, options: LoadOptions, file: &str) -> Result<LoadTotals, Failure> {
        let options = LoadOptions { table: TABLE.to_owned(), ..options };
        let file = Cursor::new(file.to_owned());
        options.load(Box::new(file), &self.connect, self, Box::new(Unshown)).await
    }

    async fn read(&self, key: &str) -> Option<Object> {
        self.cluster.client().open_table(TABLE).await.unwrap().read(key).await.unwrap()
    }

    async fn tables(&self) -> usize {
        CoordinatorClient::of(&self.connect).unwrap().tables().await.unwrap().len()
    }

    async fn snapshot(&self) -> TempDir {
        let directory = TempDir::new().unwrap();
        let location = Location::open(directory.path().as_os_str()).unwrap();
        let status = CoordinatorClient::of(&self.connect).unwrap().status().await.unwrap();
        let draft = Draft::begin(&location, status.cluster, None).await.unwrap();
        let identity = self.connect.credentials.identity().unwrap();
        let options = TakeOptions::new([1; 16]);
        let taken = take(&draft, identity, self.connect.addresses(), options, &drop, pending());
        let taken = taken.await.unwrap();
        draft.publish(&taken.cut, taken.time).await.unwrap();
        directory
    }

    async fn restore(&self, from: &TempDir, replace: bool) -> Result<RestoredSnapshot, Failure> {
        let options = RestoreOptions { replace, ..RestoreOptions::default() };
        options.restore(from.path().as_os_str(), &self.connect, self).await
    }
}

fn csv() -> LoadOptions {
    let reading = ReadOptions { format: Some(Format::Csv), ..ReadOptions::default() };
    LoadOptions { reading, ..LoadOptions::default() }
}

#[track_caller]
fn assert_fails<T>(result: Result<T, Failure>, text: &str) {
    let failure = result.err().unwrap().to_string();
    assert!(failure.contains(text), "{failure}");
}

#[tokio::test]
async fn a_load_keeps_the_last_row_of_a_key_and_warns_of_its_guesses() {
    let cluster = ObservedCluster::start().await;
    let totals = cluster.load(csv(), "id;name\n1;Ada\n2\n1;Bo\n").await.unwrap();
    assert_eq!((totals.rows, totals.replaced, totals.short_rows), (3, 1, 1));
    assert_eq!(cluster.read("1").await.unwrap().value, r#"{"id":"1","name":"Bo"}"#);
    assert_eq!(cluster.warnings.take(), ["short_rows", "replaced"]);
}

#[tokio::test]
async fn a_load_stores_exactly_the_rows_before_an_unreadable_one() {
    let cluster = ObservedCluster::start().await;
    assert_fails(cluster.load(csv(), "id,name\n1,\"Ada\n").await, "nothing is stored");
    assert_eq!(cluster.tables().await, 0);
    assert_fails(cluster.load(csv(), "id,name\n1,Ada\n2,B,o\n3,Cy\n").await, "line 3");
    assert!(cluster.read("1").await.is_some());
    assert!(cluster.read("3").await.is_none());
}

#[tokio::test]
async fn text_that_spans_many_buffers_of_the_input_is_stored_as_it_is() {
    let cluster = ObservedCluster::start().await;
    let text = "é, ] } \"quoted\" \\ \n".repeat(5_000) + &"long ".repeat(5_000);
    let value = serde_json::json!({ "id": "1", "text": text });
    let file = format!("id,text\n1,\"{}\"\n", text.replace('"', "\"\""));
    cluster.load(csv(), &file).await.unwrap();
    assert_eq!(cluster.read("1").await.unwrap().value, value.to_string());

    let json = || {
        let reading = ReadOptions { format: Some(Format::Json), ..ReadOptions::default() };
        LoadOptions { reading, ..LoadOptions::default() }
    };
    cluster.load(json(), &format!("[{value:#}, {value:#}]")).await.unwrap();
    assert_eq!(cluster.read("2").await.unwrap().value, value.to_string());
    assert_fails(cluster.load(json(), &format!("[{value:#},\n{value:#} 7]")).await, "line 8:");
}

#[tokio::test]
async fn an_export_has_the_same_deadlines_whether_its_output_stalls_or_not() {
    const OBJECTS: usize = 1_000;
    const HOUR: Duration = Duration::from_secs(3_600);
    const STALL: Duration = Duration::from_millis(600);
    let cluster = ObservedCluster::start().await;
    let table = cluster.cluster.client().create_table(TABLE).await.unwrap();
    // The objects fill many pages, so some pages arrive before the stall, and some after it.
    let object = NewObject { value: NewValue::Bytes(&[b'v'; 2_000]), ttl: Some(HOUR) };
    let items = Vec::from_iter((0..OBJECTS).map(|key| (key.to_string(), object)));
    let earliest = SystemTime::now() + HOUR;
    assert!(table.multi_put(&items).await.iter().all(Result::is_ok));
    let latest = SystemTime::now() + HOUR;
    let source = ExportSource::open(&cluster.connect, TABLE, b"").await.unwrap();
    for stall in [Duration::ZERO, STALL] {
        let mut deadlines = Vec::new();
        let mut write = |found: &ExportedObject| {
            if deadlines.is_empty() {
                std::thread::sleep(stall);
            }
            deadlines.push(found.deadline.unwrap());
            Ok(())
        };
        source.each(&mut write).await.unwrap();
        assert_eq!(deadlines.len(), OBJECTS);
        // A busy machine makes deadlines early, by the time that a request waits.
        let expected = earliest - Duration::from_secs(10)..latest + Duration::from_millis(10);
        assert!(deadlines.iter().all(|deadline| expected.contains(deadline)), "{stall:?}");
    }
}

#[tokio::test]
async fn a_repeated_load_with_versions_compares_the_table_with_its_input() {
    let cluster = ObservedCluster::start().await;
    let load =
        |file| cluster.load(LoadOptions { keep_versions: true, ..LoadOptions::default() }, file);
    for present in [0, 1] {
        let totals = load("{\"key\":\"k\",\"value\":\"a\",\"version\":900}\n").await.unwrap();
        assert_eq!((totals.rows, totals.present), (1, present));
    }
    let other = load("{\"key\":\"k\",\"value\":\"b\",\"version\":900}\n").await;
    assert_fails(other, "has version 900 with another value");
}

#[tokio::test]
async fn a_restore_replaces_a_table_only_if_it_may_and_runs_to_its_end() {
    let mut cluster = ObservedCluster::start().await;
    cluster.load(csv(), "id,name\n1,Ada\n").await.unwrap();
    let saved = cluster.read("1").await;
    let snapshot = cluster.snapshot().await;
    cluster.load(csv(), "id,name\n1,Bo\n2,Cy\n").await.unwrap();

    assert_fails(cluster.restore(&snapshot, false).await, "table people exists");
    cluster.stop_at = Some("restoring");
    assert_fails(cluster.restore(&snapshot, true).await, "no table is restored");
    assert_eq!(cluster.tables().await, 1);
    assert!(cluster.read("2").await.is_some());

    cluster.stop_at = None;
    assert_eq!(cluster.restore(&snapshot, true).await.unwrap().names, [TABLE]);
    assert_eq!(cluster.read("1").await, saved);
    assert!(cluster.read("2").await.is_none());
}

fn object(value: &[u8]) -> Object {
    Object { value: value.to_vec().into(), version: Version(7), ttl: None, is_counter: false }
}

#[track_caller]
fn assert_as_get_prints(key: &[u8], object: &Object, deadline_ms: Option<u64>) {
    let mut expected = object_json(key, object);
    if let Some(deadline_ms) = deadline_ms {
        expected["expires_at_ms"] = deadline_ms.into();
    }
    let deadline = deadline_ms.map(|ms| UNIX_EPOCH + Duration::from_millis(ms));
    let mut line = Vec::new();
    ObjectLines::default().write(&mut line, key, object, deadline).unwrap();
    assert_eq!(String::from_utf8(line).unwrap(), json_text(&expected) + "\n");
}

#[test]
fn each_character_is_written_as_get_prints_it_at_each_place_in_a_word() {
    for character in ('\0'..'\u{180}').chain(['€', '\u{2028}', '🦀']) {
        for before in 0..=16 {
            let text = format!("{}{character}{}", "a".repeat(before), "z".repeat(16 - before));
            assert_as_get_prints(text.as_bytes(), &object(text.as_bytes()), None);
        }
    }
}

#[test]
fn each_kind_of_object_has_the_fields_that_get_prints() {
    let counter = |number: i64| Object { is_counter: true, ..object(&number.to_le_bytes()) };
    let values = [&b""[..], b"12", b"\xff", &[0xc2; 5_000]].map(object);
    for object in values.into_iter().chain([-3, 1 << 53, i64::MIN].map(counter)) {
        for key in [&b"key"[..], b"\xff\0"] {
            assert_as_get_prints(key, &object, None);
            let expiring = Object { ttl: Some(Duration::from_micros(1_001)), ..object.clone() };
            assert_as_get_prints(key, &expiring, None);
            assert_as_get_prints(key, &expiring, Some(1_800_000_000_000));
        }
    }
}
