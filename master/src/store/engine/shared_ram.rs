//! Keeps the log within the RAM that it shares with the log that this server stands by for.
//!
//! A server may have more `--memory` than half of that RAM, which is its *planned log*. So the room for a lost server's
//! data and the standby's copy of that data are the same RAM. Say that the two logs share 54 GiB, and that `--memory` is
//! 42 GiB. The planned log is 27 GiB:
//!
//! ```text
//!                          own data   own log   the other log
//!  normally                   20         27        27
//!  after a takeover           20         27        27, adopted; 16 of its 20 move to other masters
//!  the other survivor         36         42        gives way
//! ```
//!
//! # Invariants
//! 1. The plan refuses nothing. Only `--memory` does, and the other log's pages give way.

use super::Writer;
use crate::state::Remainder;

/// After the copying, `1 / SPARE_DIVISOR` of the log's RAM should be left for dead entries.
const SPARE_DIVISOR: u64 = 8;

impl Writer {
    /// The RAM for the log and its indexes. An adopted log stays in RAM until the adoption ends.
    fn ram_for_log(&self) -> Option<u64> {
        let planned = self.account.planned_log?;
        let Some(adoption) = &self.adoptions.active else { return Some(planned) };
        let segments = adoption.segments.len() as u64 * self.log.segment_size() as u64;
        Some((2 * planned).saturating_sub(segments + adoption.replicas.bytes()))
    }

    /// The part of that RAM which the indexes leave to the segments.
    pub(super) fn ram_for_segments(&self) -> Option<u64> {
        Some(self.ram_for_log()?.saturating_sub(self.index_bytes()))
    }

    /// The bytes of the `remainder` whose copies would push adopted pages out of RAM.
    pub(crate) fn excess_over_ram(&self, remainder: &Remainder) -> u64 {
        let Some(ram) = self.ram_for_segments() else { return 0 };
        let room = (ram - ram / SPARE_DIVISOR).saturating_sub(self.live_log_bytes());
        remainder.need().total().saturating_add(remainder.sorted()).saturating_sub(room)
    }

    /// Whether the garbage limit is off for the sake of a replay. It stays on if the log would push adopted pages out.
    pub(crate) fn replays_lift_garbage_limit(&self) -> bool {
        let length = self.log.segment_count() as u64 * self.log.segment_size() as u64;
        let is_tight = || self.ram_for_segments().is_some_and(|ram| length > ram);
        self.replays.are_running()
            && !(self.adoptions.served(&self.replays).is_some() && is_tight())
    }
}
