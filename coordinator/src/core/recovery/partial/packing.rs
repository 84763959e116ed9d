//! Packs tablets into the free memory of masters, for one round of a partial recovery.
//!
//! Each tablet goes to the master with the most room. If it is too large for that master, the master gets as
//! many of its key hashes as fit, and the next master continues.
//!
//! # Invariants
//! 1. The pieces and the rest of a tablet cover it completely.
//! 2. The command, the table and the tablet map stay within their limits.

use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{KeyHash, ServerId};

use super::sizes::hashes;
use crate::limits::MAX_PLANNED_TABLETS;

/// The tablets of one table that are down.
#[derive(Debug)]
pub(super) struct DownTable {
    pub(super) tablets: Vec<TabletGrant>,
    pub(super) bytes_per_hash: f64,
    /// How many more tablets the table may have.
    pub(super) spare_tablets: usize,
    /// The table's group, if its own size is unknown.
    pub(super) group: Option<u32>,
}

impl DownTable {
    pub(super) fn bytes(&self) -> u64 {
        self.tablets.iter().map(|tablet| self.bytes_of(tablet)).fold(0, u64::saturating_add)
    }

    fn bytes_of(&self, range: &TabletGrant) -> u64 {
        (self.bytes_per_hash * hashes(range)).ceil() as u64
    }
}

/// What one master can still take in this round.
#[derive(Clone, Copy, Debug)]
pub(super) struct MasterRoom {
    pub(super) by: ServerId,
    pub(super) bytes: u64,
    /// The least bytes for which a tablet is split.
    pub(super) min_piece: u64,
    /// Whether the frames of its backups limit `bytes`, and not its memory.
    pub(super) lacks_frames: bool,
}

/// A range that a master replays.
#[derive(Clone, Copy, Debug)]
pub(super) struct PackedPiece {
    pub(super) range: TabletGrant,
    pub(super) by: ServerId,
    pub(super) bytes: u64,
}

/// The ranges of one round.
#[derive(Clone, Debug)]
pub(super) struct Packing {
    pub(super) pieces: Vec<PackedPiece>,
    /// The parts of split tablets that stay down.
    pub(super) rests: Vec<TabletGrant>,
    rooms: Vec<MasterRoom>,
    /// How many more tablets the map may have.
    spare_tablets: usize,
}

impl Packing {
    pub(super) fn new(rooms: Vec<MasterRoom>, spare_tablets: usize) -> Self {
        Self { pieces: Vec::new(), rests: Vec::new(), rooms, spare_tablets }
    }

    /// A round of those `tables` that fit whole, up to the first that does not.
    pub(super) fn with_whole<'a>(
        &self,
        tables: impl Iterator<Item = &'a DownTable>,
    ) -> Option<Self> {
        let mut round = self.clone();
        for table in tables {
            let before = round.pieces.len();
            if !round.add(table) || round.pieces.len() > MAX_PLANNED_TABLETS {
                round.pieces.truncate(before);
                round.rests.clear();
                break;
            }
        }
        (!round.pieces.is_empty()).then_some(round)
    }

    /// A round with as much of `table` as fits.
    pub(super) fn with_cut(&self, table: &DownTable) -> Option<Self> {
        let mut round = self.clone();
        round.add(table);
        (!round.pieces.is_empty()).then_some(round)
    }

    /// A round in which the master with the most room measures a `group` of tables, and replays it if it fits.
    pub(super) fn with_probe(&self, group: &[&DownTable]) -> Option<Self> {
        let room = self.rooms.iter().max_by_key(|room| room.bytes).filter(|room| room.bytes > 0)?;
        let most = group.iter().map(|table| table.bytes()).fold(0, u64::saturating_add);
        // A master checks only its memory before it replays.
        if room.lacks_frames && most > room.bytes {
            return None;
        }
        let ranges = group.iter().flat_map(|table| &table.tablets).take(MAX_PLANNED_TABLETS);
        let bytes = most.min(room.bytes) / ranges.clone().count().max(1) as u64;
        let pieces =
            ranges.map(|range| PackedPiece { range: *range, by: room.by, bytes }).collect();
        Some(Self { pieces, ..self.clone() })
    }

    /// Adds as much of `table` as fits. Returns whether that is all of it.
    fn add(&mut self, table: &DownTable) -> bool {
        let mut spare_in_table = table.spare_tablets;
        let mut is_whole = true;
        for tablet in &table.tablets {
            if let Some(rest) = self.add_tablet(table, *tablet, &mut spare_in_table) {
                is_whole = false;
                self.rests.extend((rest != *tablet).then_some(rest));
            }
        }
        is_whole
    }

    /// Adds as much of one tablet as fits. Returns the range that is left.
    fn add_tablet(
        &mut self,
        table: &DownTable,
        mut left: TabletGrant,
        spare_in_table: &mut usize,
    ) -> Option<TabletGrant> {
        while let Some(room) = self.rooms.iter_mut().max_by_key(|room| room.bytes) {
            let by = room.by;
            let bytes = table.bytes_of(&left);
            if bytes <= room.bytes {
                room.bytes -= bytes;
                self.pieces.push(PackedPiece { range: left, by, bytes });
                return None;
            }
            let fitting = (room.bytes as f64 / table.bytes_per_hash) as u64;
            let fitting = fitting.min(left.last.0 - left.first.0);
            let may_split = self.spare_tablets > 0 && *spare_in_table > 0;
            if !may_split || room.bytes < room.min_piece || fitting == 0 {
                break;
            }
            self.spare_tablets -= 1;
            *spare_in_table -= 1;
            let range = TabletGrant { last: KeyHash(left.first.0 + fitting - 1), ..left };
            self.pieces.push(PackedPiece { range, by, bytes: std::mem::take(&mut room.bytes) });
            left.first.0 += fitting;
        }
        Some(left)
    }
}
