//! Duties: the orders that servers have not confirmed yet. They are derived from the replicated
//! state, so a new leader continues the old leader's work. Only the retry schedule is local.
//!
//! # Invariants
//! 1. One order carries all tablets that a server must take, or all tables that it must drop, up to
//!    [`MAX_TABLETS_PER_ORDER`].
//! 2. No duty is lost. If the queue to a server is full, the duty waits for room, not for a timer.
//!    A confirmed duty stays until its confirmation is decided.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ramkeep_wire::coordinator::TabletState;
use ramkeep_wire::limits::MAX_TABLETS_PER_ORDER;
use ramkeep_wire::order::{OrderCommand, RecoveredTablet, TabletGrant};
use ramkeep_wire::{KeyHash, ListVersion, LogPosition, Micros, ServerId, TableId, TryId};

use super::recovery::{self, Recoveries};
use super::tablet_batch::TabletBatch;
use crate::limits::{RECOVER_POLL, RECOVER_SOON, RETRY_FIRST, RETRY_MOST, UPDATE_SPACING};
use crate::mutants;
use crate::state::{State, grant, takeover_of};

/// Something a server must do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Duty {
    /// Serve tablets that are new.
    Take,
    /// Serve tablets that it has replayed.
    TakeRecovered,
    /// Stop serving some tables.
    Drop,
    /// Learn the server list.
    Update,
    /// Replay a partition of a crashed master's log, as this try.
    Recover(TryId),
    /// Copy what it has adopted of this crashed master.
    Absorb(ServerId),
}

impl Duty {
    /// The duty that an order is for; none for orders with a schedule of their own.
    pub(super) fn of(command: &OrderCommand) -> Option<Self> {
        match command {
            OrderCommand::Probe
            | OrderCommand::Move(_)
            | OrderCommand::Offer { .. }
            | OrderCommand::OfferHot { .. }
            | OrderCommand::Count
            | OrderCommand::CountCopies
            | OrderCommand::Merge(_)
            | OrderCommand::Recall(_) => None,
            OrderCommand::TakeTablets(_) => Some(Self::Take),
            OrderCommand::TakeRecovered(_) => Some(Self::TakeRecovered),
            OrderCommand::DropTables(_) => Some(Self::Drop),
            OrderCommand::UpdateServers(_) | OrderCommand::ChangeServers(_) => Some(Self::Update),
            OrderCommand::Recover(recovery)
            | OrderCommand::RecoverEstimated(recovery, _)
            | OrderCommand::TakeOver(recovery, _)
            | OrderCommand::RecoverWith(recovery, ..) => Some(Self::Recover(recovery.id())),
            OrderCommand::Absorb(master) => Some(Self::Absorb(*master)),
        }
    }
}

/// When an order is given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OrderTiming {
    At(Micros),
    /// As soon as there is room for it on its way to the server.
    Room,
}

#[derive(Clone, Copy, Debug)]
struct RetrySchedule {
    when: OrderTiming,
    tries: u32,
    /// When the last order was given, unless it was answered.
    sent: Option<Micros>,
    /// The server list that an update is about.
    list: ListVersion,
}

impl RetrySchedule {
    fn new(first: Micros, list: ListVersion) -> Self {
        Self { when: OrderTiming::At(first), tries: 0, sent: None, list }
    }

    /// Moves the next order forward, but keeps `spacing` after an unanswered order.
    fn hasten(&mut self, now: Micros, spacing: Duration) {
        let spaced = self.sent.map_or(now, |sent| (sent + spacing).max(now));
        if let OrderTiming::At(at) = &mut self.when {
            *at = spaced.min(*at);
        }
        self.tries = 0;
    }
}

/// All duties with their retry schedules.
#[derive(Debug, Default)]
pub(super) struct Duties {
    paces: BTreeMap<(ServerId, Duty), RetrySchedule>,
    batches: BTreeMap<(ServerId, Duty), TabletBatch>,
    /// Dropped tables that a server took again because of a delayed order.
    late: BTreeSet<(ServerId, TableId)>,
}

impl Duties {
    /// Updates the duties from the state: adds new ones and removes finished ones. `confirmed`
    /// gives a server's newest known list, and the time of its first update.
    pub(super) fn follow(
        &mut self,
        now: Micros,
        state: &State,
        confirmed: impl Fn(ServerId) -> (ListVersion, Micros),
    ) {
        let mut old = std::mem::take(&mut self.paces);
        let list = state.list_version();
        let news = self.follow_batches(state);
        let batches = self.batches.iter().filter(|(_, batch)| !batch.is_done());
        let batches = batches.map(|(key, _)| *key);
        for (server, duty) in batches.chain(others(state, &confirmed)) {
            let first = match duty {
                Duty::Update => confirmed(server).1,
                _ => now,
            };
            let pace = old.remove(&(server, duty));
            let mut pace = pace.unwrap_or(RetrySchedule::new(first, list));
            if news.contains(&(server, duty)) {
                pace.hasten(now, RETRY_FIRST);
            }
            if pace.list != list && duty == Duty::Update {
                pace.hasten(now, UPDATE_SPACING);
                pace.list = list;
            }
            self.paces.insert((server, duty), pace);
        }
    }

    /// Updates the batches from the state. Returns those that got new pieces.
    fn follow_batches(&mut self, state: &State) -> BTreeSet<(ServerId, Duty)> {
        let mut owed = owed(state);
        self.late.retain(|(server, _)| state.living(*server).is_ok());
        for (server, table) in &self.late {
            let pieces = owed.entry((*server, Duty::Drop)).or_default();
            pieces.insert(whole(*table));
        }
        self.batches.retain(|key, _| owed.contains_key(key));
        let mut news = BTreeSet::new();
        for (key, pieces) in owed {
            if self.batches.entry(key).or_default().follow(pieces) {
                news.insert(key);
            }
        }
        news
    }

    /// A duty is done, or its server is gone.
    pub(super) fn done(&mut self, server: ServerId, duty: Duty) {
        self.paces.remove(&(server, duty));
    }

    /// Records that a server confirmed `pieces`, and schedules its remaining pieces. Returns the
    /// pieces that need a command.
    pub(super) fn confirmed(
        &mut self,
        now: Micros,
        server: ServerId,
        duty: Duty,
        pieces: &BTreeSet<TabletGrant>,
    ) -> BTreeSet<TabletGrant> {
        let key = (server, duty);
        let Some(batch) = self.batches.get_mut(&key) else {
            return BTreeSet::new();
        };
        let mut fresh = batch.confirm(pieces);
        if batch.is_done() {
            self.paces.remove(&key);
        } else if let Some(pace) = self.paces.get_mut(&key) {
            pace.sent = None;
            if !fresh.is_empty() {
                pace.hasten(now, RETRY_FIRST);
            }
        }
        if duty == Duty::Drop {
            // Tables that are gone already need no command.
            fresh.retain(|piece| !self.late.remove(&(server, piece.table)));
        }
        fresh
    }

    /// The command for `pieces` was decided or lost. Pieces that are still pending are ordered
    /// again.
    pub(super) fn undecided(
        &mut self,
        now: Micros,
        server: ServerId,
        duty: Duty,
        pieces: &BTreeSet<TabletGrant>,
    ) {
        let key = (server, duty);
        let Some(batch) = self.batches.get_mut(&key) else {
            return;
        };
        batch.unconfirm(pieces);
        if !batch.is_done() {
            let pace = RetrySchedule::new(now + RETRY_FIRST, ListVersion(0));
            self.paces.entry(key).or_insert(pace);
        }
    }

    /// Makes a server drop a table that it took after the table was gone.
    pub(super) fn undo(&mut self, server: ServerId, table: TableId) {
        self.late.insert((server, table));
    }

    /// Delays a duty until at least `until`.
    pub(super) fn put_off(&mut self, server: ServerId, duty: Duty, until: Micros) {
        if let Some(RetrySchedule { when: OrderTiming::At(at), .. }) =
            self.paces.get_mut(&(server, duty))
        {
            *at = until.max(*at);
        }
    }

    /// There was no room for the order that was given last.
    pub(super) fn no_room(&mut self, server: ServerId, duty: Duty) {
        if let Some(pace) = self.paces.get_mut(&(server, duty)) {
            pace.when = OrderTiming::Room;
            pace.sent = None;
            pace.tries = pace.tries.saturating_sub(1);
        }
    }

    /// The queue to this server has room again. Returns whether a duty was waiting for that.
    pub(super) fn room(&mut self, now: Micros, server: ServerId) -> bool {
        let own = self.paces.range_mut((server, Duty::Take)..);
        let own = own.take_while(|((of, _), _)| *of == server);
        let waiting = own.filter(|(_, pace)| pace.when == OrderTiming::Room);
        waiting.map(|(_, pace)| pace.when = OrderTiming::At(now)).count() > 0
    }

    /// The duties that are due now; their next repetition is set.
    pub(super) fn take_due(&mut self, now: Micros) -> Vec<(ServerId, Duty)> {
        let is_due = |when| matches!(when, OrderTiming::At(at) if at <= now);
        let due = self.paces.iter_mut().filter(|(_, pace)| is_due(pace.when));
        due.map(|(key, pace)| {
            let wait = match key.1 {
                Duty::Recover(_) if pace.tries < RECOVER_SOON => RECOVER_POLL / 4,
                Duty::Recover(_) | Duty::Absorb(_) => RECOVER_POLL,
                _ => (RETRY_FIRST * (1 << pace.tries.min(8))).min(RETRY_MOST),
            };
            pace.when = OrderTiming::At(now + wait);
            pace.tries += 1;
            pace.sent = Some(now);
            *key
        })
        .collect()
    }

    /// When the next duty is due.
    pub(super) fn due(&self) -> Option<Micros> {
        let due = self.paces.values().filter_map(|pace| match pace.when {
            OrderTiming::At(at) => Some(at),
            OrderTiming::Room => None,
        });
        due.min()
    }

    /// Builds the order for a duty. Returns `None` if the duty is done.
    pub(super) fn order(
        &mut self,
        state: &State,
        recoveries: &Recoveries,
        server: ServerId,
        duty: Duty,
    ) -> Option<OrderCommand> {
        match duty {
            Duty::Recover(id) => return recoveries.order(state, server, id),
            Duty::Absorb(master) => return Some(OrderCommand::Absorb(master)),
            Duty::Update => return Some(OrderCommand::UpdateServers(state.server_list())),
            Duty::Take | Duty::TakeRecovered | Duty::Drop => {}
        }
        let batch = self.batches.get_mut(&(server, duty))?;
        let most = match mutants::ORDERS_ONE_BY_ONE.is_planted() {
            true => 1,
            false => MAX_TABLETS_PER_ORDER,
        };
        let pieces = batch.next(most);
        if pieces.is_empty() {
            return None;
        }
        let tables = || pieces.iter().map(|piece| piece.table).collect();
        Some(match duty {
            Duty::Drop => OrderCommand::DropTables(tables()),
            Duty::TakeRecovered => {
                let recovered = pieces.iter().filter_map(|piece| recovered(state, piece));
                OrderCommand::TakeRecovered(recovered.collect())
            }
            _ => OrderCommand::TakeTablets(pieces),
        })
    }
}

/// All of a table.
pub(super) fn whole(table: TableId) -> TabletGrant {
    TabletGrant { table, first: KeyHash(0), last: KeyHash(u64::MAX) }
}

/// The tablet with its new owner's log position at the start of the replay.
fn recovered(state: &State, piece: &TabletGrant) -> Option<RecoveredTablet> {
    let tablets = &state.table(piece.table)?.table.tablets;
    Some(RecoveredTablet { range: *piece, takeover: takeover_of(tablets, piece)? })
}

/// The pieces that living servers must take or drop.
fn owed(state: &State) -> BTreeMap<(ServerId, Duty), BTreeSet<TabletGrant>> {
    let mut owed: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    let mut owe = |server: ServerId, duty: Duty, piece: TabletGrant| {
        if state.living(server).is_ok() {
            owed.entry((server, duty)).or_default().insert(piece);
        }
    };
    for record in state.tables().unsettled() {
        if let Some(waiting) = &record.dropping {
            let piece = whole(record.table.table);
            waiting.iter().for_each(|owner| owe(*owner, Duty::Drop, piece));
            continue;
        }
        let tablets = record.table.tablets.iter();
        for tablet in tablets.filter(|tablet| tablet.state == TabletState::Assigning) {
            let duty = match tablet.takeover {
                LogPosition::ZERO => Duty::Take,
                _ => Duty::TakeRecovered,
            };
            owe(tablet.owner, duty, grant(tablet));
        }
    }
    owed
}

/// The duties without pieces: replays, adoptions and updates of the server list.
fn others(
    state: &State,
    confirmed: &impl Fn(ServerId) -> (ListVersion, Micros),
) -> BTreeSet<(ServerId, Duty)> {
    let mut all = BTreeSet::new();
    for (server, id) in recovery::under_way(state) {
        all.insert((server, Duty::Recover(id)));
    }
    for (by, adoption) in state.adoptions().filter(|(by, _)| state.living(*by).is_ok()) {
        all.insert((by, Duty::Absorb(adoption.master)));
    }
    for (server, found) in state.servers().iter() {
        if !found.is_crashed() && confirmed(server).0 < state.list_version() {
            all.insert((server, Duty::Update));
        }
    }
    all
}
