//! `drill corrupt`: damages replicas of a server's segments, then kills the server. One intact
//! replica per segment must be enough, and `status` must name the damaged replicas that were read.
//!
//! # Invariants
//! 1. At least one replica of each segment stays intact.
//! 2. The drill damages replicas before the kill, and does not write to them afterwards.
//! 3. With `one` and `all-but-one` the victim is paused first, so that it cannot change backups.

mod frames;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use paxos::rng::SplitMix;
use ramkeep_cluster::Cluster;
use ramkeep_cluster::watch::WAIT_TIMEOUT;
use ramkeep_command_runtime::{Failure, StandbyFrom};
use ramkeep_wire::coordinator::{ClusterStatus, DamagedReplica};
use ramkeep_wire::{SegmentId, ServerId, plural};
use rustix::process::Signal;

use crate::harness::counts::ms;
use crate::harness::faults::{DrillFault, FaultBatch, StaleRestart};
use crate::harness::flags::{CommonFlags, Rounds};
use crate::harness::healing::lacking;
use crate::harness::report::{Report, facts};
use crate::harness::testbed::{DrillSetup, Round, Testbed};
use crate::harness::text::listed;
use crate::harness::values::pick;
use crate::harness::workload::DataSet;
use frames::{FrameFile, FramedReplica, SavedFrame};

/// Masters get memory for this many seconds of writes.
const WRITE_SECONDS: u64 = 120;
/// With this many damaged replicas, recovery must notice at least one. It reads each with a
/// probability of about one half.
const DETECTION_THRESHOLD: usize = 12;
/// How much older a stale copy is than the kill.
const STALE_AGE: Duration = Duration::from_millis(500);

/// Base timeout for a live master to verify all its replicas. One second is added per
/// `MIN_SCRUB_RATE` bytes. Masters read faster than that.
const HEALING_TIMEOUT: Duration = Duration::from_secs(60);
const MIN_SCRUB_RATE: u64 = 2 << 20;
/// Duration of a scrubbing pass, in rounds where the victim must find the damage itself.
const SCRUB_INTERVAL: Duration = Duration::from_secs(5);
/// Pause between two status requests.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Which copies are damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum CopiesToDamage {
    /// All copies of the victim's segments on one backup
    One,
    /// Of each of the victim's segments, all but one
    AllButOne,
    /// All closed copies on one backup. The victim must find and replace them. Then it is killed
    /// together with the backup that holds most of the intact copies
    Healed,
    /// None: one backup dies with the victim and restarts with older, but valid, frames
    Stale,
}

/// Flags of `drill corrupt`.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("servers", |arg| arg.default_value("5")))]
#[command(mut_arg("size", |arg| arg.default_value("128MiB").help("Data of each master")))]
pub struct CorruptArgs {
    /// Which copies to damage
    #[arg(long, value_enum, default_value_t = CopiesToDamage::One)]
    copies: CopiesToDamage,
    #[command(flatten)]
    pub(crate) rounds: Rounds,
    #[command(flatten)]
    common: CommonFlags,
}

/// A copy of one of the victim's segments.
struct VictimReplica {
    /// The backup's index among the cluster's servers.
    at: usize,
    backup: ServerId,
    file: Rc<FrameFile>,
    held: FramedReplica,
}

impl CorruptArgs {
    /// Runs the drill.
    pub(crate) async fn run(&self, round: Round<'_>) -> Result<Report, Failure> {
        self.check()?;
        let mut setup = self.setup()?;
        // The victim is paused while its replicas are damaged. Its recovery must not begin yet.
        setup.cluster.settings.suspicion.suspect_after = WAIT_TIMEOUT;
        if self.copies == CopiesToDamage::Healed {
            setup.cluster.resources.scrub_every = SCRUB_INTERVAL;
        }
        let mut testbed = Testbed::begin("corrupt", round, setup).await?;
        let victim = testbed.random.below(testbed.cluster.servers.len() as u64) as usize;
        let dead = ServerId(testbed.cluster.servers[victim].announcement.id);
        if matches!(self.copies, CopiesToDamage::One | CopiesToDamage::AllButOne) {
            // A change of backups could outdate the intact replica. A paused victim changes none.
            testbed.cluster.servers[victim].signal(Signal::STOP)?;
        }
        let replicas = replicas(&testbed.cluster, dead)?;
        let random = &mut testbed.random;
        let mut victims = vec![victim];
        let mut stale_restart = None;
        let chosen: Vec<&VictimReplica> = match self.copies {
            CopiesToDamage::One => {
                let corrupted = holder(&replicas, |held| held.slot.closed, random)?;
                replicas.iter().filter(|replica| replica.at == corrupted).collect()
            }
            CopiesToDamage::AllButOne => self.all_but_one(&replicas, random),
            CopiesToDamage::Healed => {
                let corrupted = holder(&replicas, |held| held.slot.closed, random)?;
                let closed = replicas.iter().filter(|replica| replica.held.slot.closed);
                let chosen: Vec<&VictimReplica> =
                    closed.filter(|replica| replica.at == corrupted).collect();
                victims.push(intact_holder(&replicas, &chosen));
                chosen
            }
            CopiesToDamage::Stale => {
                let older = holder(&replicas, |held| !held.slot.closed, random)?;
                let open = replicas.iter().filter(|replica| !replica.held.slot.closed);
                let open = open.filter(|replica| replica.at == older);
                let saved = open.map(|replica| replica.file.save(&replica.held));
                stale_restart = Some(restart_stale(older, saved.collect::<Result<_, _>>()?));
                victims.push(older);
                tokio::time::sleep(STALE_AGE).await;
                Vec::new()
            }
        };
        if self.copies != CopiesToDamage::Stale && chosen.is_empty() {
            return Err(Failure::new("there was nothing to damage; use a larger --size"));
        }
        let mut damaged = BTreeSet::new();
        for replica in chosen {
            replica.file.damage(&replica.held, random)?;
            damaged.insert(DamagedReplica {
                backup: replica.backup,
                master: dead,
                segment: replica.held.slot.segment,
            });
        }
        let count = damaged.len();
        let by = backups(&damaged);
        let text = format!(
            "{} of server {dead} damaged, on backups {}",
            plural::count(count, "replica"),
            listed(&by)
        );
        testbed.timeline.print(text);
        if self.copies == CopiesToDamage::Healed {
            self.until_healed(&testbed, &damaged).await?;
        }
        self.kill(testbed, &victims, stale_restart, &damaged).await
    }

    /// Kills the victims, and compares the replicas that `status` names with the damaged ones.
    async fn kill(
        &self,
        mut testbed: Testbed,
        victims: &[usize],
        stale_restart: Option<StaleRestart>,
        damaged: &BTreeSet<DamagedReplica>,
    ) -> Result<Report, Failure> {
        let faults = FaultBatch {
            at_once: victims.iter().map(|at| DrillFault::Server(*at)).collect(),
            stale_restart,
            ..FaultBatch::default()
        };
        let mut facts = testbed.inject(faults).await?.facts();
        let lost = self.common.size.0 * victims.len() as u64;
        facts.extend(facts! { kills: victims.len(), bytes_recovered: lost });
        testbed.report.add(facts);
        let named = named(&testbed.cluster.leader().await?.status);
        verify(damaged, &named, &mut testbed.report);
        testbed.finish().await
    }

    /// Chooses all replicas of each segment except one. Skips segments whose backups are changing,
    /// because the drill cannot tell which of their replicas are current.
    fn all_but_one<'a>(
        &self,
        replicas: &'a [VictimReplica],
        random: &mut SplitMix,
    ) -> Vec<&'a VictimReplica> {
        let segments = replicas.iter().map(|replica| replica.held.slot.segment);
        let mut chosen = Vec::new();
        for segment in segments.collect::<BTreeSet<SegmentId>>() {
            let copies = replicas.iter().filter(|replica| replica.held.slot.segment == segment);
            let mut copies: Vec<&VictimReplica> = copies.collect();
            let epochs: BTreeSet<_> =
                copies.iter().map(|replica| replica.held.slot.epoch).collect();
            if copies.len() == usize::from(self.common.cluster.replicas) && epochs.len() == 1 {
                let intact_holder = random.draw() % copies.len() as u64;
                copies.swap_remove(intact_holder as usize);
                chosen.extend(copies);
            }
        }
        chosen
    }

    /// Waits until `status` names every damaged replica, and no segment lacks a copy.
    async fn until_healed(
        &self,
        testbed: &Testbed,
        damaged: &BTreeSet<DamagedReplica>,
    ) -> Result<(), Failure> {
        let began = Instant::now();
        let copies = self.common.size.0 * u64::from(self.common.cluster.replicas);
        let longest = HEALING_TIMEOUT + Duration::from_secs(copies / MIN_SCRUB_RATE);
        loop {
            let status = testbed.cluster.leader().await?.status;
            let found = damaged.intersection(&named(&status)).count();
            if found == damaged.len() && lacking(&status, 0) == Some(0) {
                let took = ms(began.elapsed());
                let text = format!("all of them are named and replicated anew, {took} ms later");
                testbed.timeline.print(text);
                return Ok(());
            }
            if began.elapsed() > longest {
                return Err(Failure::new(format_args!(
                    "{found} of {} damaged replicas found in {longest:?}",
                    damaged.len()
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn setup(&self) -> Result<DrillSetup, Failure> {
        let servers = u64::from(self.common.cluster.servers);
        let bytes = self.common.size.0 * servers;
        // Room for what survivors take over, and for entries that are dead by then.
        let taken_over = bytes / (servers - self.crashes()) * 3 / 2;
        let mut setup = self.common.setup(WRITE_SECONDS, taken_over)?;
        setup.data = DataSet::of(bytes);
        // A takeover reads only the standby's replicas, and a new standby makes replicas move.
        setup.cluster.resources.standby_from = StandbyFrom(None);
        Ok(setup)
    }

    fn crashes(&self) -> u64 {
        match self.copies {
            CopiesToDamage::One | CopiesToDamage::AllButOne => 1,
            CopiesToDamage::Healed | CopiesToDamage::Stale => 2,
        }
    }

    fn check(&self) -> Result<(), Failure> {
        let replicas = u32::from(self.common.cluster.replicas);
        if replicas < 2 {
            return Err(Failure::usage(
                "--replicas: with fewer than 2 no intact copy would be left",
            ));
        }
        // A server with stale frames returns at once.
        self.common.cluster.check_survivors(if self.copies == CopiesToDamage::Healed {
            2
        } else {
            1
        })
    }
}

/// Finds all replicas of the victim's segments.
fn replicas(cluster: &Cluster, victim: ServerId) -> Result<Vec<VictimReplica>, Failure> {
    let mut replicas = Vec::new();
    for (at, member) in cluster.servers.iter().enumerate() {
        let file = Rc::new(FrameFile::open(member.directory())?);
        let held = file.replicas_of(victim)?.into_iter();
        replicas.extend(held.map(|held| VictimReplica {
            at,
            backup: ServerId(member.announcement.id),
            file: file.clone(),
            held,
        }));
    }
    Ok(replicas)
}

/// The index of a random backup that holds a wanted replica.
fn holder(
    replicas: &[VictimReplica],
    is_wanted: impl Fn(&FramedReplica) -> bool,
    random: &mut SplitMix,
) -> Result<usize, Failure> {
    let wanted = replicas.iter().filter(|replica| is_wanted(&replica.held));
    let holders: BTreeSet<usize> = wanted.map(|replica| replica.at).collect();
    let holders: Vec<usize> = holders.into_iter().collect();
    if holders.is_empty() {
        let what = "no backup has such a copy of the victim's; use a larger --size";
        return Err(Failure::new(what));
    }
    Ok(*pick(random, &holders))
}

/// The index of the backup that holds most of the other replicas of the chosen segments.
fn intact_holder(replicas: &[VictimReplica], chosen: &[&VictimReplica]) -> usize {
    let mut held: BTreeMap<usize, usize> = BTreeMap::new();
    for replica in replicas {
        let is_other = |corrupted: &&&VictimReplica| {
            corrupted.held.slot.segment == replica.held.slot.segment && corrupted.at != replica.at
        };
        *held.entry(replica.at).or_default() += chosen.iter().filter(is_other).count();
    }
    let max = held.into_iter().max_by_key(|(_, count)| *count);
    max.map_or(0, |(at, _)| at)
}

/// The ids of the backups that hold these replicas.
fn backups(replicas: &BTreeSet<DamagedReplica>) -> BTreeSet<u64> {
    replicas.iter().map(|replica| replica.backup.0).collect()
}

/// Plans the restart of a backup with its saved, older frames.
fn restart_stale(at: usize, stale: Vec<SavedFrame>) -> StaleRestart {
    let prepare = move |directory: &Path| {
        let file = FrameFile::open(directory)?;
        stale.iter().try_for_each(|saved| file.restore(saved))
    };
    StaleRestart { at, prepare: Box::new(prepare) }
}

/// The replicas that the status lists as damaged.
fn named(status: &ClusterStatus) -> BTreeSet<DamagedReplica> {
    status.damaged.iter().copied().collect()
}

/// Compares damaged and named replicas. Recovery does not read every replica. The drill fails if
/// none of many damaged replicas is named, or if an intact replica is named.
fn verify(
    damaged: &BTreeSet<DamagedReplica>,
    named: &BTreeSet<DamagedReplica>,
    report: &mut Report,
) {
    let found = damaged.intersection(named).count();
    let is_unnoticed = found == 0 && damaged.len() >= DETECTION_THRESHOLD;
    report.add(facts! {
        replicas_damaged: damaged.len(),
        replicas_named: found,
        servers_named: backups(named),
    });
    report.check(facts! {
        damage_unnoticed: if is_unnoticed { damaged.len() } else { 0 },
        accused_wrongly: named.difference(damaged).count(),
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica(segment: u64) -> DamagedReplica {
        DamagedReplica { backup: ServerId(2), master: ServerId(1), segment: SegmentId(segment) }
    }

    #[test]
    fn damage_that_nobody_names_and_blame_of_the_innocent_spoil_a_drill() {
        let set = |all: &[u64]| all.iter().map(|segment| replica(*segment)).collect();
        let counts = |damaged: &[u64], named: &[u64]| {
            let mut report = Report::new("corrupt");
            verify(&set(damaged), &set(named), &mut report);
            ["replicas_named", "damage_unnoticed", "accused_wrongly"]
                .map(|name| report.get(name).and_then(|count| count.as_u64()).unwrap())
        };
        assert_eq!(counts(&[], &[]), [0, 0, 0]);
        let many: Vec<u64> = (1..=DETECTION_THRESHOLD as u64).collect();
        assert_eq!(counts(&many, &[2]), [1, 0, 0]);
        assert_eq!(counts(&many, &[]), [0, DETECTION_THRESHOLD as u64, 0]);
        assert_eq!(counts(&many[1..], &[]), [0, 0, 0]);
        assert_eq!(counts(&[1], &[1, 2]), [1, 0, 1]);
        assert_eq!(counts(&[], &[2]), [0, 0, 1]);
    }
}
