//! A *partial* recovery: replays what fits, when the masters lack the memory for all tablets of a log.
//!
//! The recovery runs in *rounds*. Each round is an ordinary plan for some of the tablets that are down. Say
//! that two masters of 256 MiB have 30 MiB free each, and that the crashed master had parts of three tables:
//!
//! ```text
//!  table      its part   round
//!  settings   3 KiB      1: the tables that fit come back whole, the smallest first
//!  users      8 MiB      1
//!  events     100 MiB    2: a *cut* replays 19 MiB of its key hashes. The rest waits for room.
//! ```
//!
//! If the leader does not know the size of a table, a *probe* comes before the larger tables: a master measures
//! a group of such tables, and replays the group if it fits (`sizes.rs`). Once the masters have room for all
//! that is left, `admission.rs` plans it like any other log.
//!
//! # Invariants
//! 1. A round begins only while no log is replayed, and after the masters have reported their room again.
//! 2. Each round brings tablets back, or corrects the size that made it fail. So the rounds end.
//! 3. A round frees no frames, because the log is still needed. So it leaves frames for the survivors' writes
//!    and cleaners. It is planned within the memory that sorted indexes leave free.
//! 4. A cut leaves memory for new keys. A part of one table is not worth stopping the inserts of all tables.

mod packing;
mod sizes;

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::coordinator::{Shortage, ShortageKind, Tablet};
use ramkeep_wire::limits::{FRAME_RESERVE_DIVISOR, MAX_TABLETS_PER_TABLE};
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{ServerId, plural};

use super::Recoveries;
use super::budget::{Allotment, PlanNeeds, PlanResources};
use super::partitions::Candidate;
use super::progress::RecoveryProgress;
use super::queries::RecoveryRound;
use super::text::size;
use super::view::RecoveryView;
use crate::command::Command;
use crate::limits::{MAX_PARTITIONS, MAX_PLANNED_TABLETS};
use crate::state::grant;
use packing::{DownTable, MasterRoom, Packing};
pub(super) use sizes::LostSizes;

/// The heartbeats after a decision of a recovery, until the masters' reports show its effect.
const REPORT_HEARTBEATS: u32 = 3;
/// A cut waits this long after the crash, and after the last decision of any recovery. Whole tables of other logs
/// then go first, and a server that only restarts takes its data back without filling the others.
const CUT_DELAY: Duration = Duration::from_secs(3);
/// A cut leaves `1 / CUT_RESERVE_DIVISOR` of each master's memory free.
const CUT_RESERVE_DIVISOR: u64 = 16;
/// A tablet is split only for a piece of `1 / MIN_PIECE_DIVISOR` of a master's memory. Each piece costs two
/// readings of the log, and a place in the tablet map.
const MIN_PIECE_DIVISOR: u64 = 64;
/// Rounds leave `1 / FREE_FRAMES_DIVISOR` of each backup's frames free, which is half of its reserve for
/// recoveries.
const FREE_FRAMES_DIVISOR: u32 = 2 * FRAME_RESERVE_DIVISOR as u32;
/// Hashes split a table only roughly evenly, so `1 / MARGIN_DIVISOR` is added to its size.
const MARGIN_DIVISOR: f64 = 16.0;

/// The leader's state of a partial recovery.
#[derive(Debug, Default)]
pub(super) struct PartialRecovery {
    /// Set if the last try to plan has found too little memory for the tablets that are down. Has the figures.
    pub(super) shortage: Option<String>,
    /// The sizes of the lost tablets, from the first round on.
    pub(super) sizes: Option<LostSizes>,
    /// The first range of the partition that must be given back, once its plan is decided.
    rest: Option<TabletGrant>,
}

impl RecoveryView<'_> {
    /// The time after a decision of a recovery, until the masters' reports show its effect.
    pub(super) fn report_delay(&self) -> Duration {
        self.state.heartbeat_interval() * REPORT_HEARTBEATS
    }

    /// The room of the `candidates` for a round, the largest first. Each keeps `reserve` of its memory free.
    fn rooms(&self, candidates: &[Candidate], reserve: impl Fn(u64) -> u64) -> Vec<MasterRoom> {
        let room = |candidate: &Candidate| {
            let by = candidate.server;
            let memory = self.state.servers().by_id(by).map_or(0, |server| server.memory);
            let beside_indexes = self.account(by).map_or(u64::MAX, |account| account.free);
            let free = candidate.free.min(beside_indexes).saturating_sub(reserve(memory));
            // A log that has filled its memory takes no more frames, because its cleaner frees as many.
            let growth = memory.saturating_sub(self.master_stats(by).map_or(0, |stats| stats.used));
            let copied = self.spare_placeable_bytes(by, candidates.len(), FREE_FRAMES_DIVISOR);
            let lacks_frames = copied < free.min(growth);
            let bytes = if lacks_frames { copied } else { free };
            MasterRoom { by, bytes, min_piece: memory / MIN_PIECE_DIVISOR, lacks_frames }
        };
        let mut rooms = Vec::from_iter(candidates.iter().map(room));
        rooms.sort_by_key(|room| std::cmp::Reverse(room.bytes));
        // The rest of a split tablet is a partition too.
        rooms.truncate(MAX_PARTITIONS - 1);
        rooms
    }

    /// The tables of the tablets that are `down`, the smallest first.
    fn down_tables(&self, down: &[Tablet], sizes: &LostSizes) -> Vec<DownTable> {
        let by_table = down.chunk_by(|tablet, next| tablet.table == next.table);
        let mut tables = Vec::from_iter(by_table.map(|own| {
            let Tablet { table, owner, .. } = own[0];
            let tablets = self.state.table(table).map_or(0, |record| record.table.tablets.len());
            // Only the reported size includes the table's sorted indexes.
            let reported = self.sizes.bytes_per_hash(table, owner).unwrap_or(0.0);
            let bytes_per_hash = sizes.bytes_per_hash(table).max(reported);
            DownTable {
                tablets: own.iter().map(grant).collect(),
                bytes_per_hash: bytes_per_hash + bytes_per_hash / MARGIN_DIVISOR,
                spare_tablets: MAX_TABLETS_PER_TABLE.saturating_sub(tablets),
                group: sizes.group(table),
            }
        }));
        tables.sort_by_cached_key(DownTable::bytes);
        tables
    }

    /// The next round for these `tables`, if anything of them fits.
    fn next_round(
        &self,
        tables: &[DownTable],
        candidates: &[Candidate],
        may_cut: bool,
    ) -> Option<Packing> {
        let spare_tablets = self.state.tables().spare_tablets();
        let empty = Packing::new(self.rooms(candidates, |_| 0), spare_tablets);
        let known = || tables.iter().filter(|table| table.group.is_none());
        if let Some(group) = tables.iter().filter_map(|table| table.group).min() {
            // A probe may take all room of a master, so the tables that are known to be tiny go before it.
            let tiny = known().take_while(|table| table.bytes() <= self.segment_layout().0);
            let probed = Vec::from_iter(tables.iter().filter(|table| table.group == Some(group)));
            if let Some(round) = empty.with_whole(tiny).or_else(|| empty.with_probe(&probed)) {
                return Some(round);
            }
        }
        empty.with_whole(known()).or_else(|| {
            let rooms = self.rooms(candidates, |memory| memory / CUT_RESERVE_DIVISOR);
            let empty = Packing::new(rooms, spare_tablets);
            known().filter(|_| may_cut).find_map(|table| empty.with_cut(table))
        })
    }
}

impl Recoveries {
    /// A shortage for each recovery that lacks memory. It lasts through the rounds.
    pub(in crate::core) fn memory_shortages(&self) -> impl Iterator<Item = Shortage> {
        self.active.iter().filter_map(|(master, progress)| {
            let why = progress.partial.shortage.as_ref()?;
            let text = format!("the recovery of server {master} waits, because {why}");
            Some(Shortage { kind: ShortageKind::Memory, server: *master, is_now: true, text })
        })
    }
}

impl RecoveryProgress {
    /// Whether the tablets that are down wait for the end of this log's replays. Only then do the masters
    /// report the room that is left for them.
    pub(super) fn awaits_replays(&self) -> bool {
        self.partial.shortage.is_some() && !self.replays.is_empty()
    }

    /// Whether a partial recovery has begun, and none of its rounds runs.
    pub(super) fn is_between_rounds(&self) -> bool {
        self.partial.sizes.is_some() && self.replays.is_empty()
    }

    /// Plans a round for the tablets that are `down`. Together they need `takes` bytes, which is more than
    /// the `candidates` have.
    pub(super) fn plan_what_fits(
        &mut self,
        master: ServerId,
        down: &[Tablet],
        takes: u64,
        candidates: &[Candidate],
        round: &mut RecoveryRound<'_>,
    ) {
        let view = round.view;
        let why = self.describe_shortage(down, takes, candidates, view);
        self.partial.shortage = Some(why.clone());
        if self.awaits_replays() {
            return;
        }
        let reported_at = round.budget.decided_at + view.report_delay();
        let cut_at = round.budget.decided_at.max(self.since) + CUT_DELAY;
        if round.budget.first.is_none() && view.now >= reported_at {
            // Until the first round, each try begins with the latest reports.
            let reported = |table| view.sizes.bytes_per_hash(table, master);
            let first = || LostSizes::new(&Vec::from_iter(down.iter().map(grant)), reported, takes);
            let sizes = self.partial.sizes.clone().unwrap_or_else(first);
            let tables = view.down_tables(down, &sizes);
            if let Some(packing) = view.next_round(&tables, candidates, view.now >= cut_at) {
                self.partial.sizes = Some(sizes);
                return self.propose_round(master, packing, round);
            }
        }
        self.mark_stuck(view.now, master, why);
        let waits = [reported_at, cut_at].into_iter().filter(|end| *end > view.now);
        self.next_step = waits.fold(self.next_step, Ord::min);
    }

    fn describe_shortage(
        &self,
        down: &[Tablet],
        takes: u64,
        candidates: &[Candidate],
        view: &RecoveryView<'_>,
    ) -> String {
        let has_group = |sizes: &LostSizes| down.iter().any(|it| sizes.group(it.table).is_some());
        let bound = if self.partial.sizes.as_ref().is_some_and(has_group) { "up to " } else { "" };
        format!(
            "its tablets take {bound}{} of memory, but {} room for {}: start another server{}",
            size(takes),
            plural::count_with(candidates.len(), "master has", "masters have"),
            size(candidates.iter().map(|candidate| candidate.free).sum()),
            view.memory_advice(&view.state.eligible_masters())
        )
    }

    fn propose_round(&mut self, master: ServerId, packing: Packing, round: &mut RecoveryRound<'_>) {
        let view = round.view;
        let Some(found) = self.found else { return };
        let mut by_master: BTreeMap<ServerId, (Vec<TabletGrant>, u64)> = BTreeMap::new();
        for piece in &packing.pieces {
            let (ranges, bytes) = by_master.entry(piece.by).or_default();
            ranges.push(piece.range);
            *bytes += piece.bytes;
        }
        let mut allotted = PlanResources::default();
        let mut parts = Vec::new();
        for (by, (ranges, bytes)) in by_master {
            let free_before = view.free_memory(by).unwrap_or(u64::MAX);
            allotted.shares.push(Allotment { by, bytes, free_before });
            allotted.frames += view.frames_for(bytes, 1);
            parts.push((ranges, by));
        }
        // A plan must cover each tablet that it splits. So the rest becomes a partition too, and is given back at
        // once. It is never ordered, because it is the second partition of its master.
        self.partial.rest = packing.rests.first().copied();
        if self.partial.rest.is_some() {
            parts.push((packing.rests, packing.pieces[0].by));
        }
        debug_assert!(parts.iter().flat_map(|(ranges, _)| ranges).count() <= MAX_PLANNED_TABLETS);
        let bytes: u64 = allotted.shares.iter().map(|share| share.bytes).sum();
        tracing::info!(%master, tablets = packing.pieces.len(), bytes,
            "memory is short, so only some tablets are replayed");
        round.budget.add(master, PlanNeeds::AtMost(allotted.clone()));
        self.allotted = Some(allotted);
        self.estimates.clear();
        self.obstacle = None;
        self.backoff_exponent = 0;
        self.proposed += 1;
        round.propose(master, Command::PlanRecovery { master, end: found.end, parts });
    }

    /// Gives back the rests of the tablets that a decided round has split. If the leader changes before, a
    /// master measures the rests, and refuses them.
    pub(super) fn give_back_rest(&mut self, master: ServerId, round: &mut RecoveryRound<'_>) {
        let Some(rest) = self.partial.rest.take_if(|_| self.proposed == 0) else { return };
        let record = round.view.state.recoveries().by_master(master);
        let mut parts = record.into_iter().flat_map(|record| &record.partitions);
        if let Some(part) = parts.find(|part| part.tablets.iter().any(|lost| lost.range == rest)) {
            self.proposed += 1;
            round.propose(master, Command::GiveBackPartition { master, attempt: part.attempt });
        }
    }
}
