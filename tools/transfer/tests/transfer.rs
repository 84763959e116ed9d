//! Loads and restores into a cluster that runs inside the test.

// A test fails by panicking, in its helpers too.
#![allow(clippy::unwrap_used)]

use std::cell::RefCell;
use std::future::pending;
use std::time::Duration;

use futures_util::stream;
use ramkeep_client::Object;
use ramkeep_command_runtime::{ConnectArgs, CoordinatorClient, CredentialArgs, Failure};
use ramkeep_snapshot::shell::{Draft, Location, take};
use ramkeep_snapshot::take::TakeOptions;
use ramkeep_testkit::Cluster;
use ramkeep_transfer::load::{Format, LoadOptions, LoadTotals, ReadOptions};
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

    async fn load(&self, options: LoadOptions, file: &'static str) -> Result<LoadTotals, Failure> {
        let options = LoadOptions { table: TABLE.to_owned(), ..options };
        options.load(Box::new(file.as_bytes()), &self.connect, self, Box::new(Unshown)).await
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
