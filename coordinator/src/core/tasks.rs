//! Tasks: the orders that servers have not confirmed yet. They are derived from the replicated
//! state, so a new leader continues the old leader's work. Only the retry schedule is local.
//!
//! An order, its reply and the command that records the reply can each be lost:
//!
//! ```text
//! pending in the state ──> ordered ──reply──> confirmed ──command decided──> gone
//!          ^──── no reply ────┘                   │
//!          └───────────── command lost ───────────┘
//! ```
//!
//! If 100 new tables each give server 2 a tablet, it gets one order for all that are pending. If it
//! confirms 98, one command records those, and the next order has the other two.
//!
//! # Invariants
//! 1. One order carries all tablets that a server must take, or all tables that it must drop, up to
//!    [`MAX_TABLETS_PER_ORDER`].
//! 2. No task is lost. If the queue to a server is full, the task waits for free space, not for a
//!    timer. A confirmed task stays until its confirmation is decided.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ramkeep_wire::coordinator::TabletState;
use ramkeep_wire::limits::MAX_TABLETS_PER_ORDER;
use ramkeep_wire::order::{OrderCommand, RecoveredTablet, TabletGrant};
use ramkeep_wire::{AttemptId, KeyHash, ListVersion, LogPosition, Micros, ServerId, TableId};

use super::detector::FailureDetector;
use super::recovery::{self, Recoveries};
use super::tablet_batch::TabletBatch;
use crate::limits::{
    FAST_REPLAY_POLLS, MIN_UPDATE_INTERVAL, ORDER_BACKOFF, ORDERS_BEFORE_DISCARD,
    REPLAY_POLL_INTERVAL,
};
use crate::state::{State, grant, takeover_of};

/// Work that a server must do and confirm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OrderTask {
    /// Serve tablets that are new.
    Take,
    /// Serve tablets that it has replayed.
    TakeRecovered,
    /// Settle the transactions in tablets whose tables are to be dropped.
    Close,
    /// Reserve the spare versions of restored tablets.
    Reserve,
    /// Stop serving some tables.
    Drop,
    /// Learn the server list.
    Update,
    /// Replay a partition of a crashed master's log, as this attempt.
    Recover(AttemptId),
    /// Copy the data adopted from this crashed master.
    Absorb(ServerId),
}

impl OrderTask {
    /// The task that an order is for; none for orders with a schedule of their own.
    pub(super) fn of(command: &OrderCommand) -> Option<Self> {
        match command {
            OrderCommand::Probe
            | OrderCommand::Move(_)
            | OrderCommand::Offer { .. }
            | OrderCommand::OfferHot { .. }
            | OrderCommand::Unused1
            | OrderCommand::LimitGrowth(_)
            | OrderCommand::ReportLoad
            | OrderCommand::CountCopies
            | OrderCommand::Merge(_)
            | OrderCommand::Unused3
            | OrderCommand::Unused4
            | OrderCommand::WeighMemory(_)
            | OrderCommand::OfferExcept { .. }
            | OrderCommand::OfferAdopted
            | OrderCommand::Mirror(_)
            | OrderCommand::Checkup(_)
            | OrderCommand::Unused2 => None,
            OrderCommand::TakeTablets(_) => Some(Self::Take),
            OrderCommand::TakeRecovered(_) => Some(Self::TakeRecovered),
            OrderCommand::CloseTablets { .. } => Some(Self::Close),
            OrderCommand::ReserveVersions { .. } => Some(Self::Reserve),
            OrderCommand::DropTables(_) | OrderCommand::DiscardTables(_) => Some(Self::Drop),
            OrderCommand::UpdateServers(_) | OrderCommand::ChangeServers(_) => Some(Self::Update),
            OrderCommand::Recover(recovery)
            | OrderCommand::RecoverEstimated(recovery, _)
            | OrderCommand::TakeOver(recovery, _)
            | OrderCommand::RecoverWith(recovery, ..) => Some(Self::Recover(recovery.id())),
            OrderCommand::Absorb(master) => Some(Self::Absorb(*master)),
        }
    }
}

/// The attempt whose replay an order asks for, if any.
pub(crate) fn replay_of(command: &OrderCommand) -> Option<AttemptId> {
    match OrderTask::of(command)? {
        OrderTask::Recover(id) => Some(id),
        _ => None,
    }
}

/// When an order is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OrderTiming {
    At(Micros),
    /// As soon as the queue to the server has free space.
    WhenQueueReady,
}

#[derive(Clone, Copy, Debug)]
struct RetrySchedule {
    when: OrderTiming,
    attempts: u32,
    /// When the last order was sent, unless it was answered.
    sent: Option<Micros>,
    /// The server list that an update is about.
    list: ListVersion,
}

impl RetrySchedule {
    fn new(first: Micros, list: ListVersion) -> Self {
        Self { when: OrderTiming::At(first), attempts: 0, sent: None, list }
    }

    /// Moves the next order forward, but keeps `spacing` after an unanswered order.
    fn expedite(&mut self, now: Micros, spacing: Duration) {
        let spaced = self.sent.map_or(now, |sent| (sent + spacing).max(now));
        if let OrderTiming::At(at) = &mut self.when {
            *at = spaced.min(*at);
        }
        self.attempts = 0;
    }
}

/// All tasks with their retry schedules.
#[derive(Debug, Default)]
pub(super) struct OrderTasks {
    schedules: BTreeMap<(ServerId, OrderTask), RetrySchedule>,
    batches: BTreeMap<(ServerId, OrderTask), TabletBatch>,
    /// Dropped tables that a server took again because of a delayed order.
    late: BTreeSet<(ServerId, TableId)>,
}

impl OrderTasks {
    /// Updates the tasks from the state: adds new ones and removes finished ones.
    pub(super) fn follow(&mut self, now: Micros, state: &State, detector: &FailureDetector) {
        let mut old = std::mem::take(&mut self.schedules);
        let list = state.list_version();
        let added = self.sync_batches(state);
        let batches = self.batches.iter().filter(|(_, batch)| !batch.is_done());
        let batches = batches.map(|(key, _)| *key);
        for (server, task) in batches.chain(others(state, detector)) {
            let first = match task {
                // A new server got the list when it enlisted. Its first heartbeat will confirm that.
                OrderTask::Update if detector.heartbeat(server).is_none() => {
                    now + state.heartbeat_interval()
                }
                _ => now,
            };
            let schedule = old.remove(&(server, task));
            let mut schedule = schedule.unwrap_or(RetrySchedule::new(first, list));
            if added.contains(&(server, task)) {
                schedule.expedite(now, ORDER_BACKOFF.min);
            }
            if schedule.list != list && task == OrderTask::Update {
                schedule.expedite(now, MIN_UPDATE_INTERVAL);
                schedule.list = list;
            }
            self.schedules.insert((server, task), schedule);
        }
    }

    /// Updates the batches from the state. Returns those that got new pieces.
    fn sync_batches(&mut self, state: &State) -> BTreeSet<(ServerId, OrderTask)> {
        let mut pending = pending(state);
        self.late.retain(|(server, _)| state.live_server(*server).is_ok());
        for (server, table) in &self.late {
            let pieces = pending.entry((*server, OrderTask::Drop)).or_default();
            pieces.insert(whole(*table));
        }
        self.batches.retain(|key, _| pending.contains_key(key));
        let mut added = BTreeSet::new();
        for (key, pieces) in pending {
            if self.batches.entry(key).or_default().follow(pieces) {
                added.insert(key);
            }
        }
        added
    }

    /// Removes a task that is done, or whose server is gone.
    pub(super) fn done(&mut self, server: ServerId, task: OrderTask) {
        self.schedules.remove(&(server, task));
    }

    /// Records that a server confirmed `pieces`, and schedules its remaining pieces. Returns the
    /// pieces that need a command.
    pub(super) fn confirmed(
        &mut self,
        now: Micros,
        server: ServerId,
        task: OrderTask,
        pieces: &BTreeSet<TabletGrant>,
    ) -> BTreeSet<TabletGrant> {
        let key = (server, task);
        let Some(batch) = self.batches.get_mut(&key) else {
            return BTreeSet::new();
        };
        let mut fresh = batch.confirm(pieces);
        if batch.is_done() {
            self.schedules.remove(&key);
        } else if let Some(schedule) = self.schedules.get_mut(&key) {
            schedule.sent = None;
            // Only progress skips the backoff. A server that refuses all is not asked in a tight loop.
            if !fresh.is_empty() {
                schedule.expedite(now, ORDER_BACKOFF.min);
            }
        }
        if task == OrderTask::Drop {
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
        task: OrderTask,
        pieces: &BTreeSet<TabletGrant>,
    ) {
        let key = (server, task);
        let Some(batch) = self.batches.get_mut(&key) else {
            return;
        };
        batch.unconfirm(pieces);
        if !batch.is_done() {
            let schedule = RetrySchedule::new(now + ORDER_BACKOFF.min, ListVersion(0));
            self.schedules.entry(key).or_insert(schedule);
        }
    }

    /// Makes a server drop a table that it took after the table was gone.
    pub(super) fn undo(&mut self, server: ServerId, table: TableId) {
        self.late.insert((server, table));
    }

    /// Delays a task until at least `until`.
    pub(super) fn postpone(&mut self, server: ServerId, task: OrderTask, until: Micros) {
        if let Some(RetrySchedule { when: OrderTiming::At(at), .. }) =
            self.schedules.get_mut(&(server, task))
        {
            *at = until.max(*at);
        }
    }

    /// Records that the last order found the queue full.
    pub(super) fn queue_full(&mut self, server: ServerId, task: OrderTask) {
        if let Some(schedule) = self.schedules.get_mut(&(server, task)) {
            schedule.when = OrderTiming::WhenQueueReady;
            schedule.sent = None;
            // The order never left, so it does not lengthen the backoff.
            schedule.attempts = schedule.attempts.saturating_sub(1);
        }
    }

    /// Resumes the tasks that wait for the queue to this server. Returns whether there were any.
    pub(super) fn queue_ready(&mut self, now: Micros, server: ServerId) -> bool {
        // `Take` is the first variant, so this range begins at the server's first task.
        let own = self.schedules.range_mut((server, OrderTask::Take)..);
        let own = own.take_while(|((of, _), _)| *of == server);
        let waiting = own.filter(|(_, schedule)| schedule.when == OrderTiming::WhenQueueReady);
        waiting.map(|(_, schedule)| schedule.when = OrderTiming::At(now)).count() > 0
    }

    /// Returns the tasks that are due, and schedules their next retries.
    pub(super) fn take_due(&mut self, now: Micros) -> Vec<(ServerId, OrderTask)> {
        let is_due = |when| matches!(when, OrderTiming::At(at) if at <= now);
        let due = self.schedules.iter_mut().filter(|(_, schedule)| is_due(schedule.when));
        due.map(|(key, schedule)| {
            // The leader learns of a replay's end by polling, so a backoff would lengthen the
            // outage.
            let wait = match key.1 {
                OrderTask::Recover(_) if schedule.attempts < FAST_REPLAY_POLLS => {
                    REPLAY_POLL_INTERVAL / 4
                }
                OrderTask::Recover(_) | OrderTask::Absorb(_) => REPLAY_POLL_INTERVAL,
                _ => ORDER_BACKOFF.delay(schedule.attempts),
            };
            schedule.when = OrderTiming::At(now + wait);
            schedule.attempts += 1;
            schedule.sent = Some(now);
            *key
        })
        .collect()
    }

    /// When the next task is due.
    pub(super) fn due(&self) -> Option<Micros> {
        let due = self.schedules.values().filter_map(|schedule| match schedule.when {
            OrderTiming::At(at) => Some(at),
            OrderTiming::WhenQueueReady => None,
        });
        due.min()
    }

    /// Builds the order for a task. Returns `None` if the task is done.
    pub(super) fn order(
        &mut self,
        state: &State,
        recoveries: &Recoveries,
        server: ServerId,
        task: OrderTask,
    ) -> Option<OrderCommand> {
        match task {
            OrderTask::Recover(id) => return recoveries.order(state, server, id),
            OrderTask::Absorb(master) => return Some(OrderCommand::Absorb(master)),
            OrderTask::Update => return Some(OrderCommand::UpdateServers(state.server_list())),
            OrderTask::Take
            | OrderTask::TakeRecovered
            | OrderTask::Close
            | OrderTask::Reserve
            | OrderTask::Drop => {}
        }
        let batch = self.batches.get_mut(&(server, task))?;
        let limit = MAX_TABLETS_PER_ORDER;
        planted::hook!(ORDERS_ONE_BY_ONE => let limit = 1);
        let pieces = batch.next(limit);
        if pieces.is_empty() {
            return None;
        }
        let with_takeovers = || pieces.iter().filter_map(|piece| recovered(state, piece)).collect();
        Some(match task {
            OrderTask::Drop => {
                let orders = self.schedules.get(&(server, task)).map_or(0, |it| it.attempts);
                drop_order(state, &pieces, orders)
            }
            OrderTask::Close => {
                OrderCommand::CloseTablets { tablets: with_takeovers(), map: state.map_version() }
            }
            OrderTask::Reserve => {
                let due = state
                    .tables()
                    .tablets_without_spares()
                    .map(|(tablet, first)| (grant(tablet), first));
                let tablets = due.filter(|(range, _)| pieces.contains(range)).collect();
                OrderCommand::ReserveVersions { tablets, map: state.map_version() }
            }
            OrderTask::TakeRecovered => OrderCommand::TakeRecovered(with_takeovers()),
            _ => OrderCommand::TakeTablets(pieces),
        })
    }
}

/// The order that drops these tables, if it is the last of so many unconfirmed `orders`.
///
/// A forced drop first waits for locks like any other, which spares the transactions that can still end. It cannot
/// wait for long: a lock may need a tablet that is down, and that tablet may need the memory of the dropped table.
fn drop_order(state: &State, pieces: &[TabletGrant], orders: u32) -> OrderCommand {
    let tables = Vec::from_iter(pieces.iter().map(|piece| piece.table));
    let forced = Vec::from_iter(tables.iter().copied().filter(|it| state.is_drop_forced(*it)));
    if orders > ORDERS_BEFORE_DISCARD && !forced.is_empty() {
        OrderCommand::DiscardTables(forced)
    } else {
        OrderCommand::DropTables(tables)
    }
}

/// The range that covers all hashes of a table.
pub(super) fn whole(table: TableId) -> TabletGrant {
    TabletGrant { table, first: KeyHash(0), last: KeyHash(u64::MAX) }
}

/// The tablet with its takeover. That of a replayed tablet is its new owner's log position at the start of the replay.
fn recovered(state: &State, piece: &TabletGrant) -> Option<RecoveredTablet> {
    let tablets = &state.table(piece.table)?.table.tablets;
    Some(RecoveredTablet { range: *piece, takeover: takeover_of(tablets, piece)? })
}

/// The pieces that live servers must take, prepare or drop.
fn pending(state: &State) -> BTreeMap<(ServerId, OrderTask), BTreeSet<TabletGrant>> {
    let mut pending: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    let mut add_pending = |server: ServerId, task: OrderTask, piece: TabletGrant| {
        if state.live_server(server).is_ok() {
            pending.entry((server, task)).or_default().insert(piece);
        }
    };
    for record in state.tables().unsettled() {
        if let Some(waiting) = &record.dropping {
            let piece = whole(record.table.table);
            waiting.iter().for_each(|owner| add_pending(*owner, OrderTask::Drop, piece));
            continue;
        }
        let tablets = record.table.tablets.iter();
        for tablet in tablets.filter(|tablet| tablet.state == TabletState::Assigning) {
            // A new tablet has no takeover until its owner reports one. A replayed one has.
            let task = match tablet.takeover {
                LogPosition::ZERO => OrderTask::Take,
                _ => OrderTask::TakeRecovered,
            };
            add_pending(tablet.owner, task, grant(tablet));
        }
    }
    for tablet in state.tablets_to_close() {
        add_pending(tablet.owner, OrderTask::Close, grant(tablet));
    }
    for (tablet, _) in state.tables().tablets_without_spares() {
        add_pending(tablet.owner, OrderTask::Reserve, grant(tablet));
    }
    pending
}

/// The tasks without pieces: replays, adoptions and updates of the server list.
fn others(state: &State, detector: &FailureDetector) -> BTreeSet<(ServerId, OrderTask)> {
    let mut all = BTreeSet::new();
    for (server, id) in recovery::in_progress(state) {
        all.insert((server, OrderTask::Recover(id)));
    }
    for (by, adoption) in state.adoptions().filter(|(by, _)| state.live_server(*by).is_ok()) {
        all.insert((by, OrderTask::Absorb(adoption.master)));
    }
    for (server, _) in state.servers().live() {
        if detector.known_to(server) < Some(state.list_version()) {
            all.insert((server, OrderTask::Update));
        }
    }
    all
}
