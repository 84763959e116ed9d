//! The same commands make the same `State` as in every release, byte for byte. So placement and
//! limits in `State::apply` are frozen, and an old journal never yields other owners.
//!
//! A release's binary makes the expected states itself: it applies a journal and takes a snapshot.
//! `states.txt` has the length and checksum of the state after each script. A recorded script never
//! changes; add another.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use paxos::{Entry, Record, Slot, Snapshot};
use ramkeep_cluster::blocking::eventually;
use ramkeep_coordinator::journal::{self, JournalOwner};
use ramkeep_coordinator::limits::IMAGE_AFTER;
use ramkeep_coordinator::{Command, State};
use ramkeep_wire::checksum::crc32c;
use ramkeep_wire::{PeerId, ProtocolVersion, postcards};

use crate::archive::Archive;
use crate::directories::{DIRECTORIES, EARLIER_JOURNAL};
use crate::releases;
use crate::scripts::{SCRIPTS, Script};
use crate::testbed::Testbed;

const STATES: &str = "states.txt";

fn line(name: &str, state: &[u8]) -> String {
    format!("{name}\t{}\t{:08x}", state.len(), crc32c(state))
}

pub(crate) fn read_image(file: &[u8]) -> Snapshot {
    postcards::decode(journal::read_image(file).unwrap().2).unwrap()
}

pub(crate) fn record(binary: &Path, release: &Path) {
    let lines = SCRIPTS.iter().map(|(name, write)| {
        let state = state_made_by(binary, &Script::written_by(*write).commands);
        line(name, &state) + "\n"
    });
    fs::write(release.join(STATES), lines.collect::<String>()).unwrap();
}

/// Starts a coordinator with these commands in its journal. Its peers are absent, so it never leads
/// and adds none of its own.
fn state_made_by(binary: &Path, commands: &[Command]) -> Vec<u8> {
    let mut commands: Vec<_> = commands.iter().map(postcards::encode).collect();
    let name = "x".repeat(IMAGE_AFTER);
    let by = Default::default();
    commands.push(postcards::encode(&Command::DropTable { name, by }));
    let members = (1..=3).map(|id| paxos::Member {
        id: paxos::PeerId(id.into()),
        incarnation: paxos::Incarnation([id; 16]),
        address: format!("unix:coordinator-{id}.socket"),
    });
    let records = vec![
        Record::Group(paxos::Group {
            id: paxos::GroupId([1; 16]),
            generation: 0,
            members: members.collect(),
        }),
        Record::Accepted {
            slot: Slot(1),
            ballot: paxos::Ballot::default(),
            entry: Entry::Commands(commands.into_iter().map(Into::into).collect()),
        },
        Record::Decided(Slot(1)),
    ];
    let peer = PeerId(1);
    let incarnation = [1; 16];
    let mut file = journal::header(JournalOwner { peer, incarnation }, 0);
    journal::append_record(&mut file, 1, &postcards::encode(&records)).unwrap();
    let mut testbed = Testbed::new(binary, "");
    let mut directory = Archive::default();
    directory.add("coordinator-1/journal", &file);
    directory.unpack(testbed.root());
    testbed.start("coordinator-1", "");
    let snapshot = testbed.root().join("coordinator-1/snapshot");
    let snapshot = eventually("a snapshot", || fs::read(&snapshot).ok()).unwrap();
    read_image(&snapshot).state.to_vec()
}

#[test]
#[ignore = "long"]
fn scripts_that_reach_the_limits_make_the_states_of_every_release() {
    let run = |(name, write): &(&str, _)| line(name, &Script::written_by(*write).state.to_bytes());
    let today: Vec<_> = SCRIPTS.iter().map(run).collect();
    for release in releases() {
        for recorded in fs::read_to_string(release.join(STATES)).unwrap().lines() {
            let is_same = today.iter().any(|line| line == recorded);
            assert!(is_same, "{recorded:?} is not among {today:#?}");
        }
    }
}

#[test]
fn the_journal_of_a_real_cluster_makes_the_state_in_its_snapshot() {
    for release in releases() {
        let archive = Archive::read(&release.join(DIRECTORIES));
        let snapshot = read_image(&archive.file("coordinator-1/snapshot"));
        let mut entries = BTreeMap::new();
        for name in [EARLIER_JOURNAL, "coordinator-1/journal"] {
            for (_, bytes) in journal::read(&archive.file(name)).unwrap().records {
                let records: Vec<Record> = postcards::decode(&bytes).unwrap();
                assert!(postcards::encode(&records) == bytes);
                for record in records {
                    if let Record::Accepted { slot, entry, .. } = record {
                        entries.insert(slot, entry);
                    }
                }
            }
        }
        let mut state = State::default();
        for slot in (1..=snapshot.slot.0).map(Slot) {
            if let Entry::Commands(commands) = &entries[&slot] {
                for command in commands {
                    drop(state.apply(&postcards::decode(command).unwrap()));
                }
            }
        }
        assert_eq!(state.to_bytes(), snapshot.state);
        let read = State::from_bytes(&snapshot.state, ProtocolVersion::NEWEST);
        assert_eq!(read, Ok(state));
        let last = entries.keys().next_back().unwrap();
        assert!(*last > snapshot.slot, "records follow the snapshot");
    }
}
