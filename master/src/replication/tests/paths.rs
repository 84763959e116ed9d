//! Replication over a link with a rate, a queue and a delay, which all backups share.

use std::collections::VecDeque;

use super::*;

const SEGMENT: u32 = 2 << 20;
const TIMEOUT_US: u64 = 75_000;
const STEP_US: u64 = 100;
/// Rates in bytes per microsecond: about 100 Mbit/s and 1 Gbit/s.
const NARROW: u64 = 12;
const WIDE: u64 = 120;

struct Uplink {
    world: World,
    rate: u64,
    round_trip_us: u64,
    /// When the queue will be empty.
    free_at: u64,
    /// The messages on their way, each with the time of its answer.
    flying: VecDeque<(u64, ServerId, Sent)>,
    hung: Option<ServerId>,
    bytes: u64,
    /// The length of the queue after each step.
    queues_us: Vec<u64>,
}

impl Uplink {
    fn new(rate: u64, round_trip_us: u64) -> Self {
        let config = ReplicationConfig {
            slow_backup_us: TIMEOUT_US,
            slow_copy_us: 800_000,
            renew_us: 25_000,
            retry_us: 200_000,
            min_head_window: MIN_HEAD_WINDOW,
            ..world::config(2)
        };
        let mut link = Self {
            world: World::with(config, 3),
            rate,
            round_trip_us,
            free_at: 0,
            flying: VecDeque::new(),
            hung: None,
            bytes: 0,
            queues_us: Vec::new(),
        };
        link.write(0);
        link
    }

    fn step(&mut self) {
        let world = &mut self.world;
        let now = world.now.0 + STEP_US;
        world.now = Micros(now);
        while let Some((_, to, sent)) = self.flying.pop_front_if(|message| message.0 <= now) {
            let backup = world.backups.get_mut(&to).filter(|_| self.hung != Some(to));
            if let Some(ack) = backup.and_then(|backup| backup.receive(Micros(now), &sent)) {
                world.replication.handle_ack(world.now, to, &ack);
            }
        }
        world.record();
        world.drive_replication();
        for (to, queue) in std::mem::take(&mut world.sent) {
            for sent in queue {
                let bytes = match &sent {
                    Sent::Replicate(message) => u64::from(message.length - message.offset),
                    Sent::Free(_) | Sent::Keep(_) => 0,
                };
                self.bytes += bytes;
                self.free_at = self.free_at.max(now) + bytes / self.rate;
                self.flying.push_back((self.free_at + self.round_trip_us, to, sent));
            }
        }
        self.queues_us.push(self.free_at.saturating_sub(now));
    }

    fn queue_p99_us(&mut self) -> u64 {
        self.queues_us.sort_unstable();
        self.queues_us[self.queues_us.len() * 99 / 100]
    }

    /// Returns how many microseconds it took.
    fn until(&mut self, is_done: impl Fn(&mut World) -> bool) -> u64 {
        let began = self.world.now.0;
        while !is_done(&mut self.world) {
            assert!(self.world.now.0 - began < 60_000_000, "no progress");
            self.step();
        }
        self.world.now.0 - began
    }

    fn write(&mut self, bytes: u32) -> u64 {
        self.world.log.head().0 += bytes;
        self.until(|world| world.log.head().0 == world.log.head().3)
    }

    /// Appends whole segments, each at once.
    fn load(&mut self, segments: usize) -> u64 {
        let append_segment = |_| {
            self.world.log.head().0 += SEGMENT;
            assert!(self.world.log.roll_over());
            self.write(0)
        };
        (0..segments).map(append_segment).sum()
    }

    /// Hangs a backup of the first head, and returns the time until it is replaced.
    fn hang(&mut self) -> u64 {
        let hung = self.world.replication.map.backups_of(SegmentId(1))[0];
        self.hung = Some(hung);
        self.world.log.head().0 += 100;
        self.until(|world| !world.replication.map.backups_of(SegmentId(1)).contains(&hung))
    }
}

#[test]
#[ignore = "long"]
fn a_load_on_a_narrow_link_replaces_no_backup_and_leaves_time_for_leases() {
    for round_trip_us in [100, 2_000, 20_000] {
        let mut link = Uplink::new(NARROW, round_trip_us);
        let took = link.load(8);
        assert!(link.world.recorded.is_empty(), "a backup was replaced at {round_trip_us} us");
        assert!(link.bytes < 17 * u64::from(SEGMENT), "{} bytes", link.bytes);
        assert!(link.queue_p99_us() < 100_000, "a queue of {} us", link.queue_p99_us());
        assert!(2 * link.bytes > took * NARROW, "{took} us at {round_trip_us} us");
    }
}

#[test]
fn a_hung_backup_gets_no_more_time_on_a_quiet_link() {
    for round_trip_us in [100, 2_000, 20_000] {
        let took = Uplink::new(NARROW, round_trip_us).hang();
        assert!(took <= TIMEOUT_US + 2 * STEP_US, "{took} us at {round_trip_us} us");
    }
}

#[test]
fn the_timeout_grows_with_a_queue_that_others_fill_and_shrinks_after_it() {
    let mut link = Uplink::new(NARROW, 2_000);
    for queue_us in [60_000, 100_000, 180_000, 300_000] {
        link.free_at = link.world.now.0 + queue_us;
        link.write(100);
    }
    let later = link.world.now + Duration::from_secs(1);
    link.until(|world| world.now >= later);
    assert!(link.world.recorded.is_empty(), "a backup was replaced");
    assert!(link.hang() <= TIMEOUT_US + 2 * STEP_US);
}

#[test]
#[ignore = "long"]
fn healing_fills_a_long_link_and_keeps_its_queue_short() {
    for (rate, round_trip_us) in [(NARROW, 2_000), (NARROW, 20_000), (WIDE, 2_000)] {
        let mut link = Uplink::new(rate, round_trip_us);
        link.load(16);
        link.bytes = 0;
        link.queues_us.clear();
        link.world.kill(ServerId(1));
        let took = link.until(|world| world.replication.under_replicated() == 0);
        let case = format!("{rate} bytes/us at {round_trip_us} us");
        assert!(2 * link.bytes > took * rate, "{} bytes in {took} us, {case}", link.bytes);
        // A write takes two round trips on a quiet link.
        assert!(link.queue_p99_us() < 4 * round_trip_us, "{} us, {case}", link.queue_p99_us());
        link.world.check(2);
    }
}

#[test]
fn a_backup_counts_as_distant_while_its_route_is_long() {
    let mut link = Uplink::new(WIDE, 100);
    let backup = link.world.replication.map.backups_of(SegmentId(1))[0];
    for (round_trip_us, is_distant) in [(100, false), (2_000, true), (100, false)] {
        link.round_trip_us = round_trip_us;
        let later = link.world.now + Duration::from_secs(5);
        link.until(|world| world.now >= later);
        assert_eq!(link.world.replication.map.paths.is_distant(backup), is_distant);
    }
}
