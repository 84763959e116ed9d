//! Commands for `State::apply` that go past its limits, and through every step of a recovery.
//!
//! The numbers here are literals, so that they do not follow a limit that changes.

use ramkeep_coordinator::{Command, Principal, State};
use ramkeep_wire::access::{AccessChange, Holder, Rights, Scope};
use ramkeep_wire::coordinator::{AcceptedLoss, Enlist, Loss, Once, Settings};
use ramkeep_wire::eviction::EvictionPolicy;
use ramkeep_wire::indexes::SortedBy;
use ramkeep_wire::moves::Balancing;
use ramkeep_wire::order::{Estimate, LogEnd, RecoveredTablet, TabletGrant};
use ramkeep_wire::placement::{Placement, SpreadCause};
use ramkeep_wire::{
    CertificateKey, ClientId, ClientLease, ClusterId, KeyHash, LogPosition, MoveId,
    ProtocolVersion, ReplicationEpoch, Secrets, SegmentId, ServerId, TableId,
};

type Writer = fn(&mut Script);

pub(crate) const SCRIPTS: &[(&str, Writer)] = &[
    ("placement", placement),
    ("recoveries", recoveries),
    ("tables and quotas", tables_and_quotas),
    ("rights", rights),
    ("blocked names", blocked_names),
    ("client leases", client_leases),
    ("servers", servers),
    ("moves and drains", moves_and_drains),
    ("indexes and names", indexes_and_names),
    ("adoptions", adoptions),
    ("eviction and replaced tables", eviction_and_replaced_tables),
    ("degraded writes and tables together", degraded_writes_and_tables_together),
    ("probation and retired servers", probation_and_retired_servers),
    ("tables on one master", tables_on_one_master),
    ("sizes of masters", sizes_of_masters),
    ("predecessors", predecessors),
];

#[derive(Default)]
pub(crate) struct Script {
    pub(crate) commands: Vec<Command>,
    pub(crate) state: State,
}

impl Script {
    pub(crate) fn written_by(write: Writer) -> Self {
        let mut script = Self::default();
        script.must(Command::Bootstrap {
            cluster: ClusterId([1; 16]),
            secrets: Secrets::default(),
            settings: Settings {
                replicas: 2,
                lease_us: 200_000,
                backup_wait_us: 2_000_000,
                heartbeat_us: 100_000,
                suspect_us: 500_000,
                segment_size: 2 << 20,
            },
        });
        write(&mut script);
        script
    }

    /// Returns whether the command was accepted.
    fn may(&mut self, command: Command) -> bool {
        let outcome = self.state.apply(&command);
        self.commands.push(command);
        outcome.is_ok()
    }

    fn must(&mut self, command: Command) {
        assert!(self.may(command), "{:?}", self.commands.last());
    }

    /// Applies commands until one is refused, which must be one of the first `most`.
    fn until_refused(&mut self, most: u32, command: impl Fn(u32) -> Command) {
        let is_refused = (1..=most).any(|number| !self.may(command(number)));
        assert!(is_refused, "{:?}", self.commands.last());
    }

    /// Enlists the server with the next id, which must be `id`. Every fifth is only a backup.
    fn server(&mut self, id: u32) {
        self.must(enlist(id, 1));
        let server = ServerId(id.into());
        self.must(Command::ServerReady { server });
    }

    fn tablets_of(&self, owner: ServerId) -> Vec<TabletGrant> {
        let tables = self.state.tables().iter();
        let tablets = tables.flat_map(|record| &record.table.tablets);
        let own = tablets.filter(|tablet| tablet.owner == owner);
        own.map(|tablet| TabletGrant {
            table: tablet.table,
            first: tablet.first,
            last: tablet.last,
        })
        .collect()
    }

    fn raise_to(&mut self, version: ProtocolVersion) {
        self.must(Command::RaiseVersion { version, list: self.state.list_version() });
    }

    fn take_tablets(&mut self, owner: ServerId) {
        let taken = taken(&self.tablets_of(owner));
        self.must(Command::TabletsTaken { owner, taken });
    }
}

fn nonce(number: u32) -> [u8; 16] {
    u128::from(number).to_le_bytes()
}

/// A server with this many addresses, and with another size than its neighbours.
fn enlist(number: u32, addresses: usize) -> Command {
    let mut request = Enlist::server(nonce(number), "");
    request.addresses = vec![format!("unix:{number:0>200}"); addresses];
    request.roles.master = !number.is_multiple_of(5);
    request.memory = u64::from(number * 7 % 11 + 1) << 28;
    request.frames = number * 3 % 7 * 100 + 100;
    request.name = Some(format!("server-{number}"));
    let key = CertificateKey([7; 32]);
    Command::Enlist { request, key }
}

fn create(number: u32) -> Command {
    let name = format!("t{number}");
    let by = Principal::default();
    Command::CreateTable { name, by }
}

fn taken(tablets: &[TabletGrant]) -> Vec<(TabletGrant, LogPosition)> {
    let at = LogPosition::new(SegmentId(1), 100);
    tablets.iter().map(|tablet| (*tablet, at)).collect()
}

/// Tables are made while masters come and go, and until tablets are scarce.
fn placement(script: &mut Script) {
    for number in 1..=40 {
        script.server(number);
        script.must(create(number));
    }
    let server = ServerId(7);
    script.must(Command::DeclareCrashed { server });
    for number in 41..=640 {
        script.must(create(number));
    }
    let last = script.state.table(TableId(640)).unwrap();
    assert_eq!(last.table.tablets.len(), 1, "tablets are scarce");
}

fn recoveries(script: &mut Script) {
    (1..=6).for_each(|id| script.server(id));
    (1..=3).for_each(|number| script.must(create(number)));
    let [master, a, b, c] = [1, 2, 3, 4].map(ServerId);
    for owner in [master, a, b] {
        script.take_tablets(owner);
    }
    let segment = SegmentId(64);
    let epoch = ReplicationEpoch(2);
    script.until_refused(1_025, |number| Command::RecordEpoch {
        master,
        segment: SegmentId(number.into()),
        epoch,
        backups: vec![a, b],
    });
    script.must(Command::RaiseFloor { master, segment, epoch });
    script.must(Command::DeclareCrashed { server: master });
    script.must(Command::Fenced { server: master });

    let lost = script.tablets_of(master);
    let end = LogEnd::NOTHING;
    let plan = |parts| Command::PlanRecovery { master, end, parts };
    let mut low = lost[0];
    let mut high = lost[0];
    low.last = KeyHash(low.first.0 + 1_000);
    high.first = KeyHash(low.last.0 + 1);
    script.must(plan(vec![(vec![low], a), (vec![high, lost[1]], b)]));
    script.must(Command::GiveBackPartition { master, attempt: 2 });
    let attempt = 1;
    let by = c;
    script.must(Command::AssignRecovery { master, attempt, by });
    script.must(Command::PartitionRecovered { master, attempt: 3, by, taken: taken(&[low]) });
    script.take_tablets(c);
    script.must(Command::GiveUpPlan { master, end });
    let loss = Loss { dead: Vec::new(), segments: vec![segment], tail: Some(LogPosition::ZERO) };
    script.must(Command::AcceptLoss(AcceptedLoss { master, loss }));
    script.must(plan(vec![(vec![high, lost[2]], a)]));
    let name = "t2".to_owned();
    let by = Principal::default();
    let table = TableId(2);
    script.must(Command::DropTable { name, by });
    script.must(Command::TableDropped { table, owner: a });
    let tables = vec![table];
    script.must(Command::TablesDropped { owner: b, tables });
}

fn tables_and_quotas(script: &mut Script) {
    script.server(1);
    script.until_refused(16_385, create);
    script.until_refused(4_097, |number| Command::SetQuota {
        table: TableId(number),
        bytes: Some(number.into()),
    });
}

fn rights(script: &mut Script) {
    script.server(1);
    (1..=40).for_each(|number| script.must(create(number)));
    let grant = |user: String, table| Command::ChangeAccess {
        change: AccessChange {
            scope: Scope { user: Some(user), table: Some(TableId(table)) },
            rights: Rights::READ,
            granted: true,
        },
        by: Principal::default(),
    };
    script.until_refused(41, |len| grant("n".repeat(len as usize), 1));
    script.until_refused(65, |number| grant(format!("u{number}"), 2));
    script.until_refused(2_049, |n| grant(format!("u{n}"), 3 + n % 38));
}

fn blocked_names(script: &mut Script) {
    script.server(1);
    let block = |who| Command::Block { who, blocked: true };
    script.must(block(Holder::Server("server-1".to_owned())));
    script.until_refused(1_025, |number| block(Holder::User(format!("u{number}"))));
}

fn client_leases(script: &mut Script) {
    let open = |number, user: Option<&str>| Command::OpenClientLease {
        nonce: nonce(number),
        user: user.map(str::to_owned),
    };
    script.until_refused(16_385, |number| open(number, Some("alice")));
    script.until_refused(65_537, |number| open(20_000 + number, None));
    let client = ClientId(2);
    script.must(Command::ExpireClientLease { client });
    script.server(1);
    let mut lease = ClientLease::NONE;
    lease.client = ClientId(1);
    script.until_refused(65, |number| Command::CreateTable {
        name: format!("t{number}"),
        by: Principal { user: None, once: Some(Once { lease, sequence: number.into(), acked: 0 }) },
    });
}

/// The oldest crashed servers are forgotten, and the list fills.
fn servers(script: &mut Script) {
    for id in 1..=270 {
        script.server(id);
        let server = ServerId(id.into());
        script.must(Command::DeclareCrashed { server });
        script.must(Command::Fenced { server });
    }
    script.until_refused(5, |count| enlist(300 + count, count as usize));
    script.until_refused(300, |number| enlist(400 + number, 4));
}

/// A tablet is split until its table has too many, two parts are merged, and servers drain.
fn moves_and_drains(script: &mut Script) {
    (1..=4).for_each(|id| script.server(id));
    script.raise_to(ProtocolVersion(13));
    script.must(create(1));
    let [from, to, third, fourth] = [1, 2, 3, 4].map(ServerId);
    for server in [from, to, third, fourth] {
        script.take_tablets(server);
        let name = format!("rack-{}", server.0 % 2);
        script.must(Command::SetDomain { server, name });
    }
    let whole = script.tablets_of(from)[0];
    let hashes = |first: u64, last: u64| TabletGrant {
        first: KeyHash(whole.first.0 + first),
        last: KeyHash(whole.first.0 + last),
        ..whole
    };
    let begin = |ranges| Command::BeginMove { ranges, from, to };
    let takeover = LogPosition::new(SegmentId(2), 200);
    let is_full = (1..=5_000).any(|number| {
        if !script.may(begin(vec![hashes(number, number)])) {
            return true;
        }
        let id = MoveId(number);
        let outcome = match number % 7 {
            0 => Err("it does not fit".to_owned()),
            _ => Ok((takeover, number)),
        };
        script.must(Command::EndMove { id, outcome });
        script.must(Command::CloseMove(id));
        false
    });
    assert!(is_full);
    let range = hashes(1, 6);
    script.must(Command::MergeTablets {
        owner: to,
        tablets: vec![RecoveredTablet { range, takeover }],
        at: LogPosition::new(SegmentId(3), 0),
    });
    script.must(Command::BalanceByDefault);
    script.must(Command::SetBalancing(Balancing::Off));
    script.must(Command::SetBalancing(Balancing::Once));
    script.must(Command::Balanced);
    script.must(begin(vec![hashes(0, 0)]));
    script.until_refused(2, |number| Command::SetDraining {
        server: ServerId(u64::from(number) + 1),
        drains: true,
    });
    script.must(create(2));
}

fn indexes_and_names(script: &mut Script) {
    script.server(1);
    script.raise_to(ProtocolVersion(13));
    (1..=130).for_each(|number| script.must(create(number)));
    let set = |table, name: &str, sorted_by| Command::SetIndex {
        table: TableId(table),
        name: name.to_owned(),
        sorted_by,
        by: Principal::default(),
    };
    let by_field = |table, number: u32| {
        let name = format!("field-{number}");
        let is_numeric = number.is_multiple_of(2);
        let sorted_by = SortedBy::Field { name, is_numeric };
        set(table, &format!("index-{number}"), Some(sorted_by))
    };
    script.must(set(1, "", Some(SortedBy::Key)));
    script.until_refused(9, |number| by_field(1, number));
    script.until_refused(1_025, |number| by_field(2 + number % 129, number));
    script.must(set(1, "index-1", None));
    let renamed = |names: [&str; 2]| {
        let tables = [TableId(1), TableId(2)].into_iter();
        Command::RenameTables(tables.zip(names.map(str::to_owned)).collect())
    };
    script.must(renamed(["t2", "t1"]));
    assert!(!script.may(renamed(["free", "t3"])));
}

/// One adoption ends, one lasts, and one is found only after its standby has crashed too.
fn adoptions(script: &mut Script) {
    (1..=8).for_each(|id| script.server(id));
    script.raise_to(ProtocolVersion(14));
    script.must(create(1));
    for master in [1, 2, 3, 4, 6, 7].map(ServerId) {
        script.take_tablets(master);
    }
    for [master, by] in [[1, 2], [3, 4]].map(|pair| pair.map(ServerId)) {
        script.must(Command::DeclareCrashed { server: master });
        script.must(Command::Fenced { server: master });
        let lost = script.tablets_of(master);
        let taken = taken(&lost);
        script.must(Command::PlanRecovery {
            master,
            end: LogEnd::NOTHING,
            parts: vec![(lost, by)],
        });
        script.must(Command::PartitionAdopted { master, attempt: 1, by, taken });
    }
    script.must(Command::AdoptionEnded { master: ServerId(1), by: ServerId(2) });
    let [master, by] = [6, 7].map(ServerId);
    for server in [master, by] {
        script.must(Command::DeclareCrashed { server });
    }
    let takeover = LogPosition::new(SegmentId(2), 200);
    script.must(Command::AdoptionFound { master, by, takeover });
}

/// One replacement ends and one lasts. Then tables get policies until the limit is reached.
fn eviction_and_replaced_tables(script: &mut Script) {
    script.server(1);
    script.raise_to(ProtocolVersion(14));
    (1..=4_101).for_each(|number| script.must(create(number)));
    script.must(Command::ReplaceTables(vec![(TableId(2), "t1".to_owned())]));
    script.must(Command::TablesDropped { owner: ServerId(1), tables: vec![TableId(1)] });
    script.must(Command::ReplaceTables(vec![(TableId(4), "t3".to_owned())]));
    script.must(Command::SetIndex {
        table: TableId(2),
        name: "nested".to_owned(),
        sorted_by: Some(SortedBy::Field { name: "outer\x1finner".to_owned(), is_numeric: false }),
        by: Principal::default(),
    });
    script.until_refused(4_097, |number| Command::SetEviction {
        table: TableId(4 + number),
        policy: [EvictionPolicy::All, EvictionPolicy::Expiring][number as usize % 2],
    });
}

/// Heads have too few backups, a recovery is half done, and tables lie together up to the limit.
fn degraded_writes_and_tables_together(script: &mut Script) {
    (1..=4).for_each(|id| script.server(id));
    script.raise_to(ProtocolVersion(15));
    let [master, a, b, c] = [1, 2, 3, 4].map(ServerId);
    let head = |master, segment, backups| Command::RecordEpoch {
        master,
        segment: SegmentId(segment),
        epoch: ReplicationEpoch(2),
        backups,
    };
    script.must(head(a, 1, vec![b]));
    assert!(!script.may(Command::SetMinReplicas(3)));
    script.must(Command::SetMinReplicas(1));
    script.must(head(b, 1, vec![c]));
    script.must(head(b, 2, vec![a, c]));
    script.must(head(b, 3, vec![a]));
    let epoch = ReplicationEpoch(2);
    script.must(Command::RaiseFloor { master: b, segment: SegmentId(2), epoch });

    let place = |number, is_together| Command::SetTogether {
        name: format!("t{number}"),
        is_together,
        by: Principal::default(),
    };
    (1..=2).for_each(|number| script.must(create(number)));
    // The name of a table that was never made gives way when the list is full.
    script.must(place(999, true));
    for number in 3..=259 {
        script.must(place(number, number < 259));
        script.must(create(number));
    }
    assert!(!script.may(place(1, true)));
    script.must(place(3, false));

    for owner in [master, a, b, c] {
        script.take_tablets(owner);
    }
    script.must(Command::DeclareCrashed { server: master });
    script.must(Command::Fenced { server: master });
    let lost = script.tablets_of(master);
    let parts = vec![(vec![lost[0]], a), (vec![lost[1]], b)];
    script.must(Command::PlanRecovery { master, end: LogEnd::NOTHING, parts });
    let taken = taken(&lost[..1]);
    script.must(Command::PartitionRecovered { master, attempt: 1, by: a, taken });
}

/// Servers are on probation, retired, forgotten and diverged, and tables are placed among the rest.
fn probation_and_retired_servers(script: &mut Script) {
    (1..=7).for_each(|id| script.server(id));
    let version = ProtocolVersion(16);
    script.raise_to(version);
    let [forgotten, drained, dead] = [1, 2, 3].map(ServerId);
    for server in [forgotten, drained] {
        script.must(Command::SetDraining { server, drains: true });
    }
    for server in [forgotten, drained, dead] {
        script.must(Command::DeclareCrashed { server });
        script.must(Command::Fenced { server });
    }
    script.must(Command::SetDraining { server: dead, drains: true });
    script.must(Command::ForgetServer(forgotten));
    assert!(script.state.servers().iter().all(|(id, _)| id != forgotten));

    for number in 8..=9 {
        let Command::Enlist { request, key } = enlist(number, 1) else { unreachable!() };
        script.must(Command::EnlistAt { version, request, key });
    }
    let server = ServerId(8);
    script.must(Command::EndProbation(server));
    script.must(Command::ServerReady { server });
    script.must(Command::ServerDiverged { address: "unix:diverged".to_owned(), server: dead });
    script.must(Command::CheckJournals);
    (1..=3).for_each(|number| script.must(create(number)));
}

/// Tables begin on one master, spread for each cause, come back together, and are dropped.
fn tables_on_one_master(script: &mut Script) {
    (1..=6).for_each(|id| script.server(id));
    script.must(create(1));
    script.raise_to(ProtocolVersion(17));
    script.must(Command::SetBalancing(Balancing::On));
    let name = |number: u32| format!("t{number}");
    let by = Principal::default;
    let on_one_master = |number| Command::CreateOnOneMaster { name: name(number), by: by() };
    let spread = |number| Command::SpreadTable { name: name(number), by: by() };
    let together =
        |number| Command::SetTogether { name: name(number), is_together: true, by: by() };
    (2..=12).for_each(|number| script.must(on_one_master(number)));
    assert_eq!(script.state.table(TableId(12)).unwrap().table.tablets.len(), 1);

    script.must(together(3));
    let causes = [
        SpreadCause::Requested,
        SpreadCause::Size,
        SpreadCause::Load,
        SpreadCause::Eviction,
        SpreadCause::Moved,
        SpreadCause::Memory,
    ];
    for (table, cause) in (2..).zip(causes) {
        let tables = vec![TableId(table), TableId(999)];
        script.must(Command::SetPlacement { tables, placement: Placement::Spreading(cause) });
    }
    let placement = Placement::Spread(SpreadCause::Load);
    script.must(Command::SetPlacement { tables: vec![TableId(4), TableId(8)], placement });
    for command in [together(8), together(9), spread(9), spread(1), spread(10)] {
        script.must(command);
    }
    script.must(Command::DropTable { name: name(10), by: by() });

    // The oldest name of a table that does not exist gives way when the list is full.
    (13..=4_109).for_each(|number| script.must(spread(number)));
    (13..=14).for_each(|number| script.must(on_one_master(number)));
    let tablets = |table| script.state.table(TableId(table)).unwrap().table.tablets.len();
    assert_eq!([13, 14].map(tablets), [1, 5]);
}

/// The sizes of masters are recorded and replaced. That of an unknown server is ignored.
fn sizes_of_masters(script: &mut Script) {
    (1..=4).for_each(|id| script.server(id));
    script.raise_to(ProtocolVersion(18));
    let size = |id: u64, bytes: u64| (ServerId(id), Estimate { bytes, objects: bytes / 100 });
    script.must(Command::RecordSizes(vec![size(1, 3 << 20), size(2, 5 << 30), size(99, 1)]));
    script.must(Command::RecordSizes(vec![size(1, 9 << 20), size(3, 0)]));
}

/// One table is replaced more often than its predecessors are remembered. Another is replaced, and then dropped.
fn predecessors(script: &mut Script) {
    script.server(1);
    script.raise_to(ProtocolVersion(19));
    (1..=1_030).for_each(|number| script.must(create(number)));
    let mut replace = |name: &str, old: u32, successor: u32| {
        script.must(Command::ReplaceTables(vec![(TableId(successor), name.to_owned())]));
        script.must(Command::TablesDropped { owner: ServerId(1), tables: vec![TableId(old)] });
    };
    replace("t1", 1, 2);
    (3..1_030).for_each(|old| replace("t3", old, old + 1));
    script.must(Command::DropTable { name: "t1".to_owned(), by: Principal::default() });
}
