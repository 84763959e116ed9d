//! The free memory and frames of live servers, and what a master lacks of them.
//!
//! # Invariants
//! 1. Only room that a recovery would use counts. That of a draining server does not, unless too
//!    few others are left (rule `never-overstate-tolerance`).

use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::{BackupStats, MasterStats, Shortage, ShortageKind};
use ramkeep_wire::memory::MemoryAccount;
use ramkeep_wire::plural;

use super::text::only;
use super::view::RecoveryView;

/// The capacity that is assumed for a server that has not reported.
pub(super) const UNKNOWN_CAPACITY: u64 = 1 << 40;

/// How many segments fit the `free` frames, with `copies` copies each on distinct backups.
pub(super) fn placeable(free: &[u64], copies: u64) -> u64 {
    // A backup holds at most one copy of a segment. So with 7, 0 and 24 free frames, only 7
    // segments get two copies.
    let fit = |segments: u64| {
        let taken: u64 = free.iter().map(|free| *free.min(&segments)).sum();
        taken >= segments * copies
    };
    let mut fits = 0;
    let mut over = free.iter().sum::<u64>() + 1;
    while over - fits > 1 {
        let middle = fits + (over - fits) / 2;
        if fit(middle) {
            fits = middle;
        } else {
            over = middle;
        }
    }
    fits
}

impl RecoveryView<'_> {
    /// A master's free memory, from its last heartbeat.
    pub(super) fn free_memory(&self, server: ServerId) -> Option<u64> {
        Some(self.master_stats(server)?.room)
    }

    pub(super) fn master_stats(&self, server: ServerId) -> Option<MasterStats> {
        let projected = self.projection.and_then(|all| all.masters.get(&server));
        projected.map(|(stats, _)| *stats).or_else(|| self.detector.heartbeat(server)?.master)
    }

    pub(super) fn account(&self, server: ServerId) -> Option<MemoryAccount> {
        let projected = self.projection.and_then(|all| all.masters.get(&server));
        projected.map(|(_, account)| account).or_else(|| self.detector.account(server)).copied()
    }

    pub(super) fn backup_stats(&self, server: ServerId) -> Option<BackupStats> {
        let projected = self.projection.and_then(|all| all.backups.get(&server));
        projected.copied().or_else(|| self.detector.heartbeat(server)?.backup)
    }

    fn drains(&self, server: ServerId) -> bool {
        planted::hook!(DRAINING_IS_ROOM => return false);
        self.state.moves().draining().contains(&server)
    }

    /// Those of `servers` that neither drain nor are on probation, if `enough`, or else all.
    pub(super) fn staying(&self, mut servers: Vec<ServerId>, enough: u64) -> Vec<ServerId> {
        let stays =
            |server: &ServerId| !self.drains(*server) && !self.cuts.is_on_probation(*server);
        if servers.iter().copied().filter(stays).count() as u64 >= enough {
            servers.retain(stays);
        }
        servers
    }

    fn backups_except(&self, except: &[ServerId]) -> Vec<ServerId> {
        let live = self.backups.keys().copied();
        live.filter(|server| !except.contains(server)).collect()
    }

    /// The backups that one master uses. `except` has that master, and any that has died.
    fn usable_backups(&self, except: &[ServerId]) -> Vec<ServerId> {
        self.staying(self.backups_except(except), self.segment_layout().1)
    }

    /// Whether failing links leave a master fewer backups than a segment needs.
    pub(super) fn is_cut_from_backups(&self, master: ServerId) -> bool {
        let Some(links) = self.cuts.links(master) else { return false };
        let silent = links.silent_peers(self.now);
        let lost = silent.filter(|(peer, _)| self.backups.contains_key(peer)).count() as u64;
        lost > 0 && (self.backups_except(&[master]).len() as u64) < self.segment_layout().1 + lost
    }

    /// The backups that some master uses.
    pub(super) fn shared_backups(&self) -> Vec<ServerId> {
        // One more than the copies, because no master is its own backup.
        self.staying(self.backups_except(&[]), self.segment_layout().1 + 1)
    }

    /// The frames that `of` counts for each of `backups`.
    fn frames_of(&self, backups: &[ServerId], of: impl Fn(BackupStats) -> u32) -> Vec<u64> {
        let frames = |server| self.backup_stats(server).map(|stats| u64::from(of(stats)));
        let each = backups.iter().map(|backup| frames(*backup).unwrap_or(UNKNOWN_CAPACITY));
        each.collect()
    }

    pub(super) fn free_frames_of(&self, backups: &[ServerId]) -> Vec<u64> {
        self.frames_of(backups, |stats| stats.frames.saturating_sub(stats.used))
    }

    /// Frames that are free and usable, as far as is known.
    pub(super) fn free_frames(&self) -> u64 {
        self.free_frames_of(&self.shared_backups()).iter().sum()
    }

    /// The advice to append to a shortage, if a draining server outside `used` has free capacity.
    fn undrain_advice(&self, has_room: impl Fn(ServerId) -> bool, used: &[ServerId]) -> String {
        let mut draining = self.state.moves().draining().iter();
        let idle = draining.find(|server| has_room(**server) && !used.contains(server));
        idle.map_or_else(String::new, |server| {
            format!(
                "; server {server} drains, so its room counts only after `ramkeep undrain {server}`"
            )
        })
    }

    /// The advice to undrain a server that has free memory.
    pub(super) fn memory_advice(&self, used: &[ServerId]) -> String {
        self.undrain_advice(|server| self.free_memory(server).is_some_and(|room| room > 0), used)
    }

    /// The advice to undrain a server that has free frames.
    pub(super) fn frames_advice(&self, used: &[ServerId]) -> String {
        let has_frames = |id| self.backup_stats(id).is_some_and(|all| all.used < all.frames);
        self.undrain_advice(has_frames, used)
    }

    /// The segment size in bytes, and the number of copies of each segment.
    pub(super) fn segment_layout(&self) -> (u64, u64) {
        self.state.settings().map_or((1, 0), |settings| {
            (u64::from(settings.segment_size).max(1), u64::from(self.copies))
        })
    }

    /// The frames needed to replicate `bytes`, when `masters` masters replay them.
    pub(super) fn frames_for(&self, bytes: u64, masters: usize) -> u64 {
        let (segment, copies) = self.segment_layout();
        // Each master ends in a partly filled segment.
        (bytes.div_ceil(segment) + masters as u64) * copies
    }

    /// Bytes that a master can still replicate to other backups.
    pub(super) fn placeable_bytes(&self, master: ServerId) -> u64 {
        self.bytes_placeable_in(&self.free_frames_of(&self.usable_backups(&[master])))
    }

    /// Bytes that a master can replicate, if so many `masters` share the frames, and each backup keeps
    /// `1 / kept_divisor` of its frames free.
    pub(super) fn spare_placeable_bytes(
        &self,
        master: ServerId,
        masters: usize,
        kept_divisor: u32,
    ) -> u64 {
        let spare = |stats: BackupStats| {
            stats.frames.saturating_sub(stats.used).saturating_sub(stats.frames / kept_divisor)
        };
        let on = |backups: &[ServerId]| self.bytes_placeable_in(&self.frames_of(backups, spare));
        on(&self.usable_backups(&[master])).min(on(&self.shared_backups()) / masters as u64)
    }

    fn bytes_placeable_in(&self, free_frames: &[u64]) -> u64 {
        let (segment, copies) = self.segment_layout();
        match copies {
            0 => u64::MAX,
            copies => placeable(free_frames, copies).saturating_mul(segment),
        }
    }

    /// The shortage of backups or frames that blocks a master's own log, if any.
    pub(super) fn lacks_backups(&self, by: ServerId) -> Option<Shortage> {
        let (_, copies) = self.segment_layout();
        let backups = self.usable_backups(&[by]);
        // Only replays may use the frames that are reserved for recoveries.
        let others =
            self.frames_of(&backups, |stats| stats.frames.saturating_sub(stats.used + stats.kept));
        let with_frames = others.iter().filter(|free| **free > 0).count() as u64;
        let there = others.len() as u64;
        let (kind, text) = if there < copies {
            let text = format!(
                "server {by} needs {} with a backup for its log, but has {}: start {}",
                plural::count(copies, "other server"),
                only(there),
                plural::count(copies - there, "more server")
            );
            (ShortageKind::Backups, text)
        } else if with_frames < copies {
            let text = format!(
                "server {by} needs free frames on {}, but finds them on {} \
                 (frames reserved for recoveries do not count): start another server, or restart \
                 one with more --frames or with more free space in its --data directory",
                plural::count(copies, "other server"),
                only(with_frames)
            );
            let advice = self.frames_advice(&[&backups[..], &[by]].concat());
            (ShortageKind::Frames, text + &advice)
        } else {
            return None;
        };
        Some(Shortage { kind, server: by, is_now: true, text })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_counts_only_where_there_are_others_for_the_other_copies() {
        assert_eq!(placeable(&[7, 0, 24], 2), 7);
        assert_eq!(placeable(&[24, 0, 0], 2), 0);
        assert_eq!(placeable(&[5, 5, 5], 2), 7);
        assert_eq!(placeable(&[5, 5, 5], 3), 5);
        assert_eq!(placeable(&[], 1), 0);
        assert_eq!(placeable(&[UNKNOWN_CAPACITY, 3], 1), UNKNOWN_CAPACITY + 3);
        // Compare with a greedy placement for all small inputs.
        for free in (0..5_u64).flat_map(|a| (0..5).map(move |b| [a, b, 3])) {
            for copies in 1..4 {
                let found = placeable(&free, copies);
                assert_eq!(found, place_greedily(free, copies), "{free:?} {copies}");
            }
        }
    }

    /// Places each segment on the backups with the most free frames.
    fn place_greedily(mut free: [u64; 3], copies: u64) -> u64 {
        for placed in 0.. {
            free.sort_unstable_by(|a, b| b.cmp(a));
            if free[copies as usize - 1] == 0 {
                return placed;
            }
            free[..copies as usize].iter_mut().for_each(|free| *free -= 1);
        }
        unreachable!()
    }
}
