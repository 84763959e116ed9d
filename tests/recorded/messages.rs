//! Every type that is stored or sent in postcard, variant by variant, and every code of the layouts
//! that are written by hand.
//!
//! A line of `messages.txt` has a name, the bytes of the least and of the full sample, and the full
//! sample as text. `unreleased.txt` has the lines that no release has yet.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::fs;
use std::path::Path;

use ramkeep_coordinator::command::CommandOutcome;
use ramkeep_coordinator::{Applied, Command, State};
use ramkeep_wire::bytes::Reader;
use ramkeep_wire::data::{Item, Op, Status};
use ramkeep_wire::envelope::Kind;
use ramkeep_wire::replicate::ReplicateAck;
use ramkeep_wire::{SegmentKind, access, backup, coordinator, hello, order, postcards};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::sampler::{Filling, sample};
use crate::{folder, releases};

const MESSAGES: &str = "messages.txt";
const UNRELEASED: &str = "unreleased.txt";
/// What no process of the latest release sends in its recorded form, and no release stores. A name stands for all
/// its variants.
const RETIRED: [&str; 22] = [
    "ExtractPart",
    "ExtractReply",
    "envelope kind Extract",
    "envelope kind ExtractReply",
    "OrderCommand::Count",
    "OrderReply::Counted",
    "OrderCommand::NextMove",
    "OrderReply::NextMove",
    "OrderCommand::Recall",
    "OrderReply::Recalled",
    "Recalled",
    "OrderCommand::Weigh",
    "OrderReply::Weighed",
    "Readiness::Serves",
    "SnapshotStep::Fetch",
    "StopObstacle::TooOld",
    // These have the same bytes as long as the team is empty and the window is there. The transcripts show that.
    "OrderCommand::Recover",
    "OrderCommand::RecoverEstimated",
    "OrderCommand::RecoverWith",
    "OrderCommand::TakeOver",
    "Pull",
    "PullWindow",
];

/// The samples of this build. The list has every payload, every record on disk, and every enum.
fn samples() -> Samples {
    let mut all = Samples::default();
    all.add::<hello::Hello>("Hello");
    all.add::<hello::Welcome>("Welcome");
    all.add::<hello::Proof>("Proof");
    all.add::<hello::Refusal>("Refusal");
    all.add::<backup::BackupRequest>("BackupRequest");
    all.add::<backup::BackupResponse>("BackupResponse");
    all.add::<SegmentKind>("SegmentKind");
    all.add::<coordinator::Request>("Request");
    all.add::<coordinator::Response>("Response");
    all.add::<coordinator::Answer>("Answer");
    all.add::<coordinator::Refused>("Refused");
    all.add::<coordinator::ServerState>("ServerState");
    all.add::<coordinator::TabletState>("TabletState");
    all.add::<coordinator::Symptom>("Symptom");
    all.add::<coordinator::ShortageKind>("ShortageKind");
    all.add::<coordinator::HeadroomLimit>("HeadroomLimit");
    all.add::<coordinator::LossKind>("LossKind");
    all.add::<access::Holder>("Holder");
    all.add::<ramkeep_wire::eviction::EvictionPolicy>("EvictionPolicy");
    all.add::<order::Order>("Order");
    all.add::<order::OrderCommand>("OrderCommand");
    all.add::<order::OrderReply>("OrderReply");
    all.add::<ramkeep_wire::TableId>("StatusRequest");
    all.add::<order::ServerStatus>("ServerStatus");
    all.add::<ramkeep_wire::report::ProcessReport>("ProcessReport");
    all.add::<ramkeep_wire::disk::DiskState>("DiskState");
    all.add::<ramkeep_wire::disk::DiskLimit>("DiskLimit");
    all.add::<ramkeep_wire::snapshot::SnapshotRequest>("SnapshotRequest");
    all.add::<ramkeep_wire::snapshot::SnapshotResponse>("SnapshotResponse");
    all.add::<ramkeep_wire::snapshot::SnapshotStep>("SnapshotStep");
    all.add::<ramkeep_wire::snapshot::SnapshotRefusal>("SnapshotRefusal");
    all.add::<ramkeep_wire::inspect::InspectRequest>("InspectRequest");
    all.add::<ramkeep_wire::inspect::InspectResponse>("InspectResponse");
    all.add::<ramkeep_wire::stop::StopRequest>("StopRequest");
    all.add::<ramkeep_wire::stop::StopResponse>("StopResponse");
    all.add::<ramkeep_wire::stop::Storage>("Storage");
    all.add::<ramkeep_wire::stop::StopForecast>("StopForecast");
    all.add::<ramkeep_wire::stop::StopObstacle>("StopObstacle");
    all.add::<ramkeep_wire::directory_check::DirectoryCheck>("DirectoryCheck");
    all.add::<ramkeep_wire::directory_check::DirectoryState>("DirectoryState");
    all.add::<ramkeep_wire::coordinator::Domain>("Domain");
    all.add::<ramkeep_wire::copies::DrainObstacle>("DrainObstacle");
    all.add::<ramkeep_wire::moves::MoveStage>("MoveStage");
    all.add::<ramkeep_wire::quota::QuotaClaim>("QuotaClaim");
    all.add::<ramkeep_wire::quota::QuotaHolding>("QuotaHolding");
    all.add::<ramkeep_wire::moves::Pull>("Pull");
    all.add::<ramkeep_wire::moves::PullReply>("PullReply");
    all.add::<ramkeep_wire::moves::Balancing>("Balancing");
    all.add::<ramkeep_wire::placement::Placement>("Placement");
    all.add::<ramkeep_wire::placement::SpreadCause>("SpreadCause");
    all.add::<ramkeep_wire::standby::Listing>("Listing");
    all.add::<ramkeep_wire::standby::FollowReply>("FollowReply");
    all.add::<ramkeep_wire::standby::Readiness>("Readiness");
    all.add::<ramkeep_wire::standby::FailoverReport>("FailoverReport");
    all.add::<ramkeep_wire::standby::StandbyState>("StandbyState");
    all.add::<ramkeep_coordinator::state::DivergedServers>("DivergedServers");
    all.add::<ramkeep_wire::mirror::MirrorReport>("MirrorReport");
    all.add::<ramkeep_wire::mirror::Lineage>("Lineage");
    add_data(&mut all);
    add_journal(&mut all);
    add_codes(&mut all);
    all
}

/// The parts of indexes, transactions and data requests.
fn add_data(all: &mut Samples) {
    all.add::<ramkeep_wire::indexes::SortedBy>("SortedBy");
    all.add::<ramkeep_wire::transaction::Participant>("Participant");
    all.add::<ramkeep_wire::transaction::Vote>("Vote");
    all.add::<ramkeep_wire::transaction::Votes>("Votes");
    all.add::<ramkeep_wire::data::Departure>("Departure");
    all.add::<ramkeep_wire::data::DepartureCause>("DepartureCause");
    all.add::<ramkeep_wire::data::RangeRequest>("RangeRequest");
    all.add::<ramkeep_wire::data::RangeHeader>("RangeHeader");
    all.add::<std::ops::Bound<Vec<u8>>>("Bound");
}

/// What the coordinators exchange and store.
fn add_journal(all: &mut Samples) {
    all.add::<paxos::Envelope>("paxos::Envelope");
    all.add::<paxos::Body>("paxos::Body");
    all.add::<paxos::Entry>("paxos::Entry");
    all.add::<paxos::Record>("paxos::Record");
    all.add::<paxos::Snapshot>("paxos::Snapshot");
    all.add::<ramkeep_coordinator::mirror::MirrorRecord>("MirrorRecord");
    all.add::<Command>("Command");
    all.add::<Applied>("Applied");
    all.add::<CommandOutcome>("CommandOutcome");
    all.add::<State>("State");
}

/// The numbers that stand for kinds, statuses, operations and flags.
fn add_codes(all: &mut Samples) {
    all.add_codes("envelope kind", |code| Kind::from_code(code.into()));
    all.add_codes("segment kind", SegmentKind::from_code);
    all.add_codes("data status", Status::from_code);
    all.add_codes("data op", Op::from_code);
    all.add_codes("replicate status", |code| {
        let mut ack = [0; ReplicateAck::LEN];
        ack[16] = code;
        Some(ReplicateAck::read(&ack).ok()?.status)
    });
    for op in (0..=u8::MAX).filter_map(Op::from_code) {
        all.add_codes(&format!("flag of {op:?}"), |flag| {
            let mut item = [0; 64];
            item[..3].copy_from_slice(&[op as u8, flag, u8::from(op != Op::Scan)]);
            let is_taken = flag.is_power_of_two() && Item::read(&mut Reader(&item)).is_ok();
            is_taken.then_some(flag)
        });
    }
}

#[derive(Default)]
struct Samples {
    /// The rest of each line, by its name.
    lines: BTreeMap<String, String>,
    listed: BTreeSet<(&'static str, &'static [&'static str])>,
    met: BTreeSet<(&'static str, &'static [&'static str])>,
}

impl Samples {
    fn add<T: Serialize + DeserializeOwned + PartialEq + Debug>(&mut self, name: &str) {
        let own = sample::<T>(Filling::Full, 0).1.own;
        self.listed.extend(own);
        let names = own.map_or(vec![name.to_owned()], |(_, variants)| {
            let named = |variant| format!("{name}::{variant}");
            variants.iter().map(named).collect()
        });
        for (variant, name) in names.into_iter().enumerate() {
            let (least, _) = sample::<T>(Filling::Least, variant);
            let (full, sampler) = sample::<T>(Filling::Full, variant);
            let [least, full] = [least, full].map(|value| {
                let bytes = postcards::encode(&value);
                assert_eq!(postcards::decode(&bytes), Ok(value), "{name}");
                let hex = bytes.iter().map(|byte| format!("{byte:02x}"));
                hex.collect::<String>()
            });
            let line = format!("{least}\t{full}\t{}", sampler.text);
            self.lines.insert(name, line);
            self.met.extend(sampler.inner);
        }
    }

    fn add_codes<T: Debug>(&mut self, name: &str, meaning: impl Fn(u8) -> Option<T>) {
        for code in 0..=u8::MAX {
            let line = meaning(code).map(|it| (format!("{name} {it:?}"), format!("{code:02x}")));
            self.lines.extend(line);
        }
    }
}

fn is_retired(name: &str) -> bool {
    RETIRED.contains(&name) || name.split_once("::").is_some_and(|(of, _)| RETIRED.contains(&of))
}

fn read(path: &Path) -> BTreeMap<String, String> {
    let text = fs::read_to_string(path).unwrap();
    let lines = text.lines().map(|line| line.split_once('\t').unwrap());
    lines.map(|(a, b)| (a.to_owned(), b.to_owned())).collect()
}

fn text(lines: &BTreeMap<String, String>) -> String {
    let line = |(name, rest)| format!("{name}\t{rest}\n");
    lines.iter().map(line).collect()
}

/// The samples of this build that no release has.
fn unreleased() -> String {
    let mut lines = samples().lines;
    for release in releases() {
        let released = read(&release.join(MESSAGES));
        lines.retain(|name, _| !released.contains_key(name) || is_retired(name));
    }
    text(&lines)
}

pub(crate) fn record(release: &Path) {
    fs::write(release.join(MESSAGES), text(&samples().lines)).unwrap();
}

pub(crate) fn write_unreleased() {
    fs::write(folder().join(UNRELEASED), unreleased()).unwrap();
}

#[test]
fn every_released_variant_keeps_its_fields_and_its_bytes() {
    let today = samples().lines;
    for release in releases() {
        for (name, recorded) in read(&release.join(MESSAGES)) {
            if is_retired(&name) {
                continue;
            }
            let rule = "what is released never changes: append a new variant";
            assert_eq!(today.get(&name), Some(&recorded), "{name}: {rule}");
        }
    }
}

#[test]
fn every_variant_that_is_not_released_is_listed() {
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        write_unreleased();
    }
    let listed = fs::read_to_string(folder().join(UNRELEASED)).unwrap();
    let command = "UPDATE_GOLDEN=1 cargo test --workspace --test recorded messages";
    assert_eq!(unreleased(), listed, "`{command}` writes {UNRELEASED}");
}

#[test]
fn every_enum_inside_a_message_has_samples_of_its_own() {
    let Samples { listed, met, .. } = samples();
    let lacking: Vec<_> = met.difference(&listed).collect();
    assert!(lacking.is_empty(), "add these to `samples`: {lacking:?}");
}
