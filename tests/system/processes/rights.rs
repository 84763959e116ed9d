//! What clients may do, known by their certificates.

use std::fs::File;
use std::path::Path;
use std::process::Stdio;

use ramkeep_cluster::blocking::{Supervised, WAIT_TIMEOUT, is_gone};
use ramkeep_rpc::{CallError, Caller, Closed, Identity};
use ramkeep_wire::backup::{BackupRequest, BackupResponse};
use ramkeep_wire::envelope::Kind;
use ramkeep_wire::order::{self, Order};
use ramkeep_wire::replicate::{Replicate, flags};
use ramkeep_wire::{
    Ballot, Certificate, PeerId, ReplicationEpoch, SegmentId, SegmentKind, ServerId, postcards,
};
use rustix::process::Signal;

use crate::harness::{Cluster, CommandOutput, Member, await_that, binary, run};

/// An authority, and a certificate for each of these.
fn certify(directory: &Path, who: &[(&str, &str)]) {
    let at = |name: &str| directory.join(name).to_str().unwrap().to_owned();
    let authority = at("authority");
    assert_eq!(run(&["cert", "init", "--authority", &authority]).code(), 0);
    for (role, name) in who {
        let line = ["cert", role, name, "--authority", &authority, "--out", &at(name)];
        assert_eq!(run(&line).code(), 0);
    }
}

/// Starts a cluster in which every process and client needs a certificate.
struct Guarded<'a> {
    cluster: Cluster,
    directory: &'a Path,
}

impl<'a> Guarded<'a> {
    fn start(directory: &'a Path) -> Self {
        Self::start_logging(directory, &[], Stdio::piped())
    }

    fn start_logging(directory: &'a Path, more: &[&str], log: Stdio) -> Self {
        certify(
            directory,
            &[("client", "alice"), ("client", "bob"), ("operator", "olga"), ("server", "sven")],
        );
        let authority = directory.join("authority");
        let flags = ["--servers", "2", "--replicas", "1", "--encrypt"];
        let authority = ["--authority", authority.to_str().unwrap()];
        let flags = [&flags[..], &authority, more].concat();
        let cluster = Cluster::start_logging(&flags, log);
        Self { cluster, directory }
    }

    fn run(&self, who: &str, line: &str) -> CommandOutput {
        let certificate = self.directory.join(who);
        let proof = ["--encrypt", "--certificate", certificate.to_str().unwrap()];
        let line: Vec<&str> = line.split(' ').chain(proof).collect();
        self.cluster.run(&line)
    }

    fn may(&self, who: &str, line: &str) {
        let done = self.run(who, line);
        assert_eq!(done.code(), 0, "{who}: {line}: {done:?}");
    }

    fn may_not(&self, who: &str, line: &str) {
        let refused = self.run(who, line);
        assert_eq!(refused.code(), 5, "{who}: {line}: {refused:?}");
        let why = refused.stderr();
        assert!(why.contains("no right") || why.contains("may not"), "{why}");
    }
}

#[test]
fn a_client_does_only_what_it_was_given_rights_for() {
    let directory = tempfile::tempdir().unwrap();
    let guarded = Guarded::start_logging(directory.path(), &["--coordinators=1"], Stdio::piped());
    // By default every client may do everything.
    guarded.may("alice", "table create orders");
    guarded.may("bob", "put orders k v");
    guarded.may("olga", "revoke all --everyone --all-tables");
    for line in [
        "get orders k",
        "put orders k w",
        "incr orders n",
        "scan orders",
        "rm orders k",
        "table create mine",
        "table drop orders",
        "grant all --user alice --table orders",
    ] {
        guarded.may_not("alice", line);
    }
    guarded.may("olga", "grant read,write --user alice --table orders");
    guarded.may("olga", "grant read --everyone --table orders");
    guarded.may("alice", "put orders k w");
    guarded.may("bob", "get orders k");
    guarded.may_not("bob", "put orders k x");
    guarded.may_not("bob", "get orders k --touch 1h");
    guarded.may("alice", "get orders k --touch 1h");
    guarded.may_not("alice", "table drop orders");
    // A table's administrator grants rights on that table only.
    guarded.may("olga", "table create stock");
    guarded.may("olga", "grant admin --user bob --table stock");
    guarded.may("bob", "grant write --user alice --table stock");
    guarded.may("alice", "put stock k v");
    guarded.may_not("alice", "get stock k");
    guarded.may_not("alice", "get stock k --touch 1h");
    guarded.may_not("bob", "grant write --user bob --table orders");
    guarded.may("bob", "revoke write --user alice --table stock");
    guarded.may_not("alice", "put stock k v");
    guarded.may("bob", "table drop stock");
    let shown = guarded.run("olga", "user --json").json();
    let rights = shown["rights"].as_array().unwrap();
    assert_eq!(rights.len(), 2, "those on a dropped table are gone: {shown}");
}

#[test]
#[ignore = "long"]
fn only_an_operator_sees_other_clients_and_their_keys() {
    let directory = tempfile::tempdir().unwrap();
    let guarded = Guarded::start(directory.path());
    for command in ["clients", "slow", "hot"] {
        guarded.may("olga", command);
        guarded.may_not("alice", command);
    }
}

#[test]
#[ignore = "long"]
fn a_blocked_user_can_do_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let guarded = Guarded::start_logging(directory.path(), &["--coordinators=1"], Stdio::piped());
    guarded.may("alice", "table create orders");
    guarded.may("alice", "put orders k v");
    guarded.may("olga", "user block alice");
    let assert_refused = |line| {
        let refused = guarded.run("alice", line);
        assert_ne!(refused.code(), 0, "{line}");
        assert!(refused.stderr().contains("is blocked"), "{refused:?}");
    };
    std::thread::scope(|scope| {
        for line in ["get orders k", "put orders k w", "table list", "status", "user"] {
            scope.spawn(move || assert_refused(line));
        }
    });
    guarded.may("bob", "get orders k");
    assert_eq!(guarded.run("olga", "user block olga").code(), 5, "she would be locked out");
    let shown = guarded.run("olga", "user --json").json();
    assert_eq!(shown["blocked"], serde_json::json!([{ "user": "alice" }]));
    guarded.may("olga", "user unblock alice");
    guarded.may("alice", "put orders k w");
}

#[test]
#[ignore = "long"]
fn the_audit_log_says_who_changed_what() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    let to_log = Stdio::from(File::create(&log).unwrap());
    let guarded = Guarded::start_logging(directory.path(), &[], to_log);
    guarded.may("alice", "table create orders");
    guarded.may("olga", "revoke all --everyone --all-tables");
    guarded.may("olga", "grant read --user alice --table orders");
    guarded.may_not("alice", "table drop orders");
    guarded.may("olga", "table quota orders 1KiB");
    guarded.may_not("alice", "table quota orders none");
    let shown = guarded.run("alice", "table quota orders --json").json();
    assert_eq!(shown["quota_bytes"], 1_024);
    guarded.may("olga", "user block bob");
    guarded.may("olga", "table drop orders");
    let read = || std::fs::read_to_string(&log).unwrap();
    let last = r#"what="drop table orders" outcome="done""#;
    crate::harness::await_that("the last line is written", || read().contains(last));
    let written = read();
    let acts = written.lines().filter_map(|line| Some(line.split_once("audit: ")?.1));
    let expected = [
        r#"who="operator olga" what="revoke read,write,admin from every client on all tables" outcome="done""#,
        r#"who="operator olga" what="grant read to client alice on table orders" outcome="done""#,
        r#"who="client alice" what="drop table orders" outcome="refused: client alice may not drop that table""#,
        r#"who="operator olga" what="set the quota of table orders to 1024 bytes" outcome="done""#,
        r#"who="client alice" what="set the quota of table orders to none" outcome="refused: a client may not ask for that; it takes the certificate of another role""#,
        r#"who="operator olga" what="block user bob" outcome="done""#,
        r#"who="operator olga" what="drop table orders" outcome="done""#,
    ];
    let mut acts: Vec<_> = acts.collect();
    // What takes long is asked for again, and written again.
    acts.dedup();
    assert_eq!(acts, expected);
}

#[test]
#[ignore = "long"]
fn a_cluster_with_certificates_starts_again_from_its_files() {
    let directory = tempfile::tempdir().unwrap();
    let users = [("client", "alice"), ("client", "bob"), ("operator", "olga")];
    certify(directory.path(), &users);
    let [authority, data] = ["authority", "data"].map(|name| directory.path().join(name));
    let flags = ["--servers", "2", "--replicas", "1", "--encrypt", "--authority"];
    let files = [authority.to_str().unwrap(), "--data", data.to_str().unwrap()];
    let flags = [&flags[..], &files].concat();
    let start = || Guarded { cluster: Cluster::start(&flags), directory: directory.path() };
    let mut first = start();
    first.may("alice", "table create orders");
    first.may("alice", "put orders k before");
    first.may("olga", "revoke write --everyone --all-tables");
    first.cluster.end(Signal::TERM);

    let second = start();
    assert_eq!(second.run("alice", "get orders k").stdout(), "before");
    second.may_not("bob", "put orders k after");
    second.may("olga", "grant write --user bob --table orders");
    second.may("bob", "put orders k after");
    assert_eq!(second.run("alice", "get orders k").stdout(), "after");
    assert_ne!(second.cluster.run(&["table", "list"]).code(), 0);
}

#[test]
#[ignore = "long"]
fn nobody_gets_in_without_a_certificate_where_all_is_encrypted() {
    let directory = tempfile::tempdir().unwrap();
    let guarded = Guarded::start(directory.path());
    assert_ne!(guarded.cluster.run(&["table", "list"]).code(), 0);
    guarded.may("bob", "table list");
}

/// What each attack on a process of this role begins with: one message that would do harm.
fn forged(member: &Member) -> Vec<(Kind, Vec<u8>)> {
    let round = u64::MAX;
    let peer = 2;
    if member.role == "coordinator" {
        let leads = paxos::Body::Heartbeat {
            ballot: paxos::Ballot { round, peer: paxos::PeerId(peer) },
            commit: paxos::Slot(0),
            stamp: paxos::Time(0),
        };
        // All that was decided, with the keys that verify logs.
        let learns = paxos::Body::Learn { from: paxos::Slot(1), snapshot: None };
        let said = |body| paxos::Envelope {
            group: None,
            from: paxos::PeerId(peer),
            incarnation: paxos::Incarnation([1; 16]),
            to: paxos::PeerId(member.id.try_into().unwrap()),
            body,
        };
        return [leads, learns].map(|body| (Kind::Group, postcards::encode(&said(body)))).into();
    }
    let deposes =
        Order { ballot: Ballot { round, peer: PeerId(peer) }, command: order::OrderCommand::Probe };
    let frees = BackupRequest::Keep { master: ServerId(1), segments: Vec::new() };
    let opens = Replicate {
        segment: SegmentId(1),
        kind: SegmentKind::Head,
        flags: flags::OPEN,
        epoch: ReplicationEpoch(1),
        offset: 0,
        length: 0,
        certificate: Certificate::NONE,
        bytes: &[],
    };
    let mut replicate = Vec::new();
    opens.write(&mut replicate);
    vec![
        (Kind::Order, postcards::encode(&deposes)),
        (Kind::BackupRequest, postcards::encode(&frees)),
        (Kind::Replicate, replicate),
    ]
}

fn is_refusal(answer: &Result<Vec<u8>, CallError>) -> bool {
    match answer {
        Err(error) => matches!(error, CallError::Closed(Closed::Refused(_))),
        Ok(answer) => matches!(postcards::decode(answer), Ok(BackupResponse::Refused(_))),
    }
}

#[tokio::test]
#[ignore = "long"]
async fn nobody_does_with_its_certificate_what_its_role_may_not() {
    let directory = tempfile::tempdir().unwrap();
    let guarded = Guarded::start(directory.path());
    guarded.may("olga", "table create orders");
    guarded.may("bob", "put orders k v");
    for who in ["alice", "olga", "sven"] {
        let certificate = directory.path().join(who);
        for member in &guarded.cluster.members {
            for (kind, message) in forged(member) {
                let identity = Identity::from_files(None, Some(&certificate), true, false).unwrap();
                let caller = Caller::new(member.link(&identity).await);
                let answer = caller.call(kind, &message, WAIT_TIMEOUT).await;
                assert!(is_refusal(&answer), "{who}: {kind:?}: {answer:?}");
            }
        }
    }
    guarded.may("bob", "put orders k w");
    guarded.may("olga", "table create stock");
}

#[test]
#[ignore = "long"]
fn nobody_is_let_in_by_everybody_unless_all_say_so() {
    let cluster = Cluster::start(&["--servers", "1", "--replicas", "0", "--insecure"]);
    let shown = cluster.json(&["status", "--insecure"]);
    assert_eq!(shown["insecure"], true);
    let shown = cluster.run(&["status", "--insecure"]);
    assert!(shown.stdout().starts_with("INSECURE"), "{shown:?}");
    cluster.run(&["status"]).assert_failed(2, "--insecure");
    for careful in ["--encrypt", "--key-file=/k", "--certificate=/c"] {
        let both = cluster.run(&["status", "--insecure", careful]);
        both.assert_failed(2, "--insecure lets everybody in");
    }
}

#[test]
fn only_an_operator_stops_a_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    let file = File::create(&log).unwrap().into();
    let mut guarded = Guarded::start_logging(directory.path(), &["--coordinators", "1"], file);
    for who in ["alice", "sven"] {
        let refused = guarded.run(who, "shutdown");
        refused.assert_failed(5, "only an operator may stop");
    }
    guarded.may("alice", "table create orders");
    guarded.may("alice", "put orders k v");
    guarded.may("olga", "shutdown");
    assert!(guarded.cluster.up.process.child.wait().unwrap().success());
    let log = std::fs::read_to_string(log).unwrap();
    let stops = log.matches(r#"who="operator olga" what="stop""#);
    assert_eq!(stops.count(), 3, "{log}");
}

#[test]
#[ignore = "long"]
fn a_watch_needs_the_right_to_read_and_ends_when_that_is_revoked() {
    let directory = tempfile::tempdir().unwrap();
    let guarded = Guarded::start(directory.path());
    guarded.may("olga", "table create t");
    guarded.may("olga", "grant write --user alice --table t");
    let mut command = binary().against(&guarded.cluster.coordinators).command();
    command
        .args(["watch", "t", "k", "--encrypt", "--certificate"])
        .arg(directory.path().join("alice"));
    let watch = Supervised::start(&mut command).unwrap();
    assert_eq!(watch.line().unwrap(), "absent");
    guarded.may("olga", "revoke all --everyone --all-tables");
    await_that("the watch ends", || is_gone(watch.pid() as i32));
    guarded.may_not("alice", "watch t k");
}

#[test]
#[ignore = "long"]
fn a_watch_of_a_prefix_needs_the_right_to_read_and_ends_when_that_is_revoked() {
    let directory = tempfile::tempdir().unwrap();
    let guarded = Guarded::start(directory.path());
    guarded.may("olga", "table create t");
    guarded.may("olga", "grant write --user alice --table t");
    let mut command = binary().against(&guarded.cluster.coordinators).command();
    command.args(["watch", "t", "--prefix", "k", "--encrypt", "--certificate"]);
    let watch = Supervised::start(command.arg(directory.path().join("alice"))).unwrap();
    assert_eq!(watch.line().unwrap(), "reset");
    guarded.may("olga", "revoke all --everyone --all-tables");
    await_that("the watch ends", || is_gone(watch.pid() as i32));
    guarded.may_not("alice", "watch t --prefix k");
}
