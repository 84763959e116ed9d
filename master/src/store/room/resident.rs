//! Keeps as much of the log's memory resident as the rate of writes needs.

use std::time::Duration;

use ramkeep_wire::Micros;

use crate::store::{Store, Writer};

/// Further segments that are made resident ahead for replays, which fill one in milliseconds.
const POPULATED_FOR_REPLAYS: usize = 4;

impl Store {
    /// Faults in all segment memory, so that no write waits for a page fault. This can be slow.
    pub fn populate(&self) {
        self.memory().populate_all();
    }

    /// Faults in the memory that is needed next, given the segments that were `filled` lately.
    /// Releases log memory that the index needs. After [`Self::follow_data`], it also releases all
    /// that was not needed in the last moments before `now`.
    ///
    /// Call from a background thread. Returns true if it took or gave a segment's memory; there may
    /// be more to do.
    pub fn populate_ahead(&self, now: Micros, filled: usize) -> bool {
        self.index().populate_ahead();
        let mut writer = self.writer();
        let promised = writer.account.promised.bytes as usize / self.memory().slot_size();
        let next_head = writer.following.is_none() || writer.write_rate.is_writing();
        let ahead = filled + usize::from(next_head) + POPULATED_FOR_REPLAYS.min(promised);
        let needed = writer.log.segment_count() + ahead;
        let mut most = writer.segments();
        if let Some(following) = &mut writer.following {
            most = most.min(following.resident.note(now.since(Micros(0)), needed));
        }
        drop(writer);
        self.memory().release_beyond(most) || self.memory().populate_next(ahead, most)
    }

    /// How many segments clients and the cleaner have filled in the last `period`. Call it at least
    /// once in each period while the master is busy.
    pub fn segments_filled_lately(&self, now: Micros, period: Duration) -> u64 {
        let mut writer = self.writer();
        let work = writer.account.cleaning;
        let filled = (work.written + work.relocated) / self.memory().slot_size() as u64;
        writer.write_rate.note_filled(now, filled, period)
    }
}

impl Writer {
    /// Lets time pass for the judgement whether the master is quiet, and whether writers help.
    pub fn watch_writes(&mut self, now: Micros) {
        let written = self.account.cleaning.written;
        self.write_rate.note_written(now, written, self.log.segment_size() as u64);
        self.review_help();
    }
}
