//! The entries that a peer has accepted, and the snapshot that replaces the old ones.
//!
//! ```text
//!          trimmed = 80      snapshot = 100     decided = 120
//! slots  1 ........ 80 | 81 ........... 100 | 101 ....... 120 | 121  _  123
//!        snapshot only | snapshot and log   | log only        | accepted, may have gaps
//! ```
//! A peer that asks for slot 90 gets entries. One that asks for slot 70 gets the whole snapshot.
//! That is why some entries below the snapshot are kept.
//!
//! # Invariants
//! 1. `decided` grows by one slot, or to the slot of a snapshot that is on the disk.
//! 2. A slot known as decided is not accepted again, so its record keeps the decided entry.
//! 3. Only entries that a durable snapshot covers are trimmed.

use std::collections::BTreeMap;

use super::context::PeerContext;
use super::interface::Action;
use super::journal::DeferredStep;
use crate::message::{Body, Reported};
use crate::record::{Record, Snapshot};
use crate::types::{Ballot, Entry, PeerId, Slot};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct SlotLog {
    /// Each entry, with the ballot under which it was accepted.
    entries: BTreeMap<Slot, (Ballot, Entry)>,
    trimmed: Slot,
    decided: Slot,
    /// The slot of the last snapshot that this process began to save.
    saving: Slot,
    /// The last snapshot on the disk, and the CRC of its state.
    saved: Option<(Snapshot, u32)>,
}

impl SlotLog {
    pub(super) fn restore(
        snapshot: Option<Snapshot>,
        entries: BTreeMap<Slot, (Ballot, Entry)>,
        kept_bytes: usize,
    ) -> Self {
        let mut log = Self { entries, ..Self::default() };
        if let Some(snapshot) = snapshot {
            log.decided = snapshot.slot;
            log.keep(snapshot);
        }
        log.trim_before(log.kept_from(log.decided, kept_bytes));
        log
    }

    pub(super) fn decided(&self) -> Slot {
        self.decided
    }

    /// The last decided slot to report to a leader. A group change is reported only once it is
    /// durable, because the report lets an operator stop the replaced member.
    pub(super) fn reportable_decided(&self, cx: &PeerContext) -> Slot {
        match cx.groups.applied().last_key_value() {
            Some((slot, _)) if !cx.journal.is_reconfiguration_durable() => {
                self.decided.min(Slot(slot.0.saturating_sub(1)))
            }
            _ => self.decided,
        }
    }

    pub(super) fn get(&self, slot: Slot) -> Option<&(Ballot, Entry)> {
        self.entries.get(&slot)
    }

    /// Accepts entries from slot `first` on, as far as the window allows. Returns the last slot.
    pub(super) fn accept(
        &mut self,
        cx: &mut PeerContext,
        ballot: Ballot,
        first: Slot,
        entries: Vec<Entry>,
    ) -> Option<Slot> {
        let mut slot = first;
        for entry in entries {
            if slot.0 > self.decided.0 + cx.sizes.ahead {
                break;
            }
            // A ballot proposes one entry for a slot, so the same ballot means a repeated message.
            if slot > self.decided && self.get(slot).is_none_or(|(known, _)| *known != ballot) {
                self.store(cx, slot, ballot, entry);
            }
            slot = slot.next();
        }
        (slot > first).then(|| Slot(slot.0 - 1))
    }

    /// Puts an entry into the log and the journal.
    pub(super) fn store(&mut self, cx: &mut PeerContext, slot: Slot, ballot: Ballot, entry: Entry) {
        debug_assert!(slot > self.decided, "a decided slot is not accepted again");
        cx.journal.record(Record::Accepted { slot, ballot, entry: entry.clone() });
        self.entries.insert(slot, (ballot, entry));
    }

    pub(super) fn decide(&mut self, slot: Slot) -> &Entry {
        debug_assert_eq!(slot, self.decided.next(), "slots are decided one by one");
        self.decided = self.decided.max(slot);
        &self.get(slot).expect("only what is in the log is decided").1
    }

    pub(super) fn flush(&self, cx: &mut PeerContext) {
        if let Some(persist) = cx.journal.flush(self.decided) {
            cx.stats.persists += 1;
            cx.actions.push_back(persist);
        }
    }

    /// One page of accepted entries, starting at `from`, and the first slot of the next page.
    pub(super) fn report(&self, from: Slot, page_bytes: usize) -> (Vec<Reported>, Option<Slot>) {
        let mut page = Vec::new();
        let mut bytes = 0;
        for (slot, (ballot, entry)) in self.entries.range(from..) {
            bytes += entry.size();
            if bytes > page_bytes && !page.is_empty() {
                return (page, Some(*slot));
            }
            page.push(Reported { slot: *slot, ballot: *ballot, entry: entry.clone() });
        }
        (page, None)
    }

    /// The `Promise` with the page of the report that begins at `from`.
    pub(super) fn promise_page(&self, ballot: Ballot, from: Slot, page_bytes: usize) -> Body {
        let (accepted, next) = self.report(from, page_bytes);
        Body::Promise { ballot, from, accepted, next, trimmed: self.trimmed }
    }

    /// Answers `Learn` with decided entries, or with a part of the snapshot.
    pub(super) fn send_page(
        &self,
        cx: &mut PeerContext,
        to: PeerId,
        first: Slot,
        progress: Option<(Slot, u64)>,
    ) {
        let decided = self.decided;
        if first > self.trimmed {
            let (page, _) = self.report(first, cx.sizes.page_bytes);
            let page = page.into_iter().take_while(|report| report.slot <= decided);
            let entries = page.map(|report| (report.ballot, report.entry)).collect();
            return cx.send(to, Body::Page { first, entries, decided });
        }
        let Some((Snapshot { slot, group, state }, crc)) = self.saved.clone() else { return };
        let total = state.len() as u64;
        let offset = match progress {
            Some((of, bytes)) if of == slot && bytes <= total => bytes,
            // The transfer begins, or a newer snapshot has replaced the one that it began with.
            _ => 0,
        };
        let start = offset as usize;
        let bytes = state.slice(start..state.len().min(start.saturating_add(cx.sizes.page_bytes)));
        cx.send(to, Body::SnapshotPage { slot, group, total, crc, offset, bytes, decided });
    }

    /// The slot of the newest snapshot that is saved, or being saved.
    pub(super) fn snapshot_slot(&self) -> Slot {
        self.saved_slot().unwrap_or_default().max(self.saving)
    }

    fn saved_slot(&self) -> Option<Slot> {
        self.saved.as_ref().map(|(snapshot, _)| snapshot.slot)
    }

    /// Asks the caller to save a snapshot. With `install`, the state machine is then set to it.
    pub(super) fn save(
        &mut self,
        cx: &mut PeerContext,
        promised: Ballot,
        snapshot: Snapshot,
        install: bool,
    ) {
        // The pending records must get the next sequence number: deferred steps wait for it.
        self.flush(cx);
        self.saving = self.saving.max(snapshot.slot);
        let from = if install {
            // Entries accepted below the snapshot may never have been decided.
            snapshot.slot.next()
        } else {
            self.kept_from(snapshot.slot, cx.sizes.kept_bytes)
        };
        // A new journal replaces the old one, so it repeats all that the snapshot lacks.
        let mut records = vec![Record::Promised(promised)];
        for (slot, (ballot, entry)) in self.entries.range(from..) {
            records.push(Record::Accepted { slot: *slot, ballot: *ballot, entry: entry.clone() });
        }
        records.push(Record::Decided(self.decided.max(snapshot.slot)));
        let seq = cx.journal.begin_write();
        cx.actions.push_back(Action::SaveSnapshot { seq, snapshot: snapshot.clone(), records });
        cx.journal.defer(DeferredStep::Snapshot(snapshot, install));
    }

    /// Skips to the slot of another peer's snapshot.
    pub(super) fn skip_to(&mut self, slot: Slot) {
        debug_assert!(slot > self.decided, "a snapshot undoes no decision");
        self.decided = slot;
        self.trim_before(slot.next());
    }

    /// Drops the entries that a durable snapshot covers, except the last `kept_bytes`.
    pub(super) fn trim(&mut self, snapshot: Snapshot, kept_bytes: usize) {
        self.trim_before(self.kept_from(snapshot.slot, kept_bytes));
        planted::hook!(TRIM_PAST_SNAPSHOT => self.trim_before(self.decided.next()));
        if self.saved_slot() < Some(snapshot.slot) {
            self.keep(snapshot);
        }
    }

    fn keep(&mut self, snapshot: Snapshot) {
        let crc = crc_fast::crc32_iscsi(&snapshot.state);
        self.saved = Some((snapshot, crc));
    }

    fn trim_before(&mut self, kept: Slot) {
        debug_assert!(kept <= self.decided.next(), "only decided slots are trimmed");
        self.entries = self.entries.split_off(&kept);
        self.trimmed = self.trimmed.max(Slot(kept.0 - 1));
    }

    /// The first slot to keep in the log when a snapshot covers all slots up to `saved`.
    fn kept_from(&self, saved: Slot, kept_bytes: usize) -> Slot {
        let mut from = saved.next();
        let mut bytes = 0;
        for (slot, (_, entry)) in self.entries.range(..=saved).rev() {
            bytes += entry.size();
            // A page names only its first slot, so the kept entries must have no gap.
            if bytes > kept_bytes || slot.next() != from {
                break;
            }
            from = *slot;
        }
        from
    }

    pub(super) fn check_invariants(&self) {
        let saved = self.saved_slot().unwrap_or_default();
        assert!(self.trimmed <= saved, "a durable snapshot covers the trimmed slots");
        assert!(saved <= self.decided, "a durable snapshot covers only decided slots");
        let slots = self.entries.range(..=self.decided).map(|(slot, _)| slot.0);
        assert!(slots.eq(self.trimmed.0 + 1..=self.decided.0), "the decided slots have no gap");
    }
}
