//! The state machine alone: what any sequence of commands must leave true.

mod adoptions;
mod attempts;
mod clients;
mod directories;
mod drops;
mod many_tables;
mod merges;
mod properties;
mod recoveries;
mod renames;
mod replacing;
mod rights;

use std::collections::BTreeSet;

use ramkeep_coordinator::core::default_settings;
use ramkeep_coordinator::{Applied, Command, Principal, State};
use ramkeep_wire::access::Holder;
use ramkeep_wire::certificate::Certificate;
use ramkeep_wire::coordinator::{
    AcceptedLoss, Enlist, Loss, Once, Refused, Roles, ServerState, TabletState,
};
use ramkeep_wire::limits::{MAX_EPOCH, MAX_JUMP};
use ramkeep_wire::order::{LogEnd, TabletGrant};
use ramkeep_wire::{
    CertificateKey, ClientId, ClusterId, KeyHash, LeaseSecret, LogPosition, ProtocolVersion,
    ReplicationEpoch, Secrets, SegmentId, ServerId, TableId, postcards,
};

fn bootstrapped() -> State {
    let mut state = State::default();
    let bootstrap = Command::BootstrapAt {
        version: ProtocolVersion::NEWEST,
        cluster: ClusterId([1; 16]),
        secrets: Secrets::default(),
        settings: default_settings(),
    };
    decide(&mut state, &bootstrap);
    state
}

fn enlist(nonce: u8, replaces: Option<u64>) -> Command {
    let address = format!("127.0.0.1:{}", 7_000 + u16::from(nonce));
    Command::EnlistAt {
        version: ProtocolVersion::NEWEST,
        request: Enlist {
            roles: Roles { master: !nonce.is_multiple_of(5), backup: true },
            replaces: replaces.map(ServerId),
            frames: 10,
            memory: 1 << 26,
            name: None,
            ..Enlist::server([nonce; 16], address)
        },
        key: CertificateKey([nonce; 32]),
    }
}

/// Applies a command that must succeed, and checks the invariants unless the map is large.
fn decide(state: &mut State, command: &Command) -> Applied {
    let applied = state.apply(command).unwrap();
    if state.tables().count() <= 100 {
        state.check_invariants();
    }
    applied
}

fn assert_invalid(state: &mut State, command: &Command) {
    let outcome = state.apply(command);
    let refused = matches!(outcome, Err(Refused::Invalid(_)));
    assert!(refused, "{command:?}: {outcome:?}");
}

fn crash(state: &mut State, server: ServerId) {
    decide(state, &Command::DeclareCrashed { server });
}

fn joined(state: &mut State, nonce: u8) -> ServerId {
    match decide(state, &enlist(nonce, None)) {
        Applied::Server(server) => server,
        other => panic!("{other:?}"),
    }
}

fn made(state: &mut State, name: &str) -> TableId {
    match decide(state, &create(name)) {
        Applied::Table(table) => table,
        other => panic!("{other:?}"),
    }
}

fn up(state: &mut State, nonce: u8) -> ServerId {
    let server = joined(state, nonce);
    decide(state, &Command::ServerReady { server });
    server
}

fn create(name: &str) -> Command {
    create_once(name, None)
}

fn create_once(name: &str, once: Option<Once>) -> Command {
    Command::CreateTable { name: name.into(), by: Principal { user: None, once } }
}

fn drop_once(name: &str, once: Option<Once>) -> Command {
    Command::DropTable { name: name.into(), by: Principal { user: None, once } }
}

fn leased(state: &mut State, nonce: u8) -> ClientId {
    let open = Command::OpenClientLease { nonce: [nonce; 16], user: None };
    let Ok(Applied::Client(client)) = state.apply(&open) else {
        unreachable!("a lease has a client");
    };
    client
}

fn once(client: ClientId, sequence: u64) -> Option<Once> {
    let acked = 0;
    Some(Once { lease: LeaseSecret::default().lease(client), sequence, acked })
}

fn grants(state: &State, table: TableId) -> Vec<(ServerId, TabletGrant)> {
    let record = state.table(table).unwrap();
    let grant = |tablet: &ramkeep_wire::coordinator::Tablet| TabletGrant {
        table,
        first: tablet.first,
        last: tablet.last,
    };
    let tablets = record.table.tablets.iter();
    tablets.map(|tablet| (tablet.owner, grant(tablet))).collect()
}

fn taken(owner: ServerId, grant: TabletGrant) -> Command {
    Command::TabletsTaken { owner, taken: vec![(grant, LogPosition(77))] }
}

fn epoch(master: ServerId, segment: u64, epoch: u32, backups: &[ServerId]) -> Command {
    Command::RecordEpoch {
        master,
        segment: SegmentId(segment),
        epoch: ReplicationEpoch(epoch),
        backups: backups.to_vec(),
    }
}

fn end(segment: u64) -> LogEnd {
    LogEnd {
        segment: SegmentId(segment),
        length: 4_096,
        epoch: ReplicationEpoch(1),
        certificate: Certificate { algorithm: 1, hash: [7; 32] },
    }
}

fn range(table: TableId, first: u64, last: u64) -> TabletGrant {
    TabletGrant { table, first: KeyHash(first), last: KeyHash(last) }
}

fn plan(master: ServerId, segment: u64, parts: &[(&[TabletGrant], ServerId)]) -> Command {
    let parts = parts.iter();
    Command::PlanRecovery {
        master,
        end: end(segment),
        parts: parts.map(|(grants, by)| (grants.to_vec(), *by)).collect(),
    }
}

fn recovered(
    master: ServerId,
    attempt: u32,
    by: ServerId,
    taken: &[(TabletGrant, u64)],
) -> Command {
    let taken = taken.iter();
    Command::PartitionRecovered {
        master,
        attempt,
        by,
        taken: taken.map(|(range, at)| (*range, LogPosition(*at))).collect(),
    }
}

#[test]
fn a_retried_enlistment_gets_the_same_id_and_key() {
    let mut state = bootstrapped();
    let first = joined(&mut state, 1);
    let retry = match enlist(1, None) {
        Command::EnlistAt { version, request, .. } => {
            Command::EnlistAt { version, request, key: CertificateKey([9; 32]) }
        }
        other => other,
    };
    assert_eq!(state.apply(&retry), Ok(Applied::Server(first)));
    assert_eq!(state.servers().by_id(first).unwrap().key, CertificateKey([1; 32]));
    assert_ne!(joined(&mut state, 2), first);
}

#[test]
fn a_server_that_returns_with_a_directory_ends_its_predecessor_in_the_same_command() {
    let mut state = bootstrapped();
    let old = up(&mut state, 1);
    let applied = decide(&mut state, &enlist(2, Some(old.0)));
    assert_ne!(applied, Applied::Server(old));
    assert_eq!(state.live_server(old).err(), Some(Refused::Crashed));
    assert_invalid(&mut state, &enlist(3, Some(99)));
}

#[test]
fn a_server_that_is_blocked_is_dead_and_its_name_joins_no_more() {
    let mut state = bootstrapped();
    let named = |nonce: u8, name: &str| {
        let Command::EnlistAt { version, mut request, key } = enlist(nonce, None) else {
            unreachable!("it enlists")
        };
        request.name = Some(name.to_owned());
        Command::EnlistAt { version, request, key }
    };
    let block = |who, blocked| Command::Block { who, blocked };
    decide(&mut state, &named(1, "one"));
    decide(&mut state, &named(2, "two"));
    let holder = || Holder::Server("one".to_owned());
    let version = state.list_version();
    decide(&mut state, &block(holder(), true));
    assert!(state.list_version() > version);
    assert!(state.live_server(ServerId(1)).is_err() && state.live_server(ServerId(2)).is_ok());
    assert!(state.apply(&named(3, "one")).is_err());
    // A user with the same name is a different holder.
    let user = Holder::User("two".to_owned());
    decide(&mut state, &block(user.clone(), true));
    assert!(state.live_server(ServerId(2)).is_ok());
    assert!(state.server_list().access.blocked().contains(&user));
    let version = state.list_version();
    decide(&mut state, &block(user, true));
    assert_eq!(state.list_version(), version, "nothing has changed");
    decide(&mut state, &block(holder(), false));
    assert!(state.apply(&named(3, "one")).is_ok());
    assert!(state.live_server(ServerId(1)).is_err(), "the dead stay dead");
}

#[test]
fn a_table_is_cut_over_all_ready_masters_and_no_others() {
    let mut state = bootstrapped();
    assert_eq!(state.apply(&create("t")), Err(Refused::NoMaster));
    let ready: BTreeSet<_> = (1..=3).map(|nonce| up(&mut state, nonce)).collect();
    joined(&mut state, 4);
    up(&mut state, 5); // a backup only
    let table = made(&mut state, "t");
    let owners: BTreeSet<_> = grants(&state, table).into_iter().map(|(o, _)| o).collect();
    assert_eq!(owners, ready);
    assert_eq!(state.apply(&create("t")), Ok(Applied::Table(table)), "it is there");
}

#[test]
fn those_with_fewest_tablets_come_first() {
    let mut state = bootstrapped();
    let first = up(&mut state, 1);
    decide(&mut state, &create("a"));
    let second = up(&mut state, 2);
    let table = made(&mut state, "b");
    let owners: Vec<_> = grants(&state, table).into_iter().map(|(o, _)| o).collect();
    assert_eq!(owners, [second, first]);
}

#[test]
fn nothing_is_done_for_the_dead() {
    let mut state = bootstrapped();
    let dead = up(&mut state, 1);
    let other = up(&mut state, 2);
    let joining = joined(&mut state, 3);
    let table = made(&mut state, "t");
    decide(&mut state, &epoch(dead, 1, 2, &[other]));
    for server in [dead, joining] {
        crash(&mut state, server);
    }
    let grant = grants(&state, table).into_iter().find(|(o, _)| *o == dead).unwrap().1;
    let before = state.to_bytes();
    let commands = [
        epoch(dead, 1, 3, &[other]),
        epoch(dead, 1, 2, &[other]),
        Command::RaiseFloor { master: dead, segment: SegmentId(2), epoch: ReplicationEpoch(1) },
        Command::ServerReady { server: joining },
        taken(dead, grant),
        Command::TableDropped { table, owner: dead },
        enlist(1, None),
    ];
    for command in commands {
        assert_eq!(state.apply(&command), Err(Refused::Crashed), "{command:?}");
    }
    assert_eq!(state.to_bytes(), before);
    // Nor may a live master count on a dead backup.
    assert_invalid(&mut state, &epoch(other, 1, 2, &[dead]));
}

#[test]
fn a_crashed_owners_tablets_are_down_and_stay_its_own() {
    let mut state = bootstrapped();
    let dead = up(&mut state, 1);
    up(&mut state, 2);
    let table = made(&mut state, "t");
    let version = state.map_version();
    crash(&mut state, dead);
    assert!(state.map_version() > version);
    for tablet in &state.table(table).unwrap().table.tablets {
        assert_eq!(tablet.state == TabletState::Down, tablet.owner == dead);
    }
}

#[test]
fn an_epoch_only_grows_and_the_same_one_may_be_said_again() {
    let mut state = bootstrapped();
    let master = up(&mut state, 1);
    let b = up(&mut state, 2);
    let c = up(&mut state, 3);
    assert_eq!(state.apply(&epoch(master, 7, 2, &[b])), Ok(Applied::Done));
    assert_eq!(state.apply(&epoch(master, 7, 2, &[b])), Ok(Applied::Done));
    assert_eq!(state.apply(&epoch(master, 7, 2, &[c])), Err(Refused::Epoch));
    assert_eq!(state.apply(&epoch(master, 7, 1, &[c])), Err(Refused::Epoch));
    assert_eq!(state.apply(&epoch(master, 7, 3, &[c])), Ok(Applied::Done));
    assert_eq!(state.apply(&epoch(master, 8, 1, &[b])), Ok(Applied::Done), "of its own");
    for backups in [&[][..], &[master], &[b, b], &[ServerId(99)]] {
        assert_invalid(&mut state, &epoch(master, 9, 1, backups));
    }
}

#[test]
fn a_floor_only_rises_and_frees_the_epochs_below_it() {
    let mut state = bootstrapped();
    let master = up(&mut state, 1);
    let b = up(&mut state, 2);
    for segment in 1..=4 {
        decide(&mut state, &epoch(master, segment, 2, &[b]));
    }
    let raise = |segment| Command::RaiseFloor {
        master,
        segment: SegmentId(segment),
        epoch: ReplicationEpoch(2),
    };
    decide(&mut state, &raise(3));
    decide(&mut state, &raise(2));
    let found = state.servers().by_id(master).unwrap();
    assert_eq!(found.floor, Some((SegmentId(3), ReplicationEpoch(2))));
    assert_eq!(found.epochs.keys().copied().collect::<Vec<_>>(), [SegmentId(3), SegmentId(4)]);
    assert_eq!(state.apply(&epoch(master, 2, 9, &[b])), Err(Refused::Epoch));
}

#[test]
fn where_no_log_can_be_is_neither_a_floor_nor_an_epoch() {
    let mut state = bootstrapped();
    let master = up(&mut state, 1);
    let b = up(&mut state, 2);
    let raise = |segment, epoch| Command::RaiseFloor {
        master,
        segment: SegmentId(segment),
        epoch: ReplicationEpoch(epoch),
    };
    let far = [
        raise(u64::MAX, 1),
        raise(MAX_JUMP + 1, 1),
        raise(1, u32::MAX),
        epoch(master, MAX_JUMP + 1, 2, &[b]),
        epoch(master, 1, MAX_EPOCH + 1, &[b]),
    ];
    for command in far {
        assert_invalid(&mut state, &command);
    }
    decide(&mut state, &raise(MAX_JUMP, 1));
    decide(&mut state, &raise(2 * MAX_JUMP, MAX_EPOCH));
}

#[test]
fn a_table_is_gone_when_every_owner_let_go_or_is_fenced() {
    let mut state = bootstrapped();
    let first = up(&mut state, 1);
    let second = up(&mut state, 2);
    let table = made(&mut state, "t");
    let drop = drop_once("t", None);
    decide(&mut state, &drop);
    assert_eq!(state.apply(&drop), Ok(Applied::Table(table)), "under way");
    assert!(state.apply(&create("t")).is_err(), "the name is not free yet");
    close_all(&mut state);
    decide(&mut state, &Command::TableDropped { table, owner: first });
    crash(&mut state, second);
    assert!(state.table(table).is_some(), "a zombie may still serve it");
    decide(&mut state, &Command::Fenced { server: second });
    assert!(state.table(table).is_none());
    assert_eq!(state.apply(&drop), Err(Refused::NoSuchTable));
    let again = state.apply(&create("t"));
    assert!(matches!(again, Ok(Applied::Table(new)) if new > table));
}

#[test]
fn tables_are_gone_together_when_their_owners_let_go_of_them_together() {
    let mut state = bootstrapped();
    let first = up(&mut state, 1);
    let second = up(&mut state, 2);
    let tables: Vec<TableId> = ["a", "b", "c"].map(|name| made(&mut state, name)).into();
    for name in ["a", "b"] {
        decide(&mut state, &drop_once(name, None));
    }
    close_all(&mut state);
    let dropped = |owner| Command::TablesDropped { owner, tables: tables.clone() };
    let before = state.map_version();
    assert_eq!(state.apply(&dropped(first)), Ok(Applied::Done));
    assert_eq!(state.map_version(), before, "the other may still serve them");
    assert_eq!(state.apply(&dropped(second)), Ok(Applied::Done));
    assert!(state.map_version() > before);
    let left: Vec<TableId> = state.tables().iter().map(|r| r.table.table).collect();
    assert_eq!(left, tables[2..], "nobody has asked for c to be dropped");
}

/// Confirms the drop of a table for all its owners.
/// The command by which an owner confirms the order that it would get from this state.
fn closed(state: &State, owner: ServerId) -> Command {
    let own = state.tablets_to_close().filter(|tablet| tablet.owner == owner);
    let tablets = own.map(|tablet| range(tablet.table, tablet.first.0, tablet.last.0)).collect();
    Command::TabletsPrepared { owner, tablets, map: state.map_version() }
}

/// All owners close the tablets of the tables that are to be dropped.
fn close_all(state: &mut State) {
    let owners = Vec::from_iter(state.tablets_to_close().map(|tablet| tablet.owner));
    owners.into_iter().for_each(|owner| _ = decide(state, &closed(state, owner)));
}

fn let_go(state: &mut State, table: TableId) {
    close_all(state);
    for (owner, _) in grants(state, table) {
        decide(state, &Command::TableDropped { table, owner });
    }
}

#[test]
fn what_a_client_repeats_runs_once() {
    let mut state = bootstrapped();
    up(&mut state, 1);
    let client = leased(&mut state, 1);
    let Ok(Applied::Table(first)) = state.apply(&create_once("t", once(client, 1))) else {
        panic!("no table");
    };
    let dropped = state.apply(&drop_once("t", once(client, 2)));
    assert_eq!(dropped, Ok(Applied::Table(first)));
    let_go(&mut state, first);
    let second = made(&mut state, "t");
    let before = state.to_bytes();
    for (again, ran) in
        [(create_once("t", once(client, 1)), first), (drop_once("t", once(client, 2)), first)]
    {
        assert_eq!(state.apply(&again), Ok(Applied::Table(ran)));
    }
    assert_eq!(state.to_bytes(), before);
    assert!(state.table(second).is_some());
    // Nor does a late one whose result the client has, or that of a client that is gone.
    let received =
        Some(Once { lease: LeaseSecret::default().lease(client), sequence: 9, acked: 3 });
    let missing = state.apply(&drop_once("u", received));
    assert_eq!(missing, Err(Refused::NoSuchTable));
    assert_invalid(&mut state, &drop_once("t", once(client, 2)));
    decide(&mut state, &Command::ExpireClientLease { client });
    let late = state.apply(&drop_once("t", once(client, 9)));
    assert_eq!(late, Err(Refused::Unknown));
    assert!(state.table(second).is_some());
}

#[test]
fn a_table_that_could_not_be_made_while_its_name_was_taken_can_be_made_later() {
    let mut state = bootstrapped();
    up(&mut state, 1);
    let client = leased(&mut state, 1);
    let first = made(&mut state, "t");
    decide(&mut state, &drop_once("t", None));
    let command = create_once("t", once(client, 1));
    assert!(state.apply(&command).is_err(), "the name is not free yet");
    let_go(&mut state, first);
    let Ok(Applied::Table(second)) = state.apply(&command) else {
        panic!("the same command is not granted when it can be");
    };
    assert!(second > first);
    assert_eq!(state.apply(&command), Ok(Applied::Table(second)), "once");
}

#[test]
fn the_oldest_crashed_servers_are_forgotten_but_still_known_to_be_dead() {
    let mut state = bootstrapped();
    let enlisted = |number: u64| {
        let mut command = enlist(1, (number > 1).then(|| number - 1));
        if let Command::EnlistAt { request, .. } = &mut command {
            request.nonce[..8].copy_from_slice(&number.to_le_bytes());
        }
        command
    };
    for number in 1..=1_000 {
        let Ok(Applied::Server(server)) = state.apply(&enlisted(number)) else {
            panic!("refused");
        };
        assert_eq!(server, ServerId(number));
        if number > 1 {
            let server = ServerId(number - 1);
            decide(&mut state, &Command::Fenced { server });
        }
    }
    assert!(state.servers().iter().count() < 300);
    assert_eq!(state.live_server(ServerId(1)).err(), Some(Refused::Crashed));
    assert!(state.servers().by_id(ServerId(1)).is_none());
    assert_eq!(state.live_server(ServerId(1_001)).err(), Some(Refused::Unknown));
}

#[test]
fn the_server_list_is_bounded_in_bytes() {
    let mut state = bootstrapped();
    let mut refused = None;
    for number in 0..5_000_u64 {
        let mut command = enlist(1, None);
        if let Command::EnlistAt { request, .. } = &mut command {
            request.nonce[..8].copy_from_slice(&number.to_le_bytes());
            request.addresses = vec!["x".repeat(256); 4];
        }
        if let Err(why) = state.apply(&command) {
            refused = Some(why);
            break;
        }
    }
    assert!(matches!(refused, Some(Refused::Limit(_))));
    let list = postcards::encode(&state.server_list()).len();
    assert!(list <= ramkeep_coordinator::limits::MAX_LIST_BYTES, "{list}");
}
