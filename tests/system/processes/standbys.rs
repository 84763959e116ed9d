//! A standby takes over from a real process, and `status` tells of it before, meanwhile and afterwards.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use futures_util::future::try_join_all;
use ramkeep_backup::layout::{FRAME_FILE, FrameHeader, HEADER, SUPERBLOCK_AREA, Superblock};
use ramkeep_client::{Client, PollMode, Table};
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::{Apart, Cluster, Member, await_that, is_gone, send, suspend};
use crate::support::add_server;

/// The master that fails.
const VICTIM: u64 = 1;
const VALUE_BYTES: usize = 16 << 10;
const PAGE: usize = 4 << 10;
const MEMORY: u64 = 32 << 20;
/// Values that close two segments of a master, and fit into another one beside its own.
const FEW_PER_MASTER: usize = 320;
/// Values that leave a master too little room for those of another.
const MANY_PER_MASTER: usize = 760;
/// Operations under way at once.
const BATCH: usize = 64;
const DEADLINE: Duration = Duration::from_secs(60);

/// A filled cluster whose victim has a ready standby.
struct Prepared {
    cluster: Cluster,
    table: Table,
    keys: usize,
    directory: TempDir,
}

fn value(key: usize) -> Vec<u8> {
    key.to_le_bytes().repeat(VALUE_BYTES / size_of::<usize>())
}

impl Prepared {
    async fn start(servers: usize, per_master: usize) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let log = File::create(directory.path().join("log")).unwrap();
        let flags = format!(
            "--servers={servers} --coordinators=1 --standby-from=0 --poll=never --suspect-after=1m \
             --trace=warn,ramkeep_coordinator=info"
        );
        let flags = Vec::from_iter(flags.split(' '));
        let cluster = Cluster::launch(MEMORY, &flags, log.into());
        cluster.json(&["balance", "off"]);
        let builder = Client::builder().coordinators(cluster.addresses.clone());
        let client = builder.deadline(DEADLINE).poll_mode(PollMode::Never).connect().await.unwrap();
        let table = client.create_table("t").await.unwrap();
        let keys = servers * per_master;
        for batch in Vec::from_iter(0..keys).chunks(BATCH) {
            let write = async |key: &usize| table.write(key.to_string(), value(*key)).await;
            try_join_all(batch.iter().map(write)).await.unwrap();
        }
        Self { cluster, table, keys, directory }
    }

    fn server(&self, id: u64) -> &Member {
        self.cluster.of_role("server").into_iter().find(|server| server.id == id).unwrap()
    }

    fn status_when(&self, what: &str, is_so: impl Fn(&Value) -> bool) -> Value {
        let mut status = Value::Null;
        await_that(what, || {
            status = self.cluster.json(&["status"]);
            is_so(&status)
        });
        status
    }

    /// Waits until the victim's standby has caught up, and returns its id.
    fn ready_standby(&self, needs_moves: bool) -> u64 {
        let status = self.status_when("a standby is ready", |status| {
            let own = &status["standbys"][0];
            let is_ready = own["state"] == "ready" && own["behind"] == 0;
            is_ready && own["needs_moves"] == needs_moves && status["whole"] == true
        });
        let own = &status["standbys"][0];
        assert!(own["master"] == VICTIM && own["expected_outage_ms"].is_u64(), "{own}");
        own["standby"].as_u64().unwrap()
    }

    async fn assert_all_is_there(&self) {
        for batch in Vec::from_iter(0..self.keys).chunks(BATCH) {
            let read = async |key: &usize| self.table.read(key.to_string()).await;
            let found = try_join_all(batch.iter().map(read)).await.unwrap();
            for (key, object) in batch.iter().zip(found) {
                assert!(object.is_some_and(|object| object.value == value(*key)), "key {key}");
            }
        }
    }

    fn log(&self) -> String {
        fs::read_to_string(self.directory.path().join("log")).unwrap()
    }

    /// Kills the victim while the only master with room sleeps, so that the standby cannot finish.
    /// Returns that master, and the status that shows the wait.
    fn kill_and_hold(&self) -> (Apart, Value) {
        let data = self.directory.path().join("roomy");
        let roomy = add_server(&self.cluster, &data, "--no-backup --memory 128MiB --poll never");
        self.cluster.up.until_whole(self.cluster.of_role("server").len() + 1).unwrap();
        let standby = self.ready_standby(true);
        suspend(roomy.member.pid);
        self.server(VICTIM).kill();
        let status = self.status_when("the standby serves, and waits", |status| {
            let is_served = |tablet: &Value| tablet["state"] == "normal";
            status["adoptions"][0]["excess"].as_u64() > Some(0)
                && status["tablets"].as_array().unwrap().iter().all(is_served)
        });
        assert_eq!(status["adoptions"][0]["standby"], standby, "{status}");
        (roomy, status)
    }

    /// Waits until the standby has passed its data on, and then until the cluster is whole with five servers.
    /// A whole cluster has room for a further crash. The three small masters have none, so this adds a spare one.
    fn until_whole_with_spare(&self) -> (Apart, Value) {
        self.status_when("the adoption has ended", |status| status["adoptions"] == json!([]));
        let data = self.directory.path().join("spare");
        let spare = add_server(&self.cluster, &data, "--no-backup --memory 128MiB --poll never");
        (spare, self.cluster.up.until_whole(5).unwrap())
    }
}

impl Drop for Prepared {
    fn drop(&mut self) {
        eprintln!("{}", self.log());
    }
}

/// Returns the log of the cluster.
async fn assert_standby_takes_over_after(signal: Signal) -> String {
    let prepared = Prepared::start(4, FEW_PER_MASTER).await;
    let standby = prepared.ready_standby(false);
    let text = prepared.cluster.run(&["status"]).stdout();
    assert!(text.contains(&format!("server {standby} is ready")), "{text}");
    let metrics = prepared.cluster.run(&["status", "--prometheus"]).stdout();
    assert!(metrics.contains("ramkeep_standby_ready{server=\"1\"} 1"), "{metrics}");

    let victim = prepared.server(VICTIM).pid;
    send(victim, signal);
    await_that("the victim has ended", || is_gone(victim));
    prepared.assert_all_is_there().await;
    let status = prepared.cluster.up.until_whole(3).unwrap();
    assert_eq!(status["adoptions"], json!([]), "{status}");
    assert_eq!(status["tablets"][0]["owner"], standby, "{status}");
    prepared.assert_all_is_there().await;
    let log = prepared.log();
    assert!(log.contains("is_adopted=true"));
    log
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn a_standby_takes_over_from_a_killed_master_with_all_its_data() {
    let log = assert_standby_takes_over_after(Signal::KILL).await;
    assert!(!log.contains("a server leaves"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn a_server_that_gets_sigterm_leaves_its_data_to_its_standby() {
    let log = assert_standby_takes_over_after(Signal::TERM).await;
    assert!(log.contains("a server leaves"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_standby_that_lacks_memory_serves_and_passes_data_on_although_balancing_is_off() {
    let prepared = Prepared::start(4, MANY_PER_MASTER).await;
    let (roomy, status) = prepared.kill_and_hold();
    let adoption = &status["adoptions"][0];
    assert!(adoption["master"] == VICTIM && adoption["left"].as_u64() > Some(0), "{status}");
    assert!(adoption["waits"].as_str().unwrap().contains("must first move"), "{status}");
    assert!(status["whole"] == false && status["recoveries"] == json!([]), "{status}");
    assert_eq!(status["domains"]["server_losses_survived"], 0, "{status}");
    let metrics = prepared.cluster.run(&["status", "--prometheus"]).stdout();
    assert!(metrics.contains("ramkeep_adoptions 1"), "{metrics}");
    let text = prepared.cluster.run(&["status"]).stdout();
    assert!(text.contains("has taken over from server 1, and has"), "{text}");
    prepared.assert_all_is_there().await;

    send(roomy.member.pid, Signal::CONT);
    let (_spare, status) = prepared.until_whole_with_spare();
    assert!(status["adoptions"] == json!([]) && status["balance"]["balancing"] == false);
    assert!(status["servers"][4]["memory"]["objects"].as_u64() > Some(0), "{status}");
    prepared.assert_all_is_there().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_standby_that_is_killed_before_it_has_copied_loses_nothing() {
    let prepared = Prepared::start(5, MANY_PER_MASTER).await;
    let (roomy, status) = prepared.kill_and_hold();
    prepared.server(status["adoptions"][0]["standby"].as_u64().unwrap()).kill();
    send(roomy.member.pid, Signal::CONT);
    prepared.assert_all_is_there().await;
    let (_spare, status) = prepared.until_whole_with_spare();
    assert!(status["adoptions"] == json!([]) && status["losses"] == json!([]), "{status}");
    prepared.assert_all_is_there().await;
}

/// Turns a page in the middle of each closed replica of the victim into zeros, in the file that a server
/// has mapped. Returns their number.
fn erase_pages(server: &Member) -> usize {
    let maps = fs::read_to_string(format!("/proc/{}/maps", server.pid)).unwrap();
    let mapping = maps.lines().find(|line| line.ends_with(&format!("/{FRAME_FILE}"))).unwrap();
    let path = &mapping[mapping.find('/').unwrap()..];
    let file = File::options().read(true).write(true).open(path).unwrap();
    let read = |at: usize, len: usize| {
        let mut bytes = vec![0; len];
        file.read_exact_at(&mut bytes, at as u64).unwrap();
        bytes
    };
    let geometry = Superblock::choose(&read(0, SUPERBLOCK_AREA)).unwrap().0.geometry;
    let mut erased = 0;
    for start in (0..geometry.frames()).map(|frame| geometry.frame_at(frame)) {
        let state = FrameHeader::read(&read(start, HEADER), geometry.segment_size()).state;
        if let Some((slot, _)) = state.filter(|(slot, _)| slot.master.0 == VICTIM && slot.closed) {
            let page = start + HEADER + slot.length as usize / 2 / PAGE * PAGE;
            file.write_all_at(&[0; PAGE], page as u64).unwrap();
            erased += 1;
        }
    }
    erased
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_standby_whose_adopted_pages_become_zeros_fetches_other_replicas() {
    let prepared = Prepared::start(4, MANY_PER_MASTER).await;
    let (roomy, status) = prepared.kill_and_hold();
    assert!(erase_pages(prepared.server(status["adoptions"][0]["standby"].as_u64().unwrap())) > 0);
    prepared.assert_all_is_there().await;
    assert!(prepared.log().contains("an adopted replica is damaged"));
    send(roomy.member.pid, Signal::CONT);
    let (_spare, status) = prepared.until_whole_with_spare();
    assert!(status["adoptions"] == json!([]) && status["losses"] == json!([]), "{status}");
    prepared.assert_all_is_there().await;
}
