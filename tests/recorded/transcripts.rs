//! What real processes of the latest release said to each other. This build reads every envelope, and
//! answers the requests of a client and of a master as that release did.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::path::Path;

use ramkeep_backup::{Backup, BackupConnection, Frames, Geometry, MemoryStore};
use ramkeep_cluster::blocking::eventually;
use ramkeep_wire::coordinator::{Answer, Response};
use ramkeep_wire::data::{Items, Op, ResponseItem, Status};
use ramkeep_wire::envelope::{Envelope, Kind};
use ramkeep_wire::hello::{Hello, Welcome};
use ramkeep_wire::order::ServerStatus;
use ramkeep_wire::replicate::{ReplicateAck, flags};
use ramkeep_wire::report::ProcessReport;
use ramkeep_wire::{BootId, Micros, postcards};

use crate::archive::Archive;
use crate::history::{FRAMES, LEASE_US, SEGMENT_SIZE};
use crate::latest_release;
use crate::payloads::{in_hours, page_in_hours, response_items, rewrite};
use crate::relay::{self, Passed, parse, read_transcript, write_transcript};
use crate::testbed::{TODAY, Testbed};

/// A new coordinator's directory, and the transcript of clients of its cluster.
const CLIENT: &str = "client.gz";
/// Examples of all that a cluster's processes say, and all that one master said to one backup.
const CLUSTER: &str = "cluster.gz";
/// The examples of each variant, which differ in length.
const EXAMPLES: usize = 3;
/// The kinds of envelopes that its recording has.
const KINDS: usize = 35;

/// Commands of a client, and whether each succeeds.
const COMMANDS: &[(&str, bool)] = &[
    ("get t a", false),
    ("table create t", true),
    ("table create t", true),
    ("get t a", false),
    ("put t a one", true),
    ("put t a two --if-version 1", true),
    ("put t a three --if-version 1", false),
    ("put t a three --if-absent", false),
    ("put t b one --if-exists", false),
    ("put t b one --if-absent --ttl 1000h", true),
    ("get t a", true),
    ("ttl t b", true),
    ("incr t n 5", true),
    ("incr t n -- -7", true),
    ("incr t m 9223372036854775807", true),
    ("incr t m 1", false),
    ("incr t a 1", false),
    ("expire t n 2000h", true),
    ("expire t c 2000h", false),
    ("get t n", true),
    ("scan t", true),
    ("persist t b", true),
    ("rm t a --if-version 1", false),
    ("rm t a", true),
    ("rm t a", false),
    ("put t a four", true),
    ("grant --user alice --table t read,write", true),
    ("revoke --everyone --all-tables admin", true),
    ("user block bob", true),
    ("user", true),
    ("table quota t 1MiB", true),
    ("table list", true),
    ("status", true),
    ("recovery list", true),
    ("incr t k 1 --ttl 1000h", true),
    ("put t k five --keep-ttl", true),
    ("get t k --touch 2000h", true),
    ("table create o --ordered", true),
    (r#"put o a {"size":2}"#, true),
    (r#"put o b {"size":1}"#, true),
    ("index create o size --numeric", true),
    ("index list", true),
    ("scan o --from b", true),
    ("find o size --reverse", true),
    ("index drop o size", true),
    ("find o size", false),
    (r#"put o c {"box":{"size":3}}"#, true),
    ("index create o inner --field box.size --numeric", true),
    ("find o inner", true),
    ("table evict o expiring", true),
    ("lock t report --ttl 1h -- true", true),
    ("table together o", true),
    ("table list", true),
    ("table spread o", true),
    ("min-replicas", true),
    ("table drop t", true),
    ("table drop t", false),
];

/// Starts a server beside the coordinator whose directory is on the testbed.
fn start_pair(testbed: &mut Testbed) {
    testbed.start("coordinator-1", "");
    testbed.start("server-1", "--memory 16MiB");
    testbed.await_servers(1);
}

fn pair_stage(binary: &Path) -> Testbed {
    Testbed::new(binary, "unix:coordinator-1.socket")
}

pub(crate) fn record_client(binary: &Path, release: &Path) {
    let mut testbed = pair_stage(binary);
    let mut archive = Archive::default();
    // The directory has the cluster's secrets, so seals and hashes are the same in every run.
    let settings = "--new-cluster --replicas 0 --lease 5s --suspect-after 60s";
    testbed.start("coordinator-1", settings);
    // Only a leader answers.
    testbed.json("status");
    testbed.kill_all();
    archive.add_folder(testbed.root(), "coordinator-1");
    std::fs::remove_file(testbed.root().join("coordinator-1.socket")).unwrap();
    let relay = testbed.listen_in();
    start_pair(&mut testbed);
    relay.take();
    for (command, succeeds) in COMMANDS {
        assert_eq!(testbed.succeeds(command), *succeeds, "{command}");
    }
    let mut passed = relay.take();
    let is_client = |message: &&Passed| {
        let header = message.envelope().header;
        let is_member = header.from.as_server().is_some() || header.from.as_coordinator().is_some();
        header.kind == Kind::Hello && !is_member
    };
    let clients = passed.iter().filter(is_client);
    let clients: BTreeSet<_> = clients.map(|message| message.connection).collect();
    passed.retain(|message| clients.contains(&message.connection));
    archive.add("transcript", &write_transcript(&passed));
    archive.write(&release.join(CLIENT));
}

/// `calm` is the traffic before the first crash, and `rest` that after it.
pub(crate) fn record_cluster(calm: &[Passed], rest: &[Passed], release: &Path) {
    let mut lengths: BTreeMap<_, BTreeSet<usize>> = BTreeMap::new();
    let examples = calm.iter().chain(rest).filter(|message| {
        let envelope = message.envelope();
        let variant = (envelope.header.kind as u16, rewrite(&envelope).1);
        let seen = lengths.entry(variant).or_default();
        seen.len() < EXAMPLES && seen.insert(message.bytes.len())
    });
    let mut archive = Archive::default();
    archive.add("examples", &write_transcript(examples));

    let closes = |message: &&Passed| {
        let Envelope { header, payload } = message.envelope();
        header.kind == Kind::ReplicateAck
            && ReplicateAck::read(payload).unwrap().flags & flags::CLOSED != 0
    };
    let connection = calm.iter().find(closes).unwrap().connection;
    let backup = calm.iter().filter(|message| message.connection == connection);
    archive.add("backup", &write_transcript(backup));
    archive.add("boot", &ramkeep_backup::shell::boot_id().unwrap().0);
    archive.write(&release.join(CLUSTER));
}

#[test]
fn every_envelope_is_read_and_written_again_to_the_same_bytes() {
    let mut kinds = BTreeSet::new();
    let release = latest_release();
    let [client, cluster] = [CLIENT, CLUSTER].map(|name| Archive::read(&release.join(name)));
    let files = [client.file("transcript"), cluster.file("examples"), cluster.file("backup")];
    for relayed in files.iter().flat_map(|file| read_transcript(file)) {
        let envelope = relayed.envelope();
        let (bytes, variant) = rewrite(&envelope);
        assert!(bytes == relayed.bytes, "{:?}: {variant}", envelope.header);
        kinds.insert(envelope.header.kind as u16);
    }
    assert!(kinds.len() >= KINDS, "{kinds:?}");
    for kind in [Kind::QuotaSurveyReply, Kind::MirrorResponse, Kind::MemberVitals] {
        assert!(kinds.contains(&(kind as u16)), "{kind:?}");
    }
}

#[test]
fn a_backup_answers_an_old_master_as_the_old_backup_did() {
    let release = latest_release();
    let archive = Archive::read(&release.join(CLUSTER));
    let transcript = read_transcript(&archive.file("backup"));
    let hello: Hello = postcards::decode(transcript[0].envelope().payload).unwrap();
    let boot = BootId(archive.file("boot").try_into().unwrap());
    let mut store = MemoryStore::new(Geometry::new(FRAMES, SEGMENT_SIZE).unwrap());
    Frames::format(&mut store, boot).unwrap();
    let mut backup = Backup::open(store, boot, Micros(0)).unwrap();
    let server = hello.to.as_server().unwrap();
    backup.assign(hello.cluster, server, LEASE_US).unwrap();

    let mut answers = std::collections::VecDeque::new();
    let mut compared = 0;
    for relayed in &transcript {
        let envelope = relayed.envelope();
        if ramkeep_backup::KINDS.contains(&envelope.header.kind) {
            let now = Micros(60_000_000);
            let mut answer = Vec::new();
            backup
                .answer(now, &mut BackupConnection::new(1), &envelope, &mut answer, None)
                .unwrap();
            answers.push_back(answer);
        } else if let Kind::ReplicateAck | Kind::BackupResponse = envelope.header.kind {
            let is_same = answers.pop_front().as_ref() == Some(&relayed.bytes);
            assert!(is_same, "{:?}", envelope.header);
            compared += 1;
        }
    }
    assert!(compared > 20, "{compared}");
}

/// A connection of a recorded client to a process of this build.
struct Replayed {
    stream: UnixStream,
    /// The requests by their correlation.
    requests: BTreeMap<u64, Vec<u8>>,
    /// Answers that came before their turn in the transcript.
    early: Vec<Vec<u8>>,
}

impl Replayed {
    fn send(&mut self, request: Vec<u8>) {
        self.stream.write_all(&request).unwrap();
        let correlation = parse(&request).header.correlation;
        self.requests.insert(correlation, request);
    }

    /// The answer that takes the place of `recorded`. A master without a lease is asked again.
    fn answer(&mut self, recorded: &Envelope<'_>) -> Vec<u8> {
        let fits = |bytes: &Vec<u8>| {
            let header = parse(bytes).header;
            // A welcome names the newest version there, except to a client of version 12.
            match header.kind == Kind::Welcome && recorded.header.correlation > 0 {
                true => header.correlation >= recorded.header.correlation,
                false => header.correlation == recorded.header.correlation,
            }
        };
        let next = || {
            let Some(at) = self.early.iter().position(fits) else {
                self.early.push(relay::receive(&mut self.stream).unwrap());
                return None;
            };
            let answer = self.early.remove(at);
            let envelope = parse(&answer);
            if asks_to_repeat(&envelope) {
                self.send(self.requests[&envelope.header.correlation].clone());
                return None;
            }
            Some(answer)
        };
        eventually("an answer", next).unwrap()
    }

    /// An answer as text, without what differs from run to run: nonces, times and figures of load.
    fn gist(&self, answer: &Envelope<'_>) -> String {
        let Envelope { header, payload } = *answer;
        let payload = match header.kind {
            Kind::Welcome => {
                let welcome = postcards::decode(payload).unwrap();
                let nonce = [0; 16];
                format!("{:?}", Welcome { nonce, ..welcome })
            }
            Kind::CoordinatorResponse => {
                match postcards::decode::<Response>(payload).unwrap().answer {
                    Answer::Status(it) => format!("{:?}", (it.cluster, it.settings, it.tablets)),
                    Answer::Checkups(it) => format!("{:?}", (it.excluded, it.absent)),
                    answer => format!("{:02x?}", postcards::encode(&answer)),
                }
            }
            Kind::StatusResponse => {
                let status: ServerStatus = postcards::decode(payload).unwrap();
                format!("{:?}", (status.server, status.tablets, status.table_bytes))
            }
            Kind::ReportResponse => {
                let report = ProcessReport::read(payload).unwrap();
                format!("{:?}", report.certificates)
            }
            Kind::DataResponse => {
                let request = parse(&self.requests[&header.correlation]).payload;
                let first = Items::read(request).unwrap().next_item().unwrap().unwrap();
                let items = response_items(payload).into_iter();
                items.map(|item| item_gist(first.op, item)).collect()
            }
            _ => format!("{payload:02x?}"),
        };
        format!("{:?} {payload}", (header.kind, header.to, header.from))
    }
}

/// Whether a request has come too early, which depends on the speed of the run.
fn asks_to_repeat(answer: &Envelope<'_>) -> bool {
    answer.header.kind == Kind::DataResponse
        && matches!(
            response_items(answer.payload)[0].status,
            Status::WrongServer | Status::RetryLater
        )
}

fn item_gist(op: Op, mut item: ResponseItem<'_>) -> String {
    item.attributes.ttl = item.attributes.ttl.map(in_hours);
    let value = match op {
        Op::Scan => &page_in_hours(item.value),
        _ => item.value,
    };
    format!("{:?}", ResponseItem { value, ..item })
}

/// Bytes as they stand in the middle of a gist.
fn in_gist(bytes: &[u8]) -> String {
    format!("{bytes:02x?}").trim_matches(['[', ']']).to_owned()
}

#[test]
#[ignore = "long"]
fn processes_answer_an_old_client_as_the_old_processes_did() {
    let release = latest_release();
    let archive = Archive::read(&release.join(CLIENT));
    // The failure domain of a server is the boot id of its machine.
    let recorded_boot = in_gist(&Archive::read(&release.join(CLUSTER)).file("boot"));
    let this_boot = in_gist(&ramkeep_backup::shell::boot_id().unwrap().0);
    let mut testbed = pair_stage(TODAY.as_ref());
    archive.unpack(testbed.root());
    start_pair(&mut testbed);
    let mut connections = BTreeMap::new();
    let mut compared = 0;
    for relayed in read_transcript(&archive.file("transcript")) {
        let connection = connections.entry(relayed.connection);
        let connection = connection.or_insert_with(|| Replayed {
            stream: relay::connect(&testbed.root().join(format!("{}.socket", relayed.callee))),
            requests: BTreeMap::new(),
            early: Vec::new(),
        });
        if relayed.is_from_caller {
            connection.send(relayed.bytes);
            continue;
        }
        let recorded = relayed.envelope();
        let answer = connection.answer(&recorded);
        // The recorded client has repeated that request, and the answer to the repetition is compared.
        if asks_to_repeat(&recorded) {
            continue;
        }
        let expected = connection.gist(&recorded).replace(&recorded_boot, &this_boot);
        assert_eq!(connection.gist(&parse(&answer)), expected, "connection {}", relayed.connection);
        compared += 1;
    }
    assert!(compared > 100, "{compared}");
    let unasked = connections.values().flat_map(|connection| &connection.early);
    assert_eq!(unasked.count(), 0, "an old client got more than it knows");
}
