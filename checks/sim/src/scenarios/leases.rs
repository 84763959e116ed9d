//! Rules `reads-need-lease`, `fence-before-listing`, `leases-allow-for-drift` and
//! `new-leader-restarts-timers`: master leases. The master loses its lease while a client keeps reading.
//! `crate::right` reports any answer that it gives after that.

use std::time::Duration;

use super::Played;
use super::stage::{REPLICAS, ScenarioStage, ensure};
use crate::clock::MAX_DRIFT_PPM;
use crate::history::{Invocation, Observed};
use crate::network::Direction::{Both, OneWay};
use crate::node::ServerNode;
use crate::trace::Lines;

/// A cut that outlasts a scenario, in milliseconds.
const LONG: u64 = 60_000;

/// *R removed k; zombie M answers write-if-absent with "exists".* M sleeps until it is dead and
/// replaced; acknowledgements from before wait in its sockets, and so do questions.
pub(super) fn safety_a_zombie_that_wakes_up_answers_nothing(lines: Lines) -> Played {
    // The moments lie between two renewals of the lease.
    (0..25).step_by(6).try_for_each(|moment| wake_a_zombie(lines, moment))
}

fn wake_a_zombie(lines: Lines, pause_after_ms: u64) -> Played {
    let mut stage = ScenarioStage::serving(4, lines)?;
    stage.ask_reads(pause_after_ms, 50);
    stage.pause(stage.master, Duration::from_secs(6));
    stage.ask_reads(1_000, 500);
    stage.until_fenced()?;
    stage.ask_reads(8_000, 2_000);
    stage.no_violations()?;
    ensure(
        stage.world.server(stage.master).is_none_or(|n| n.stopped()),
        "the zombie has learned that it is dead",
    )
}

/// Only clients can reach the master.
pub(super) fn safety_a_master_cut_off_from_all_but_a_client_stops_answering(
    lines: Lines,
) -> Played {
    let mut stage = ScenarioStage::serving(4, lines)?;
    stage.isolate(stage.master, LONG);
    stage.ask_reads(200, 1_000);
    ensure(stage.found("k") >= 1, "it answers as long as its lease lasts")?;
    stage.ask_reads(5_000, 2_000);
    stage.no_violations()?;
    stage.until_fenced()?;
    let before = stage.found("k");
    stage.ask_reads(2_000, 2_000);
    stage.no_violations()?;
    ensure(stage.found("k") == before, "a read was answered by a master that is cut off")
}

/// A grant arrives late. The lease counts from the time of the request.
pub(super) fn safety_a_grant_that_comes_late_counts_from_when_it_was_asked_for(
    lines: Lines,
) -> Played {
    let mut stage = ScenarioStage::serving(2, lines)?;
    let backups = stage.backups.clone();
    for backup in &backups {
        stage.cut(*backup, stage.master, OneWay, 300);
    }
    // The next renewal gets there and is granted; then nothing more gets there.
    stage.pass(30);
    stage.cut_from_backups(stage.master, OneWay, 1_900);
    stage.fence_now(&backups);
    stage.pass(200);
    stage.ask_reads(150, 50);
    stage.no_violations()
}

/// The largest allowed clock drift: the master's clock is slow, the backups' clocks are fast.
pub(super) fn safety_clock_rates_at_the_bound_change_nothing(lines: Lines) -> Played {
    for late in 0..12 {
        let mut stage = ScenarioStage::serving(2, lines)?;
        stage.world.set_rate(stage.master, -MAX_DRIFT_PPM);
        for backup in stage.backups.clone() {
            stage.world.set_rate(backup, MAX_DRIFT_PPM);
        }
        stage.pass(500 + late);
        // They fence it at once, and wait for their last grant only.
        stage.cut_from_backups(stage.master, OneWay, LONG);
        stage.fence_now(&stage.backups.clone());
        stage.ask_reads(70, 40);
        stage.no_violations()?;
    }
    Ok(())
}

/// Until the record is confirmed, the old backups could be taken for the end as well.
pub(super) fn safety_old_and_new_backups_are_needed_while_a_change_is_under_way(
    lines: Lines,
) -> Played {
    let mut stage = ScenarioStage::serving(4, lines)?;
    let head = stage.head();
    let old = stage.backups_of(head);
    let lost = old[0];
    // The change cannot be recorded. The new backups are healthy and have not fenced the master.
    stage.cut(stage.master, stage.coordinator, Both, LONG);
    stage.sever(stage.master, lost);
    stage.cut(stage.master, lost, Both, LONG);
    stage.pass(20);
    ensure(
        !stage.backups_of(head).contains(&lost),
        "another takes the place of the one that is lost",
    )?;
    stage.fence_now(&[lost]);
    stage.ask_reads(500, 200);
    stage.no_violations()
}

/// While the log rolls over, the old head could be taken for the end as well as the new one.
pub(super) fn safety_old_and_new_head_are_needed_while_the_log_rolls_over(lines: Lines) -> Played {
    let mut stage = ScenarioStage::serving(6, lines)?;
    for _ in 0..20 {
        let old = stage.head();
        let lost = stage.backups_of(old)[0];
        stage.cut(stage.master, stage.coordinator, Both, 1_000);
        stage.begin_fill();
        stage.until("a new head is begun", |stage| stage.head() != old)?;
        // The old head stays open on one of its backups: nothing reaches it any more.
        stage.cut(stage.master, lost, Both, 1_000);
        stage.pass(1);
        let both = stage.backups_of(stage.head()).contains(&lost);
        if !both && stage.backups_of(old).contains(&lost) {
            stage.fence_now(&[lost]);
            stage.ask_reads(300, 200);
            return stage.no_violations();
        }
        stage.world.network.heal(&mut stage.world.events);
        stage.until("the fill is over", ScenarioStage::idle)?;
        stage.pass(500);
    }
    Err("no new head had other backups than the one before".into())
}

/// *Inventory first, then acknowledging while waiting: acknowledged bytes are missing.* A backup
/// that fences a master waits out what it granted it.
pub(super) fn safety_a_backup_waits_out_its_grant(lines: Lines) -> Played {
    let mut stage = ScenarioStage::serving(2, lines)?;
    let backups = stage.backups.clone();
    stage.cut_from_backups(stage.master, OneWay, LONG);
    stage.fence_now(&backups);
    stage.ask_reads(200, 200);
    ensure(stage.found("k") >= 1, "reads go on until the grant is over")?;
    stage.no_violations()?;
    let before = stage.found("k");
    stage.ask_reads(200, 20);
    stage.no_violations()?;
    ensure(stage.found("k") == before, "a read outlived the grant")
}

/// A backup that restarts has forgotten what it granted; it waits as if it had granted just before.
pub(super) fn safety_a_restarted_backup_waits_for_what_it_has_forgotten(lines: Lines) -> Played {
    for late in [0, 3, 7, 11, 20] {
        let mut stage = ScenarioStage::serving(3, lines)?;
        let head = stage.head();
        let lost = stage.backups_of(head)[0];
        stage.cut(stage.master, stage.coordinator, Both, LONG);
        // The running backups do not hear of the crash. The cut does not affect the restarted
        // process.
        stage.cut_from_backups(stage.coordinator, Both, LONG);
        stage.declare_dead()?;
        stage.pass(late);
        stage.kill(lost);
        stage.world.start(lost);
        stage.ask_reads(120, 100);
        stage.no_violations()?;
    }
    Ok(())
}

/// Without backups the coordinator grants the lease, and takes a master for fenced only when its
/// grant is over.
pub(super) fn safety_without_backups_the_coordinator_grants(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with(0, 1, lines)?;
    stage.write("k", "v")?;
    stage.pass(1_000);
    stage.ask_reads(200, 100);
    let before = stage.found("k");
    ensure(before >= 90, "it reads under the coordinator's lease")?;
    stage.cut(stage.master, stage.coordinator, Both, 300);
    stage.ask_reads(300, 300);
    let during = stage.found("k") - before;
    ensure(
        during < 150,
        "cut off from the coordinator, it stops answering when its lease is over",
    )?;
    stage.ask_reads(500, 100);
    ensure(stage.found("k") > before + during, "reads did not resume")?;
    stage.write("k", "w")?;
    stage.cut(stage.master, stage.coordinator, Both, LONG);
    stage.ask_reads(6_000, 3_000);
    stage.until_fenced()?;
    stage.ask_reads(1_000, 1_000);
    stage.no_violations()
}

/// With healthy backups, reads and writes go on without a coordinator. The outage does not count as
/// silence of the servers.
pub(super) fn safety_without_a_coordinator_everything_goes_on(lines: Lines) -> Played {
    let mut stage = ScenarioStage::serving(3, lines)?;
    stage.kill(stage.coordinator);
    for minute in 0..10 {
        stage.pass(59_000);
        stage.ask_reads(500, 50);
        stage.write("k", &format!("{minute}"))?;
    }
    stage.roll()?;
    let found = stage.found("k");
    ensure(found >= 500, &format!("{found} of 500 reads were answered"))?;
    stage.world.start(stage.coordinator);
    stage.pass(5_000);
    ensure(
        stage.world.server(stage.master).is_some_and(|n| !n.stopped()),
        "the master is not taken for dead",
    )?;
    stage.write("k", "after")?;
    stage.no_violations()?;
    stage.close()
}

/// A backup that dies, stops or is cut off is replaced before the lease of the old set runs out.
pub(super) fn safety_a_lost_backup_is_not_seen_by_readers(lines: Lines) -> Played {
    let mut stage = ScenarioStage::serving(usize::from(REPLICAS) + 3, lines)?;
    let head = stage.head();
    for loss in 0..3 {
        let lost = stage.backups_of(head)[0];
        match loss {
            0 => stage.kill(lost),
            1 => stage.pause(lost, Duration::from_secs(20)),
            _ => stage.isolate(lost, 20_000),
        }
        let slowest = stage.slowest_read(400);
        ensure(
            slowest < 50_000,
            &format!("loss {loss}: a read took {slowest} us, longer than a lease"),
        )?;
        stage.pass(3_000);
        stage.write("k", "still there")?;
    }
    stage.no_violations()?;
    stage.close()
}

impl ScenarioStage {
    /// A stage on which both clients know the master of the key `k`.
    fn serving(backups: usize, lines: Lines) -> Result<Self, String> {
        let mut stage = Self::new(backups, lines)?;
        stage.write("k", "v")?;
        stage.ask_reads(50, 10);
        Ok(stage)
    }

    /// A client reads one key repeatedly, evenly spread over the given milliseconds.
    fn ask_reads(&mut self, milliseconds: u64, count: u64) {
        for _ in 0..count {
            self.begin(1, "k", Invocation::Read);
            self.pass_us(milliseconds * 1_000 / count);
        }
    }

    /// A client reads, one read after the other, for this many milliseconds; returns the time that
    /// the slowest took, microseconds.
    fn slowest_read(&mut self, milliseconds: u64) -> u64 {
        let end = self.now() + Duration::from_millis(milliseconds);
        let mut slowest = 0;
        while self.now() < end {
            let began = self.now();
            self.begin(1, "k", Invocation::Read);
            while !self.answered("k") && self.now() < end + Duration::from_secs(10) {
                self.step();
            }
            slowest = slowest.max(self.now().0 - began.0);
            self.pass_us(500);
        }
        slowest
    }

    /// Reads of a key that were answered.
    fn found(&self, key: &str) -> usize {
        let all = self.operations(key).iter();
        all.filter(|op| matches!(op.outcome, Observed::Found { .. })).count()
    }

    /// Cuts a machine off from all others except the clients.
    fn isolate(&mut self, machine: usize, milliseconds: u64) {
        let mut others = self.backups.clone();
        others.extend([self.coordinator, self.master]);
        for other in others {
            if other != machine && self.world.machines[other].process.is_some() {
                self.cut(machine, other, Both, milliseconds);
            }
        }
    }

    /// Runs until the coordinator considers the master fenced.
    fn until_fenced(&mut self) -> Played {
        self.decided("the master is taken for fenced", |server| server.fenced)
    }

    fn declare_dead(&mut self) -> Played {
        self.decided("the master is declared crashed", |server| server.is_crashed())
    }

    fn decided(
        &mut self,
        what: &str,
        holds: impl Fn(&ramkeep_coordinator::state::Server) -> bool,
    ) -> Played {
        let coordinator = self.coordinator;
        let id = self.master_id();
        self.until(what, |stage| {
            // As a reader would, keep the lease in use. A resting master has no grants to outwait.
            let master = stage.world.server(stage.master).and_then(ServerNode::master);
            let _lease = master.map(|master| master.lease(stage.now()));
            let node = stage.world.coordinator(coordinator);
            node.is_some_and(|n| n.core().state().servers().by_id(id).is_none_or(&holds))
        })
    }

    /// Some backups hear right now that the master was declared crashed.
    fn fence_now(&mut self, backups: &[usize]) {
        let master = self.master_id();
        for backup in backups {
            let mut backup = self.world.backup(*backup).expect("a backup runs there");
            backup.fence(master);
        }
    }
}
