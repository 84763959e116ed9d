//! States of earlier versions, built by today's commands. `tests/recorded/` has those of the real releases.

use ramkeep_wire::certificate::CertificateKey;
use ramkeep_wire::coordinator::{Enlist, Roles};
use ramkeep_wire::moves::{Move, MoveStage};
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{BootId, ClusterId, KeyHash, LogPosition, MoveId, Secrets, TableId};

use super::*;
use crate::command::Principal;
use crate::core::default_settings;
use crate::state::grant;

const SOURCE: ServerId = ServerId(1);
const TARGET: ServerId = ServerId(2);
const TAKEOVER: LogPosition = LogPosition(77);

/// A cluster of this version with two masters, of which the first has the only table.
fn cluster(version: u16) -> (State, TableId) {
    let version = ProtocolVersion(version);
    let mut state = State::default();
    let cluster = ClusterId([1; 16]);
    let settings = default_settings();
    state
        .apply(&Command::BootstrapAt { version, cluster, secrets: Secrets::default(), settings })
        .unwrap();
    add_master(&mut state, SOURCE);
    let create = Command::CreateTable { name: "t".to_owned(), by: Principal::default() };
    let Ok(Applied::Table(table)) = state.apply(&create) else { panic!("no table") };
    let tablets = &state.table(table).unwrap().table.tablets;
    let taken = tablets.iter().map(|tablet| (grant(tablet), LogPosition(1))).collect();
    state.apply(&Command::TabletsTaken { owner: SOURCE, taken }).unwrap();
    add_master(&mut state, TARGET);
    (state, table)
}

fn add_master(state: &mut State, server: ServerId) {
    let request = Enlist {
        nonce: [server.0 as u8; 16],
        roles: Roles::BOTH,
        addresses: vec![format!("server{server}:1")],
        replaces: None,
        boot: BootId([1; 16]),
        frames: 64,
        memory: 1 << 30,
        name: None,
    };
    let key = CertificateKey([2; 32]);
    state.apply(&Command::EnlistAt { version: state.version, request, key }).unwrap();
    state.apply(&Command::ServerReady { server }).unwrap();
}

fn lose(state: &mut State, server: ServerId) {
    state.apply(&Command::DeclareCrashed { server }).unwrap();
    state.apply(&Command::Fenced { server }).unwrap();
}

fn first_half(table: TableId) -> Vec<TabletGrant> {
    vec![TabletGrant { table, first: KeyHash(0), last: KeyHash(u64::MAX / 2) }]
}

fn owners(state: &State, table: TableId) -> Vec<ServerId> {
    state.table(table).unwrap().table.tablets.iter().map(|tablet| tablet.owner).collect()
}

fn stored(state: &State) -> State {
    State::from_bytes(&state.to_bytes(), ProtocolVersion::NEWEST).unwrap()
}

#[test]
fn a_move_in_doubt_outlasts_the_crash_of_its_target_and_can_still_commit() {
    let (mut state, table) = cluster(14);
    state
        .apply(&Command::BeginMove { ranges: first_half(table), from: SOURCE, to: TARGET })
        .unwrap();
    state.moves.doubts.ids.insert(MoveId(1));
    let mut state = stored(&state);
    lose(&mut state, TARGET);
    assert!(state.has_unsettled_rescue());
    assert!(!state.servers.by_id(TARGET).unwrap().recovered, "its log may have the only copy");
    state.apply(&Command::EndMove { id: MoveId(1), outcome: Ok((TAKEOVER, 0)) }).unwrap();
    assert_eq!(owners(&state, table), [TARGET, SOURCE]);
    assert_eq!(state.tables.lost().count(), 1);
    assert!(!state.has_unsettled_rescue());
}

#[test]
fn the_search_replays_a_move_that_the_state_has_never_heard_of() {
    let (mut state, table) = cluster(15);
    state.moves.doubts.search = Some(MoveId(0));
    let mut state = stored(&state);
    let id = MoveId(3);
    let found =
        Move { id, ranges: first_half(table), from: SOURCE, to: TARGET, stage: MoveStage::Copying };
    state.apply(&Command::MoveFound { after: MoveId(0), found: Some(found) }).unwrap();
    state.apply(&Command::EndMove { id, outcome: Ok((TAKEOVER, 0)) }).unwrap();
    state.apply(&Command::CloseMove(id)).unwrap();
    assert!(state.has_unsettled_rescue());
    state.apply(&Command::MoveFound { after: id, found: None }).unwrap();
    assert_eq!(owners(&state, table), [TARGET, SOURCE]);
    assert!(!state.has_unsettled_rescue());
}

#[test]
fn a_rescue_without_mirrors_is_unsettled_until_its_masters_are_recovered() {
    let (mut state, _) = cluster(15);
    state.apply(&Command::DropTable { name: "t".to_owned(), by: Principal::default() }).unwrap();
    state.skip_versions(1);
    for master in [SOURCE, TARGET] {
        assert!(state.has_unsettled_rescue());
        lose(&mut state, master);
    }
    assert!(!state.has_unsettled_rescue());
}

#[test]
fn an_opened_cluster_remembers_its_unsynced_logs_until_they_are_recovered() {
    for (version, remembered) in [(12, false), (13, true), (14, false), (17, false)] {
        let (mut state, _) = cluster(version);
        state
            .apply(&Command::DropTable { name: "t".to_owned(), by: Principal::default() })
            .unwrap();
        for command in state.opening_commands() {
            state = stored(&state);
            state.apply(&command).unwrap();
        }
        let mut state = stored(&state);
        assert_eq!(state.cluster_version(), ProtocolVersion::OLDEST);
        add_master(&mut state, ServerId(3));
        assert_eq!(state.version_of_unsynced_log(ServerId(3)), None);
        assert_eq!(
            state.version_of_unsynced_log(SOURCE),
            remembered.then_some(ProtocolVersion(version))
        );
        lose(&mut state, SOURCE);
        lose(&mut state, TARGET);
        assert_eq!(state.unsynced_logs, None, "the latest release can read the image again");
    }
}

planted::caught! {
    crate::mutants::OPEN_UNSETTLED_RESCUE => a_rescue_without_mirrors_is_unsettled_until_its_masters_are_recovered,
    crate::mutants::OPENING_FORGETS_VERSION => an_opened_cluster_remembers_its_unsynced_logs_until_they_are_recovered,
}
