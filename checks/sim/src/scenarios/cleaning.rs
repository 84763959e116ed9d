//! A master that is 85 % full, beside disks that are slow at times or always.
//!
//! Segments have an eighth of their real size, and the disks an eighth of a real rate. So a segment takes as long as on a real
//! machine to fill, to clean and to sync.

use std::time::Duration;

use ramkeep_wire::coordinator::MasterStats;

use super::Played;
use super::stage::{ScenarioStage, disk, ensure};
use crate::node::FrameDisk;
use crate::rng::Rng;
use crate::trace::Lines;

const SEGMENT: u32 = 256 << 10;
const SEGMENTS: u64 = 128;
const FULL_PERCENT: u64 = 85;
const VALUE: usize = 3_600;
const DISK_RATE: u64 = 32 << 20;
/// The writes that are under way at full speed.
const DEPTH: usize = 16;

/// A client that overwrites evenly chosen keys.
struct Overwriter {
    stage: ScenarioStage,
    rng: Rng,
    keys: u64,
    writes: u64,
}

impl Overwriter {
    /// Fills the master, and turns its log over.
    fn new(lines: Lines) -> Result<Self, String> {
        let disk = FrameDisk { rate: DISK_RATE, latency: (500, 3_000), ..disk(1_000) };
        let stage = ScenarioStage::with_large_master(disk, SEGMENT, SEGMENTS, lines)?;
        let mut this = Self { stage, rng: Rng::new(1), keys: 0, writes: 0 };
        while this.stats().live + this.stats().index < this.stats().memory * FULL_PERCENT / 100 {
            for _ in 0..DEPTH {
                this.begin_write(this.keys);
                this.keys += 1;
            }
            this.stage.until("the writes are answered", ScenarioStage::idle)?;
            ensure(this.stage.failed() == 0, "the data fits")?;
        }
        while this.writes < 2 * this.keys {
            this.at_full_speed(Duration::from_secs(1))?;
        }
        Ok(this)
    }

    fn stats(&self) -> MasterStats {
        self.stage.world.master(self.stage.master).expect("no fault strikes it").stats()
    }

    fn change_disks(&mut self, change: impl Fn(&mut FrameDisk)) {
        for backup in self.stage.backups.clone() {
            self.stage.world.change_disk(backup, &change);
        }
    }

    fn begin_write(&mut self, key: u64) {
        self.writes += 1;
        self.stage.begin_write(0, &format!("k{key}"), &format!("{:.<VALUE$}", self.writes));
    }

    fn begin_overwrite(&mut self) {
        let key = self.rng.below(0..self.keys);
        self.begin_write(key);
    }

    /// Returns the number of writes that were made in `time`.
    fn at_full_speed(&mut self, time: Duration) -> Result<u64, String> {
        let end = self.stage.now() + time;
        let before = self.writes;
        while self.stage.now() < end {
            (0..DEPTH).for_each(|_| self.begin_overwrite());
            self.stage.until("the writes are answered", ScenarioStage::idle)?;
        }
        Ok(self.writes - before)
    }
}

pub(super) fn safety_no_writer_waits_for_a_slow_sync_at_a_quarter_of_the_full_rate(
    lines: Lines,
) -> Played {
    let mut writer = Overwriter::new(lines)?;
    let per_second = writer.at_full_speed(Duration::from_secs(2))? / 2 / 4;
    writer.stage.pass(1_000);
    writer.change_disks(|disk| disk.slow_per_mille = 10);
    let before = writer.stats().cleaning;
    for _ in 0..20 * per_second {
        writer.begin_overwrite();
        writer.stage.pass_us(1_000_000 / per_second);
    }
    let after = writer.stats().cleaning;
    let copied = (after.relocated - before.relocated) / (after.written - before.written);
    ensure(copied >= 3, &format!("the cleaner copies only {copied} bytes for each"))?;
    let waited = (after.waits - before.waits, after.waited_us - before.waited_us);
    ensure(waited == (0, 0), &format!("at {per_second} a second, writers waited: {waited:?}"))?;
    ensure(writer.stage.failed() == 0, "no write fails")?;
    writer.stage.close()
}

pub(super) fn safety_a_disk_that_is_too_slow_slows_the_writers_evenly(lines: Lines) -> Played {
    let mut writer = Overwriter::new(lines)?;
    let usual = writer.at_full_speed(Duration::from_secs(1))?;
    writer.change_disks(|disk| disk.rate /= 16);
    writer.at_full_speed(Duration::from_secs(3))?;
    let before = writer.stats().cleaning;
    let mut turns = Vec::new();
    for _ in 0..40 {
        let began = writer.stage.now();
        writer.at_full_speed(Duration::from_micros(1))?;
        turns.push(writer.stage.now().since(began));
    }
    let all: Duration = turns.iter().sum();
    let per_second = (turns.len() * DEPTH) as f64 / all.as_secs_f64();
    ensure(per_second < usual as f64 / 3.0, &format!("{per_second} writes of {usual} a second"))?;
    let mean = all / turns.len() as u32;
    let is_even = turns.iter().all(|turn| *turn < 3 * mean);
    ensure(is_even, &format!("the turns of the writer took {turns:?}"))?;
    let waited = Duration::from_micros(writer.stats().cleaning.waited_us - before.waited_us);
    ensure(waited > all * 3 / 4, &format!("the metric has {waited:?} of {all:?}"))?;
    ensure(writer.stage.failed() == 0, "no write fails")?;
    writer.stage.close()
}
