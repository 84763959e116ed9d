//! Injects faults, and watches the recovery until all tablets are served again.

use std::path::Path;
use std::time::{Duration, Instant};

use ramkeep_cluster::watch::{LeaderStatus, STATUS_POLL_INTERVAL, WAIT_TIMEOUT, state};
use ramkeep_command_runtime::Failure;
use ramkeep_monitor::adoptions::adopted;
use ramkeep_monitor::figures::up_servers;
use ramkeep_wire::coordinator::{ClusterStatus, ServerState, TabletState};
use ramkeep_wire::plural;
use rustix::process::Signal;
use serde_json::{Map, Value};
use tokio::task::JoinSet;

use super::counts::ms;
use super::down::Down;
use super::healing::{lacking, newest_list, until_whole};
use super::picture::{Part, REPAIR};
use super::report::{Facts, facts};
use super::steps::{RecoverySteps, phases};
use super::testbed::Testbed;
use super::timeline::Timeline;
use super::workload::{ClusterAccess, KeyGroup, TABLE};

/// How long a recovery must be reported as stuck before the drill stops waiting.
const STUCK_TIMEOUT: Duration = Duration::from_secs(5);

/// Polling interval during a recovery. Each poll connects to all coordinators, which takes CPU time
/// from the recovery.
const POLL_INTERVAL: Duration = Duration::from_millis(15);

/// A fault that a drill injects.
#[derive(Clone, Copy, Debug)]
pub(crate) enum DrillFault {
    /// Kills the server with this index.
    Server(usize),
    /// Stops the server with this index, so that it falls silent and closes no connection.
    Hang(usize),
    /// Sends SIGTERM to the server with this index, so that it leaves.
    Terminate(usize),
    /// Kills the leader; it is started again when all is recovered.
    Leader,
    /// Kills every process, and starts all of them again at once.
    Everything,
}

/// Faults that are recovered together.
#[derive(Default)]
pub(crate) struct FaultBatch {
    /// Faults to inject without a pause between them.
    pub(crate) at_once: Vec<DrillFault>,
    /// Faults to inject during the recovery, from the last to the first.
    pub(crate) while_recovering: Vec<DrillFault>,
    /// A victim that restarts at once with older frames.
    pub(crate) stale_restart: Option<StaleRestart>,
    /// Wait until every segment has all its copies again.
    pub(crate) heal: bool,
    /// Stop waiting if the status reports the recovery as stuck, with a reason.
    pub(crate) may_stay_down: bool,
    /// Return while a standby still copies what it has taken over.
    pub(crate) leaves_copying: bool,
    /// Do not wait for a whole cluster, because the next fault should meet the repair.
    pub(crate) leaves_repair: bool,
}

/// The restart of a victim with older frames.
pub(crate) struct StaleRestart {
    /// The victim's index.
    pub(crate) at: usize,
    /// Runs before the restart.
    pub(crate) prepare: DirectoryChange,
}

/// Changes the directory of a process that is down.
type DirectoryChange = Box<dyn FnOnce(&Path) -> Result<(), Failure>>;

/// The measurements of a batch of faults.
#[derive(Debug, Default)]
pub(crate) struct FaultOutcome {
    pub(crate) crashes: Vec<RecoveredCrash>,
    /// Time from killing everything until all processes ran again.
    pub(crate) restart: Duration,
    /// From the end of the outage until every segment had all its copies. Only set with `heal`.
    pub(crate) healing: Option<(Instant, Instant)>,
}

/// The measurements of one crash. Durations start at the kill.
#[derive(Debug)]
pub(crate) struct RecoveredCrash {
    pub(crate) id: u64,
    pub(crate) killed: Instant,
    /// Until the crash was declared.
    detect: Duration,
    /// Until the first read of the server's keys succeeded.
    first_read: Duration,
    /// Until its tablets had new owners or, for a backup, its replicas were replaced.
    recover: Duration,
    /// Until the leader reported every tablet as served.
    served: Duration,
    /// Until all probe keys were read and every tablet was served.
    unavailable: Duration,
    parts: Vec<Part>,
    /// Whether its standby took over. Otherwise the recovery was scattered.
    pub(crate) is_takeover: bool,
    /// From the end of the outage until the standby had copied the data, if the drill waited for that.
    pub(crate) copying: Option<Duration>,
}

impl RecoveredCrash {
    /// Adds its phases to the picture, up to the time at which the cluster was `whole`.
    fn draw(&self, timeline: Timeline, whole: Option<Instant>) {
        phases(&self.parts).into_iter().for_each(|part| timeline.part(part));
        // A backup has no outage, and its parts have the repair.
        if let Some(to) = whole.filter(|_| !self.unavailable.is_zero()) {
            timeline.part(Part { name: REPAIR, from: self.killed + self.unavailable, to });
        }
    }
}

impl FaultOutcome {
    /// The maximum of each duration, and the parts of the longest outage.
    pub(crate) fn facts(&self) -> Facts {
        let longest = |of: fn(&RecoveredCrash) -> Duration| {
            let longest = self.crashes.iter().map(of).max();
            ms(longest.unwrap_or_default())
        };
        let victims: Vec<u64> = self.crashes.iter().map(|crash| crash.id).collect();
        let mut facts = facts! {
            victims: victims,
            detect_ms: longest(|crash| crash.detect),
            first_read_ms: longest(|crash| crash.first_read),
            recover_ms: longest(|crash| crash.recover),
            served_ms: longest(|crash| crash.served),
        };
        let worst = self.crashes.iter().max_by_key(|crash| crash.unavailable);
        if let Some(worst) = worst {
            let parts = worst.parts.iter();
            let parts = parts.map(|part| (part.name.to_owned(), ms(part.to - part.from).into()));
            facts.extend(facts! { parts_ms: parts.collect::<Map<String, Value>>() });
            if worst.unavailable > Duration::ZERO {
                facts.extend(facts! { unavailable_ms: ms(worst.unavailable) });
            }
        }
        facts
    }
}

struct WatchedCrash {
    id: u64,
    is_backup: bool,
    killed: Instant,
    steps: RecoverySteps,
    is_takeover: bool,
    /// Yields when the first and the last probe key was read. Empty if the server owned no keys.
    reads: JoinSet<Result<(Instant, Instant), Failure>>,
}

struct RecoveryWatch<'a> {
    testbed: &'a mut Testbed,
    crashes: Vec<WatchedCrash>,
    /// The time of the latest fault.
    since: Instant,
    /// Since when the recoveries of all unserved tablets are reported as stuck.
    stuck: Option<Instant>,
    restart: Duration,
}

impl Testbed {
    /// Kills the server with this index, and waits for its recovery.
    pub(crate) async fn crash(&mut self, at: usize) -> Result<FaultOutcome, Failure> {
        let mut faults = FaultBatch::default();
        faults.at_once.push(DrillFault::Server(at));
        self.inject(faults).await
    }

    /// Kills a server, and restarts it after its recovery. The drill goes on while the copies are restored.
    pub(crate) async fn crash_and_restart(&mut self, at: usize) -> Result<(), Failure> {
        let at_once = vec![DrillFault::Server(at)];
        self.inject(FaultBatch { at_once, leaves_repair: true, ..FaultBatch::default() }).await?;
        Ok(self.cluster.servers[at].restart().await?)
    }

    /// Stops the server with this index, waits for its recovery, and then kills it.
    pub(crate) async fn hang(&mut self, at: usize) -> Result<FaultOutcome, Failure> {
        let mut faults = FaultBatch::default();
        faults.at_once.push(DrillFault::Hang(at));
        let outcome = self.inject(faults).await;
        self.end_victim(at).await?;
        outcome
    }

    /// Kills a victim that was only stopped, unless it has been restarted.
    pub(crate) async fn end_victim(&mut self, at: usize) -> Result<(), Failure> {
        if self.cluster.gone.contains(&self.cluster.servers[at].announcement.id) {
            self.cluster.kill_server(at).await?;
        }
        Ok(())
    }

    /// Injects the faults, and waits until all tablets are served and the workload makes progress.
    pub(crate) async fn inject(&mut self, faults: FaultBatch) -> Result<FaultOutcome, Failure> {
        if !self.down.is_empty() {
            return Err(Failure::new("tablets are down since an earlier fault"));
        }
        // A master that has not heard of the crash reports no missing copy. So only reports with a
        // newer server list than this will count.
        let known = newest_list(&self.cluster.leader().await?.status);
        self.timeline.begin_picture();
        let mut watch = RecoveryWatch {
            testbed: self,
            crashes: Vec::new(),
            since: Instant::now(),
            stuck: None,
            restart: Duration::ZERO,
        };
        for fault in faults.at_once {
            watch.inject(fault).await?;
        }
        if let Some(stale_restart) = faults.stale_restart {
            watch.restart_stale(stale_restart).await?;
        }
        let (served, down) =
            watch.until_served(faults.while_recovering, faults.may_stay_down).await?;
        watch.testbed.cluster.restart_dead_coordinators().await?;
        let repairs = down.is_empty() && !faults.leaves_repair;
        if repairs {
            watch.restart_needed_servers().await?;
        }
        let mut copied = None;
        if down.is_empty() && !faults.leaves_copying {
            copied = watch.until_copied().await?;
        }
        let mut healed = None;
        if faults.heal {
            healed = Some(watch.until_healed(known).await?);
        }
        let mut whole = None;
        if repairs {
            whole = watch.until_whole(known).await?;
        }
        let mut crashes = Vec::new();
        for crash in watch.crashes {
            crashes.push(match healed {
                Some(healed) if crash.is_backup => crash.end_of_backup(served, healed),
                _ => crash.end(served, copied, down.is_empty()).await?,
            });
        }
        let restart = watch.restart;
        let worst = crashes.iter().max_by_key(|crash| crash.unavailable);
        if let Some(crash) = worst {
            crash.draw(self.timeline, whole);
        }
        let over = crashes.iter().map(|crash| crash.killed + crash.unavailable);
        let over = over.max().unwrap_or(served).max(served);
        let gone = &self.cluster.gone;
        let is_whole = |group: &KeyGroup| down.is_empty() || !gone.contains(&group.owner.0);
        self.workload.progress(is_whole).await?;
        self.down = down;
        Ok(FaultOutcome {
            crashes,
            restart,
            healing: healed.map(|healed| (over, healed.max(over))),
        })
    }
}

impl RecoveryWatch<'_> {
    async fn inject(&mut self, fault: DrillFault) -> Result<(), Failure> {
        let timeline = self.testbed.timeline;
        let shared = self.testbed.workload.shared.clone();
        self.since = Instant::now();
        match fault {
            DrillFault::Server(at) => {
                let is_backup = self.testbed.cluster.servers[at].is_backup();
                let id = self.testbed.cluster.kill_server(at).await?;
                timeline.record(self.since, format_args!("server {id} killed"));
                self.watch_crash(id, is_backup, shared.of(id));
            }
            DrillFault::Hang(at) | DrillFault::Terminate(at) => {
                let (signal, what) = match fault {
                    DrillFault::Hang(_) => (Signal::STOP, "stopped"),
                    _ => (Signal::TERM, "terminated"),
                };
                let server = &self.testbed.cluster.servers[at];
                let id = server.announcement.id;
                let is_backup = server.is_backup();
                server.signal(signal)?;
                self.testbed.cluster.gone.insert(id);
                timeline.record(self.since, format_args!("server {id} {what}"));
                self.watch_crash(id, is_backup, shared.of(id));
            }
            DrillFault::Leader => {
                let leader = self.testbed.cluster.leader().await?.status.leader;
                self.since = Instant::now();
                self.testbed.cluster.coordinator(leader.0)?.kill().await?;
                timeline.record(self.since, format_args!("leader {leader} killed"));
            }
            DrillFault::Everything => {
                let cluster = &mut self.testbed.cluster;
                let old = cluster.servers.iter().map(|server| server.announcement.id);
                let old: Vec<u64> = old.collect();
                cluster.kill_everything().await?;
                timeline.record(self.since, "everything killed");
                cluster.restart_everything().await?;
                self.restart = self.restart.max(self.since.elapsed());
                timeline.record(Instant::now(), "started again");
                for (at, id) in old.into_iter().enumerate() {
                    self.watch_crash(id, false, shared.groups.get(at));
                }
            }
        }
        Ok(())
    }

    /// Starts to measure when a killed server's keys are served again.
    fn watch_crash(&mut self, id: u64, is_backup: bool, keys: Option<&KeyGroup>) {
        let mut reads = JoinSet::new();
        if let Some(group) = keys {
            reads.spawn(read_probes(self.testbed.access.clone(), group.probes.clone()));
        }
        self.crashes.push(WatchedCrash {
            id,
            is_backup,
            killed: self.since,
            steps: RecoverySteps::default(),
            is_takeover: false,
            reads,
        });
    }

    async fn restart_stale(&mut self, restart: StaleRestart) -> Result<(), Failure> {
        let StaleRestart { at, prepare } = restart;
        prepare(self.testbed.cluster.servers[at].directory())?;
        self.restart(at).await
    }

    /// Restarts victims as long as the other servers are too few for all copies.
    async fn restart_needed_servers(&mut self) -> Result<(), Failure> {
        let cluster = &self.testbed.cluster;
        let status = cluster.leader().await?.status;
        let needed =
            (usize::from(status.settings.replicas) + 1).saturating_sub(up_servers(&status).count());
        let index_of = |crash: &WatchedCrash| {
            cluster.servers.iter().position(|it| it.announcement.id == crash.id)
        };
        for at in Vec::from_iter(self.crashes.iter().rev().filter_map(index_of).take(needed)) {
            self.testbed.cluster.kill_server(at).await?;
            self.restart(at).await?;
        }
        Ok(())
    }

    /// Waits until the cluster is whole, and returns that time. If it lacks the room, the report says so.
    async fn until_whole(&mut self, known: u64) -> Result<Option<Instant>, Failure> {
        let testbed = &mut *self.testbed;
        if let Some(why) = until_whole(&testbed.cluster, known).await? {
            // Only a lack of room excuses that.
            if testbed.cluster.leader().await?.status.shortages.is_empty() {
                return Err(Failure::new(format_args!(
                    "the repair has come to a standstill: {why}"
                )));
            }
            testbed.report.add(facts! { not_whole: why });
            return Ok(None);
        }
        let now = Instant::now();
        testbed.timeline.record(now, "whole: all data has its copies again");
        testbed.record_repair(self.since);
        Ok(Some(now))
    }

    async fn restart(&mut self, at: usize) -> Result<(), Failure> {
        let member = &mut self.testbed.cluster.servers[at];
        let old = member.announcement.id;
        member.restart().await?;
        let now = Instant::now();
        let new = member.announcement.id;
        let timeline = self.testbed.timeline;
        timeline.tell(now, format_args!("server {old} back as server {new}"));
        Ok(())
    }

    /// Waits until every tablet is served, or gives up. Returns the time and the unserved tablets.
    async fn until_served(
        &mut self,
        mut next: Vec<DrillFault>,
        may_stay_down: bool,
    ) -> Result<(Instant, Down), Failure> {
        loop {
            let asked = Instant::now();
            let led = self.testbed.cluster.leader().await?;
            self.record_steps(&led);
            if let Some(fault) = next.pop_if(|fault| is_disturbed_by(&led.status, *fault)) {
                self.inject(fault).await?;
                continue;
            }
            let down = Down::of(&led.status, &self.testbed.cluster.gone);
            // A backup has no tablets, so served tablets alone do not show that its crash was
            // noticed.
            let all_detected = self.crashes.iter().all(|crash| crash.steps.detected().is_some());
            if all_detected && (down.is_empty() || self.gives_up(&down, may_stay_down)) {
                self.record_served(&led, &down);
                if next.is_empty() {
                    return Ok((led.at, down));
                }
                return Err(Failure::new(
                    "the recovery was over before it could be disturbed; use a larger --size",
                ));
            }
            if !all_detected && self.since.elapsed() > WAIT_TIMEOUT {
                let what = format_args!("the crash was not declared within {WAIT_TIMEOUT:?}");
                return Err(Failure::new(what));
            }
            // A fault that is still to come must not miss the recovery.
            let pause = if next.is_empty() { POLL_INTERVAL } else { STATUS_POLL_INTERVAL };
            // A large status is expensive: use at most half of the leader's time.
            tokio::time::sleep(pause.max(asked.elapsed())).await;
        }
    }

    /// Adds new recovery steps to the timeline.
    fn record_steps(&mut self, led: &LeaderStatus) {
        let timeline = self.testbed.timeline;
        let reports = || led.status.recovered.iter().chain(&led.status.recoveries);
        for crash in &mut self.crashes {
            let id = crash.id;
            let mut events = Vec::new();
            for report in reports().filter(|report| report.master.0 == id) {
                events.extend(crash.steps.record(led.at, report));
            }
            if state(&led.status, id) == Some(ServerState::Crashed) {
                events.extend(crash.steps.detect(led.at));
            }
            for (at, what) in events {
                timeline.detail(at, format_args!("server {id} {what}"));
            }
            if !crash.is_takeover && adopted(&led.status).any(|master| master.0 == id) {
                crash.is_takeover = true;
                let at = crash.steps.committed().unwrap_or(led.at);
                timeline.tell(at, format_args!("the standby of server {id} has taken over"));
            }
        }
    }

    /// Waits until standbys have copied the adopted data. Returns that time, if any took over.
    async fn until_copied(&self) -> Result<Option<Instant>, Failure> {
        let copied = self.testbed.until_copied().await?;
        if self.crashes.iter().all(|crash| !crash.is_takeover) {
            return Ok(None);
        }
        self.testbed.timeline.detail(copied, "copied: no standby serves adopted segments any more");
        Ok(Some(copied))
    }

    /// Whether to stop waiting for the tablets that are down.
    fn gives_up(&mut self, down: &Down, may_stay_down: bool) -> bool {
        self.stuck = match down.unexplained() {
            0 => self.stuck.or(Some(Instant::now())),
            _ => None,
        };
        let is_settled = self.stuck.is_some_and(|since| since.elapsed() > STUCK_TIMEOUT);
        may_stay_down && is_settled || self.since.elapsed() > WAIT_TIMEOUT
    }

    fn record_served(&self, led: &LeaderStatus, down: &Down) {
        let tablets = led.status.count_tablets(|_| true);
        let what = match (down.count(), down.reasons()) {
            (0, _) => "the leader reports all tablets as served".to_owned(),
            (count, why) => format!("{count} of {tablets} tablets are not served: {why}"),
        };
        self.testbed.timeline.tell(led.at, what);
    }

    /// Waits until all masters have a server list newer than `known` and report no missing copies.
    async fn until_healed(&self, known: u64) -> Result<Instant, Failure> {
        let mut progress = (u32::MAX, Instant::now());
        loop {
            let led = self.testbed.cluster.leader().await?;
            let lacking = lacking(&led.status, known).unwrap_or(u32::MAX);
            if lacking == 0 {
                let what = "replicated anew: every segment has all its copies again";
                self.testbed.timeline.detail(led.at, what);
                return Ok(led.at);
            }
            // Healing takes longer with more data, so only a standstill times out.
            if lacking < progress.0 {
                progress = (lacking, led.at);
            } else if progress.1.elapsed() > WAIT_TIMEOUT {
                return Err(Failure::new(format_args!(
                    "{} a copy, as many as {WAIT_TIMEOUT:?} ago",
                    plural::count_with(lacking, "segment lacks", "segments lack")
                )));
            }
            tokio::time::sleep(STATUS_POLL_INTERVAL).await;
        }
    }
}

/// Whether this fault would now interrupt a recovery.
fn is_disturbed_by(status: &ClusterStatus, fault: DrillFault) -> bool {
    let mut tablets = status.tablets.iter();
    match fault {
        DrillFault::Everything => tablets.any(|tablets| tablets.state == TabletState::Recovering),
        _ => !status.recoveries.is_empty(),
    }
}

impl WatchedCrash {
    /// Completes the measurements. `served` is when all tablets were served or the drill gave up.
    async fn end(
        mut self,
        served: Instant,
        copied: Option<Instant>,
        is_whole: bool,
    ) -> Result<RecoveredCrash, Failure> {
        self.steps.close(served);
        let committed = self.steps.committed().unwrap_or(served);
        let (first, last) = match is_whole {
            false => (served, served),
            true => match self.reads.join_next().await {
                Some(read) => read??,
                None => (committed, committed),
            },
        };
        // A server that got SIGTERM may have answered the first reads itself.
        let has_waited = Some(first) >= self.steps.detected();
        let first = if has_waited { first } else { served };
        // A standby gets all tablets together, and the reads show that sooner than the next status does.
        let served = if self.is_takeover && has_waited && last > committed {
            served.min(last)
        } else {
            served
        };
        let last = last.max(served);
        let after = |at: Instant| at.duration_since(self.killed);
        Ok(RecoveredCrash {
            id: self.id,
            killed: self.killed,
            detect: self.steps.detected().map_or(Duration::ZERO, after),
            first_read: after(first),
            recover: after(committed),
            served: after(served),
            unavailable: after(last),
            parts: self.steps.parts(self.killed, last),
            is_takeover: self.is_takeover,
            copying: copied.filter(|_| self.is_takeover).map(|at| at.duration_since(served)),
        })
    }

    /// Completes the measurements for a backup, which had replicas but no tablets.
    fn end_of_backup(self, detected: Instant, healed: Instant) -> RecoveredCrash {
        let part = |name, from, to| Part { name, from, to };
        RecoveredCrash {
            id: self.id,
            killed: self.killed,
            detect: detected.duration_since(self.killed),
            first_read: Duration::ZERO,
            recover: healed.duration_since(self.killed),
            served: Duration::ZERO,
            unavailable: Duration::ZERO,
            parts: vec![part("detect", self.killed, detected), part("copy", detected, healed)],
            is_takeover: false,
            copying: None,
        }
    }
}

/// Reads the probe keys of a killed server. Returns when the first and the last read succeeded.
async fn read_probes(
    access: ClusterAccess,
    probes: Vec<String>,
) -> Result<(Instant, Instant), Failure> {
    let client = access.connect().await?.with_deadline(WAIT_TIMEOUT);
    let table = client.open_table(TABLE).await?;
    let mut reads = JoinSet::new();
    for probe in probes {
        let table = table.clone();
        reads.spawn(async move { table.read(&probe).await.map(|_| Instant::now()) });
    }
    let read = reads.join_all().await;
    let read: Vec<Instant> = read.into_iter().collect::<Result<_, _>>()?;
    let now = Instant::now();
    let first = read.iter().min();
    let last = read.iter().max();
    Ok((*first.unwrap_or(&now), *last.unwrap_or(&now)))
}
