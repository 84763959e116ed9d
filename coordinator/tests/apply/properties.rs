//! Properties that must hold after any sequence of commands.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

fn any_server() -> impl Strategy<Value = ServerId> {
    (1..12_u64).prop_map(ServerId)
}

fn any_name() -> impl Strategy<Value = String> {
    prop::sample::select(vec!["a", "b", "c"]).prop_map(String::from)
}

fn any_command() -> impl Strategy<Value = Command> {
    prop_oneof![
        3 => (0..40_u8, prop::option::weighted(0.2, 1..12_u64))
            .prop_map(|(nonce, replaces)| enlist(nonce, replaces)),
        1 => any_server().prop_map(|server| Command::DeclareCrashed { server }),
        1 => any_server().prop_map(|server| Command::Fenced { server }),
        4 => any_server().prop_map(|server| Command::ServerReady { server }),
        2 => any_name().prop_map(|name| Command::CreateTable { name, by: Principal::default() }),
        2 => any_name().prop_map(|name| Command::DropTable { name, by: Principal::default() }),
        1 => (1..6_u32).prop_map(|table| Command::ForceDrop(TableId(table))),
        2 => (any_server(), 1..6_u32, any::<u64>()).prop_map(|(owner, table, last)| {
            let tablets = vec![range(TableId(table), 0, last)];
            Command::TabletsPrepared { owner, tablets, map: ramkeep_wire::MapVersion(u64::MAX) }
        }),
        3 => (any_server(), 1..6_u32).prop_map(|(owner, table)| Command::TableDropped {
            table: TableId(table),
            owner,
        }),
        2 => (any_server(), prop::collection::vec(1..6_u32, 0..4)).prop_map(|(owner, tables)| {
            let tables = tables.into_iter().map(TableId).collect();
            Command::TablesDropped { owner, tables }
        }),
        3 => (any_server(), 1..6_u32, 1..4_u128, 0..4_u128).prop_map(|(owner, table, of, piece)| {
            let bound = |n: u128| (n << 64) / of;
            taken(owner, TabletGrant {
                table: TableId(table),
                first: KeyHash(bound(piece.min(of - 1)) as u64),
                last: KeyHash((bound(piece.min(of - 1) + 1) - 1) as u64),
            })
        }),
        3 => (any_server(), 1..4_u64, 1..5_u32, prop::collection::vec(any_server(), 0..3))
            .prop_map(|(master, segment, number, backups)| epoch(master, segment, number, &backups)),
        2 => (any_server(), 1..4_u64, 1..5_u32).prop_map(|(master, segment, epoch)| {
            Command::RaiseFloor {
                master,
                segment: SegmentId(segment),
                epoch: ReplicationEpoch(epoch),
            }
        }),
        4 => (any_server(), 1..3_u64, any_server(), 1..6_u32, 1..4_u128)
            .prop_map(|(master, segment, by, table, of)| {
                let bound = |n: u128| (n << 64) / of;
                let piece = |n| range(TableId(table), bound(n) as u64, (bound(n + 1) - 1) as u64);
                let pieces: Vec<_> = (0..of).map(piece).collect();
                let half = pieces.len() / 2;
                if half == 0 {
                    plan(master, segment, &[(&pieces, by)])
                } else {
                    plan(master, segment, &[(&pieces[..half], by), (&pieces[half..], by)])
                }
            }),
        6 => (any_server(), 1..6_u32, any_server()).prop_map(|(master, attempt, by)| {
            Command::AssignRecovery { master, attempt, by }
        }),
        1 => (0..9_u8).prop_map(|nonce| Command::OpenClientLease { nonce: [nonce; 16], user: None }),
        1 => (1..9_u64).prop_map(|client| Command::ExpireClientLease { client: ClientId(client) }),
    ]
}

/// Some commands that are valid in this state.
fn fitting(state: &State, command: &Command) -> Command {
    match command {
        Command::PlanRecovery { master, end, parts } => {
            let mut down = state.tables().lost().filter(|t| t.state == TabletState::Down);
            let servers = state.servers().iter();
            let mut ready = servers.filter(|(_, server)| server.is_ready_master());
            let (Some(tablet), Some((by, _))) = (down.next(), ready.next()) else {
                return command.clone();
            };
            if parts.len() == 1 && *master == tablet.owner {
                return command.clone();
            }
            let first = tablet.first.0;
            let last = tablet.last.0;
            let middle = first + (last - first) / 2;
            let mut grants = vec![range(tablet.table, first, middle)];
            if middle < last {
                grants.push(range(tablet.table, middle + 1, last));
            }
            let record = state.recoveries().by_master(tablet.owner);
            Command::PlanRecovery {
                master: tablet.owner,
                end: record.map_or(*end, |record| record.end),
                parts: grants.into_iter().map(|grant| (vec![grant], by)).collect(),
            }
        }
        Command::AssignRecovery { attempt, by, .. } => {
            let planned = state.recoveries().iter();
            let mut parts = planned.flat_map(|(master, record)| {
                let parts = record.partitions.iter();
                parts.map(move |part| (master, part.clone()))
            });
            match parts.next() {
                Some((master, part)) if attempt % 7 == 0 => {
                    Command::GiveBackPartition { master, attempt: part.attempt }
                }
                Some((master, part)) if attempt % 3 > 0 => {
                    let taken: Vec<_> = part.tablets.iter().map(|lost| (lost.range, 99)).collect();
                    recovered(master, part.attempt, part.by, &taken)
                }
                Some((master, part)) => {
                    Command::AssignRecovery { master, attempt: part.attempt, by: *by }
                }
                None => command.clone(),
            }
        }
        _ => command.clone(),
    }
}

/// Checks what holds for recoveries as long as no plan is abandoned and no log is adopted.
fn assert_recoveries(before: &State, state: &State) {
    for (master, record) in state.recoveries().iter() {
        if let Some(old) = before.recoveries().by_master(master) {
            assert_eq!(old.end, record.end, "the log of {master:?} has another end");
            assert!(old.attempts <= record.attempts, "{master:?} has fewer attempts");
        }
    }
    for (id, server) in state.servers().iter() {
        let waits = state.tables().lost().any(|tablet| tablet.owner == id);
        assert_eq!(server.recovered, server.fenced && !waits, "{id:?}: {server:?}");
    }
}

#[test]
#[should_panic(expected = "a gap or an overlap")]
fn a_gap_in_the_map_breaks_an_invariant() {
    let mut state = bootstrapped();
    up(&mut state, 1);
    let table = made(&mut state, "a");
    let mut tablet = state.table(table).unwrap().table.tablets[0];
    let whole = postcards::encode(&tablet);
    tablet.first = KeyHash(1);
    let mut bytes = postcards::encode(&state);
    let at = bytes.windows(whole.len()).position(|window| window == whole).unwrap();
    bytes.splice(at..at + whole.len(), postcards::encode(&tablet));
    postcards::decode::<State>(&bytes).unwrap().check_invariants();
}

proptest! {
    #[test]
    #[ignore = "long"]
    fn the_same_commands_give_the_same_bytes(
        commands in prop::collection::vec(any_command(), 0..120)
    ) {
        let mut state = bootstrapped();
        let mut other = bootstrapped();
        for command in &commands {
            let command = &fitting(&state, command);
            let outcome = state.apply(command);
            // The other goes through its bytes at each step, as a snapshot would.
            other = State::from_bytes(&other.to_bytes(), ProtocolVersion::NEWEST).unwrap();
            prop_assert_eq!(outcome, other.apply(command));
        }
        prop_assert_eq!(state.to_bytes(), other.to_bytes());
    }

    #[test]
    #[ignore = "long"]
    fn what_must_hold_holds_after_any_commands(
        commands in prop::collection::vec(any_command(), 0..200)
    ) {
        let mut state = bootstrapped();
        let mut nonces: BTreeMap<ServerId, [u8; 16]> = BTreeMap::new();
        let mut names: BTreeMap<TableId, String> = BTreeMap::new();
        let mut clients = BTreeSet::new();
        let mut open = BTreeMap::new();
        let mut copy = super::many_tables::MapCopy::default();
        for command in &commands {
            let before = state.clone();
            // Plans of what is down, and takeovers of what is being replayed, don't come by chance.
            let command = &fitting(&before, command);
            let outcome = state.apply(command);
            if outcome.is_err() {
                prop_assert_eq!(&before, &state, "a refused command changed something");
            }
            match (&outcome, command) {
                (Ok(Applied::Server(server)), Command::EnlistAt { request, .. }) => {
                    prop_assert_eq!(*nonces.entry(*server).or_insert(request.nonce), request.nonce);
                }
                (Ok(Applied::Table(table)), Command::CreateTable { name, .. }) => {
                    prop_assert_eq!(names.entry(*table).or_insert_with(|| name.clone()), name);
                }
                (Ok(Applied::Client(client)), Command::OpenClientLease { nonce, .. }) => {
                    let known = open.insert(*nonce, *client) == Some(*client);
                    prop_assert!(known || clients.insert(*client), "a client id was reused");
                }
                (Ok(_), Command::ExpireClientLease { client }) => {
                    open.retain(|_, holder| holder != client);
                }
                _ => {}
            }
            state.check_invariants();
            assert_recoveries(&before, &state);
            let changed = before.server_list().servers != state.server_list().servers;
            prop_assert_eq!(changed, before.list_version() < state.list_version());
            copy.catch_up(&state);
            for (server, found) in before.servers().iter().filter(|(_, s)| s.is_crashed()) {
                if let Some(now) = state.servers().by_id(server) {
                    let frozen = (&found.epochs, found.floor, found.key, found.state);
                    prop_assert_eq!(frozen, (&now.epochs, now.floor, now.key, ServerState::Crashed));
                }
            }
            for (server, found) in before.servers().iter() {
                let Some(now) = state.servers().by_id(server) else { continue };
                prop_assert!(found.floor <= now.floor);
                for (segment, old) in &found.epochs {
                    if let Some(new) = now.epochs.get(segment) {
                        prop_assert!(old.epoch < new.epoch || old == new);
                    }
                }
            }
        }
    }
}
