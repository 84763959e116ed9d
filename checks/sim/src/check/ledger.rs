//! The ledger: all that masters ever sent of their heads, when it became durable, and where
//! recoveries ended those logs. It tells exactly which writes a power failure has lost.

use std::collections::BTreeMap;

use ramkeep_wire::coordinator::{AcceptedLoss, Loss, Tablet, TabletState};
use ramkeep_wire::entry::Entry;
use ramkeep_wire::envelope::{self, Kind};
use ramkeep_wire::replicate::Replicate;
use ramkeep_wire::{KeyHasher, LogPosition, Micros, SegmentId, SegmentKind, ServerId, segment};

use super::group::GroupWatch;
use super::zones::KeyState;
use crate::history::{History, TableKey};
use crate::inspect;

/// A moment of a run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment {
    pub(super) time: Micros,
    pub(super) stamp: u64,
}

/// An object or tombstone in a head.
#[derive(Clone, Debug)]
pub(super) struct LoggedChange<'a> {
    pub(super) master: ServerId,
    pub(super) at: LogPosition,
    pub(super) state: KeyState,
    pub(super) value: &'a [u8],
    /// When a backup first had it.
    pub(super) arrived: Micros,
    /// From then on clients could be told of it.
    pub(super) durable: Option<Moment>,
}

/// A recovery or a move has given a tablet to another master.
#[derive(Clone, Debug)]
pub(super) struct Handover {
    pub(super) from: ServerId,
    /// Where the recovery ended that master's log, or where the log stood at the move's commit.
    pub(super) end: LogPosition,
    pub(super) is_move: bool,
    /// Whether the new owner has adopted segments, and so has replayed only the rest.
    pub(super) is_adoption: bool,
    /// What was accepted as lost of it.
    pub(super) loss: Option<Loss>,
    /// The tablet, with its new owner.
    pub(super) tablet: Tablet,
    /// In the new owner's log, the replay lies before this position, and new writes behind it.
    pub(super) replayed: LogPosition,
    pub(super) stamp: u64,
}

#[derive(Debug, Default)]
struct SentHead {
    bytes: Vec<u8>,
    /// Growing lengths, and when each first reached a backup.
    arrivals: Vec<(usize, Micros)>,
}

/// The observations of one run.
#[derive(Debug, Default)]
pub struct Ledger {
    heads: BTreeMap<(ServerId, SegmentId), SentHead>,
    /// The growing durable positions of each master.
    durable: BTreeMap<ServerId, Vec<(LogPosition, Moment)>>,
    appended: BTreeMap<ServerId, LogPosition>,
    pub(super) handovers: Vec<Handover>,
    pub(super) hasher: KeyHasher,
    /// The last decided slot that was looked at, with its tablets and planned ends.
    slot: u64,
    tablets: Vec<Tablet>,
    ends: BTreeMap<ServerId, LogPosition>,
    /// The longest end that was ever planned for each log.
    longest_ends: BTreeMap<ServerId, LogPosition>,
}

impl Ledger {
    /// An envelope reaches a process.
    pub(crate) fn record_delivery(&mut self, now: Micros, bytes: &[u8]) {
        if let Ok(Some((envelope, _))) = envelope::parse(bytes)
            && envelope.header.kind == Kind::Replicate
            && let Some(master) = envelope.header.from.as_server()
            && let Ok(message) = Replicate::read(envelope.payload)
        {
            self.record_bytes(now, master, &message);
        }
    }

    /// A backup gets bytes of a log: from the network, or from its own master when that stops.
    pub(crate) fn record_bytes(&mut self, now: Micros, master: ServerId, message: &Replicate<'_>) {
        if message.kind != SegmentKind::Head {
            return;
        }
        let head = self.heads.entry((master, message.segment)).or_default();
        let known = head.bytes.len().checked_sub(message.offset as usize);
        let new = known.and_then(|known| message.bytes.get(known..));
        if let Some(new) = new.filter(|new| !new.is_empty()) {
            head.bytes.extend_from_slice(new);
            head.arrivals.push((head.bytes.len(), now));
        }
    }

    pub(crate) fn record_durable(
        &mut self,
        master: ServerId,
        position: LogPosition,
        time: Micros,
        history: &mut History,
    ) {
        if position > self.durable_end(master) {
            let stamp = history.tick();
            let known = self.durable.entry(master).or_default();
            known.push((position, Moment { time, stamp }));
        }
    }

    pub(crate) fn record_appended(&mut self, master: ServerId, position: LogPosition) {
        self.appended.insert(master, position);
    }

    /// Whether a master's log up to `end` has become durable, and so is all in the ledger.
    pub(super) fn has_all(&self, master: ServerId, end: LogPosition) -> bool {
        self.durable_end(master) >= end
    }

    fn durable_end(&self, master: ServerId) -> LogPosition {
        let last = self.durable.get(&master).and_then(|known| known.last());
        last.map_or(LogPosition::ZERO, |(position, _)| *position)
    }

    /// Records the tablets that have a new owner since the last call.
    pub(crate) fn record_decisions(&mut self, group: &GroupWatch, history: &mut History) {
        if std::mem::replace(&mut self.slot, group.slot()) == group.slot() {
            return;
        }
        let Some(state) = group.state() else { return };
        self.hasher = inspect::hasher(&state);
        let records = state.tables().iter().filter(|record| record.dropping.is_none());
        let tablets = records.flat_map(|record| &record.table.tablets).copied();
        let before = std::mem::replace(&mut self.tablets, tablets.collect());
        for tablet in &self.tablets {
            let holds = |old: &&Tablet| {
                old.table == tablet.table && (old.first..=old.last).contains(&tablet.first)
            };
            if let Some(old) = before.iter().find(holds).filter(|old| old.owner != tablet.owner) {
                let from = old.owner;
                let is_move = old.state == TabletState::Normal;
                let ends = if is_move { &self.appended } else { &self.ends };
                self.handovers.push(Handover {
                    from,
                    end: ends.get(&from).copied().unwrap_or(LogPosition::ZERO),
                    is_move,
                    is_adoption: !is_move && state.adopted_master(tablet.owner) == Some(from),
                    loss: state.losses().of(from).cloned(),
                    tablet: *tablet,
                    replayed: self.durable_end(tablet.owner),
                    stamp: history.tick(),
                });
            }
        }
        for (master, record) in state.recoveries().iter() {
            let end = LogPosition::new(record.end.segment, record.end.length);
            self.ends.insert(master, end);
            let longest = self.longest_ends.entry(master).or_default();
            *longest = end.max(*longest);
        }
    }

    /// Whether a loss ends a log before an end that was planned.
    pub(crate) fn shortens_decided_end(&self, accepted: &AcceptedLoss) -> bool {
        let decided = self.longest_ends.get(&accepted.master);
        accepted.loss.tail.zip(decided).is_some_and(|(left, decided)| left < *decided)
    }

    /// The changes of each key, by master and then in the order of its log.
    pub(super) fn changes(&self) -> BTreeMap<TableKey, Vec<LoggedChange<'_>>> {
        let mut changes: BTreeMap<TableKey, Vec<_>> = BTreeMap::new();
        for ((master, id), head) in &self.heads {
            let durable = self.durable.get(master).map_or(&[][..], Vec::as_slice);
            for (offset, entry) in segment::entries(&head.bytes).flatten() {
                let (table, key, state, value) = match entry {
                    Entry::Object(o) => (o.table, o.key, KeyState::present(o.version), o.value),
                    Entry::Tombstone(t) => (t.table, t.key, KeyState::removed(t.version), &[][..]),
                    Entry::Completion(_)
                    | Entry::SafeVersion(_)
                    | Entry::SegmentHeader(_)
                    | Entry::Digest(_)
                    | Entry::Active(_) => continue,
                };
                let at = LogPosition::new(*id, offset as u32);
                let arrival = head.arrivals.partition_point(|(end, _)| *end <= offset);
                let moment = durable.get(durable.partition_point(|(end, _)| *end <= at));
                let of_key = changes.entry((table, key.to_vec())).or_default();
                of_key.push(LoggedChange {
                    master: *master,
                    at,
                    state,
                    value,
                    arrived: head.arrivals[arrival].1,
                    durable: moment.map(|(_, moment)| *moment),
                });
            }
        }
        changes
    }
}
