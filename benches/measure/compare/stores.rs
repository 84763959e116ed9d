//! Starts a store, fills it, and runs `ramkeep bench` on it.

use std::any::Any;
use std::fs::File;
use std::path::PathBuf;

use clap::ValueEnum;
use ramkeep_benches::certificates::BenchCertificates;
use ramkeep_benches::cluster::{BenchCluster, FILL_ONLY, built, program, run};
use ramkeep_benches::directory::as_word;
use ramkeep_benches::process::spawn;
use ramkeep_benches::redis::{RedisNode, Rival};
use ramkeep_benches::throttle::SlowMachine;
use ramkeep_benches::{BenchResult, figure};
use ramkeep_cluster::ProcessRole;
use serde_json::Value;

use self::Contender::*;
use super::CompareArgs;
use super::tables::RowRuns;

/// About the bytes of a log entry beside its value.
const ENTRY_BYTES: f64 = 50.0;
/// These are well above the dead space that a master keeps under heavy overwrites (`docs/sizing.md`), so the cleaner has
/// begun when the measurement does.
const TURNOVER_WRITES_PER_KEY: f64 = 2.0;
const TURNOVER_BYTES_PER_MASTER: f64 = (192 << 20) as f64;

/// `Ramkeep` and `Front` have their table on one master. `Echo` stores nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Contender {
    Ramkeep,
    RamkeepTls,
    Spread,
    /// A spread one with the `ramkeep` in the folder that `BASELINE` names
    Baseline,
    SpreadOnSix,
    Front,
    SpreadFront,
    /// A spread one with `--unordered-pipelines`
    UnorderedFront,
    Redis,
    RedisTls,
    Valkey,
    RedisCluster,
    Echo,
}

impl Contender {
    /// Its name in `STORES`, in saved runs and in tables.
    pub(super) fn name(self) -> String {
        self.to_possible_value().expect("no store is skipped").get_name().to_owned()
    }

    fn machines(self) -> usize {
        if self == SpreadOnSix { 6 } else { 3 }
    }

    pub(super) fn rival(self) -> BenchResult<Option<Rival>> {
        match self {
            Redis | RedisTls | RedisCluster => Rival::redis().map(Some),
            Valkey => Rival::valkey().map(Some),
            _ => Ok(None),
        }
    }
}

/// The `ramkeep` of the servers of [`Baseline`], if there is one.
pub(super) fn baseline() -> Option<PathBuf> {
    let folder = std::env::var_os("BASELINE").filter(|folder| !folder.is_empty())?;
    Some(PathBuf::from(folder).join("ramkeep"))
}

/// The turn of one store in one round.
pub(super) struct StoreTurn<'a> {
    pub(super) args: &'a CompareArgs,
    pub(super) store: Contender,
    rows: &'a mut Vec<RowRuns>,
    pub(super) keys: u32,
    pub(super) value_bytes: u32,
    /// The memory of each master.
    pub(super) memory_mib: u32,
    pub(super) has_balancing: bool,
    pub(super) running: RunningStore,
}

#[derive(Default)]
pub(super) struct RunningStore {
    /// The flags that reach the keys without a front.
    pub(super) direct: String,
    front: Option<String>,
    server_pids: Vec<u32>,
    /// The processes, and then their files. Dropping them stops the store.
    owned: Vec<Box<dyn Any>>,
}

impl RunningStore {
    /// The part of this type, such as the [`BenchCluster`] of a Ramkeep.
    pub(super) fn part<T: Any>(&self) -> Option<&T> {
        self.owned.iter().find_map(|part| part.downcast_ref())
    }
}

impl<'a> StoreTurn<'a> {
    pub(super) fn new(args: &'a CompareArgs, store: Contender, rows: &'a mut Vec<RowRuns>) -> Self {
        Self {
            args,
            store,
            rows,
            keys: 300_000,
            value_bytes: 100,
            memory_mib: 1024,
            has_balancing: true,
            running: RunningStore::default(),
        }
    }

    /// Replaces the running store with a fresh and filled one. A rival's replicas get these flags.
    pub(super) fn start(&mut self, replica_flags: &str) -> BenchResult<()> {
        self.running = RunningStore::default();
        // Removing the last store's files would keep the disk busy during the next measurement.
        rustix::fs::syncfs(File::open(&self.args.scratch)?)?;
        match self.store.rival()? {
            Some(rival) if self.store == RedisTls => self.start_rival_with_tls(&rival)?,
            Some(rival) => self.start_rival(&rival, replica_flags)?,
            None if self.store == Echo => return self.start_echo(),
            None => self.start_ramkeep()?,
        }
        self.fill(match self.store {
            Spread | Baseline | SpreadOnSix | SpreadFront | UnorderedFront => "--spread",
            // A front keeps a new database together.
            Front => "--together",
            _ => "",
        })
    }

    fn start_echo(&mut self) -> BenchResult<()> {
        let echo = spawn(&built("bare_echo")?, "")?;
        self.running.direct = format!("--redis {}", echo.line()?);
        self.running.server_pids = vec![echo.pid()];
        self.running.owned = vec![Box::new(echo)];
        Ok(())
    }

    fn rival_flags(&self) -> String {
        let appends = if self.args.disk { "yes" } else { "no" };
        format!("--auto-aof-rewrite-percentage 0 --appendonly {appends}")
    }

    fn start_rival(&mut self, rival: &Rival, replica_flags: &str) -> BenchResult<()> {
        let flags = self.rival_flags();
        let replica = format!("{flags} {replica_flags}");
        let nodes = match self.store {
            RedisCluster => rival.start_cluster(&self.args.scratch, &flags)?,
            _ => rival.start(&self.args.scratch, [&flags, &replica, &replica])?,
        };
        self.adopt_rival(&format!("redis://{}", nodes[0].address), nodes);
        Ok(())
    }

    fn start_rival_with_tls(&mut self, rival: &Rival) -> BenchResult<()> {
        let scratch = &self.args.scratch;
        let certificates = BenchCertificates::create_in(scratch)?;
        let (address, nodes) = rival.start_with_tls(scratch, &self.rival_flags(), &certificates)?;
        let authority = format!("--redis-authority {}/authority.pem", certificates.holder);
        self.adopt_rival(&format!("rediss://{address} {authority}"), nodes);
        self.running.owned.push(Box::new(certificates));
        Ok(())
    }

    fn adopt_rival(&mut self, target: &str, nodes: Vec<RedisNode>) {
        self.running.direct = format!("--redis {target} --wait 2");
        self.running.server_pids = nodes.iter().map(|node| node.process.pid()).collect();
        self.running.owned = vec![Box::new(nodes)];
    }

    /// The servers replicate over TCP, as separate machines do.
    fn start_ramkeep(&mut self) -> BenchResult<()> {
        let files = tempfile::tempdir_in(&self.args.scratch)?;
        let resp = if matches!(self.store, Front | SpreadFront) { "--resp" } else { "" };
        let size = format!("--servers {} --memory {}MiB", self.store.machines(), self.memory_mib);
        let mut flags = format!("{size} --transport tcp {resp}");
        if self.args.disk {
            flags += &format!(" --data {}/data", as_word(files.path())?);
        }
        let certificates =
            (self.store == RamkeepTls).then(|| BenchCertificates::create_in(files.path()));
        let certificates = certificates.transpose()?;
        let mut credentials = String::new();
        if let Some(BenchCertificates { authority, holder, .. }) = &certificates {
            flags += &format!(" --encrypt --authority {authority}");
            credentials = format!("--encrypt --certificate {holder}");
        }
        let program = match self.store {
            Baseline => baseline().ok_or("the store baseline needs a folder in BASELINE")?,
            _ => program()?,
        };
        let mut cluster = BenchCluster::start_program(&program, &flags)?;
        if !self.has_balancing {
            cluster = cluster.without_balancing()?;
        }
        let up = &cluster.up;
        let running = &mut self.running;
        let coordinators = up.coordinators.join(",");
        running.direct = format!("--transport tcp --coordinators {coordinators} {credentials}");
        let unordered = (self.store == UnorderedFront)
            .then(|| cluster.start_beside("resp --transport tcp --unordered-pipelines"));
        let unordered = unordered.transpose()?;
        let front = unordered.as_ref().map(|(_, announced)| announced.address.clone());
        if let Some(front) = front.or_else(|| Some(cluster.front().ok()?.to_string())) {
            // Strings are plain objects, and the client crate loads them faster.
            running.direct += " --table db0";
            running.front = Some(format!("--redis redis://{front}"));
        }
        let servers = up.of_role(ProcessRole::Server).chain(up.of_role(ProcessRole::Resp));
        running.server_pids = servers.map(|server| server.pid).collect();
        running.owned =
            vec![Box::new(unordered), Box::new(cluster), Box::new(certificates), Box::new(files)];
        Ok(())
    }

    /// Deals the store's processes out to slow machines. The coordinators are on none of them.
    pub(super) fn slow_down(&mut self) -> BenchResult<()> {
        let machines = self.store.machines();
        for first in 0..machines {
            let pids = self.running.server_pids.iter().copied().skip(first).step_by(machines);
            self.running.owned.push(Box::new(SlowMachine::of(pids)?));
        }
        Ok(())
    }

    pub(super) fn fill(&self, flags: &str) -> BenchResult<()> {
        self.bench(&format!("{} {FILL_ONLY} {flags}", self.running.direct)).map(drop)
    }

    /// Overwrites until each log is well past its limit of dead space, so that the next writes pay
    /// for cleaning. The cleaner's counters cannot tell when to stop, because they also rise below that
    /// limit. A rival keeps no dead space, so it gets only the least writes of one master.
    pub(super) fn turn_over(&self, tasks: u32) -> BenchResult<()> {
        let load = format!("--workload write --depth {tasks} --warm-up 0s --seconds 1");
        let entry_bytes = f64::from(self.value_bytes) + ENTRY_BYTES;
        let is_rival = self.running.part::<Vec<RedisNode>>().is_some();
        let writes_per_key = if is_rival { 0.0 } else { TURNOVER_WRITES_PER_KEY };
        let mut writes = 0.0;
        let mut masters = 1.0;
        while writes < f64::from(self.keys) * writes_per_key
            || writes * entry_bytes < masters * TURNOVER_BYTES_PER_MASTER
        {
            let run = self.load(&self.running.direct, &load)?;
            writes += figure(&run, "/operations");
            masters = figure(&run, "/store/masters").max(1.0);
        }
        Ok(())
    }

    /// Adds a run with these flags to a row.
    pub(super) fn measure(&mut self, row: &str, flags: &str) -> BenchResult<()> {
        self.record(row, self.warm_run(flags)?)
    }

    /// A run with these flags, after a short warm-up.
    pub(super) fn warm_run(&self, flags: &str) -> BenchResult<Value> {
        let target = self.running.front.as_ref().unwrap_or(&self.running.direct);
        self.load(target, &format!("--warm-up 200ms {flags}"))
    }

    /// Saves a run at once, so that a later failure does not lose it.
    pub(super) fn record(&mut self, name: &str, mut run: Value) -> BenchResult<()> {
        run["name"] = self.store.name().into();
        let row = match self.rows.iter().position(|row| row.name == name) {
            Some(at) => &mut self.rows[at],
            None => self.rows.push_mut(RowRuns { name: name.to_owned(), runs: Vec::new() }),
        };
        row.runs.push(run);
        row.save(&self.args.folder)
    }

    /// The first run that a store has added to a row.
    pub(super) fn first_run(&self, row: &str, store: Contender) -> Option<&Value> {
        self.rows.iter().find(|it| it.name == row)?.of(store).next()
    }

    /// With one seed for all, every run would choose the same keys.
    pub(super) fn load(&self, target: &str, flags: &str) -> BenchResult<Value> {
        self.bench(&format!("{target} --no-fill --seed {} {flags}", fastrand::u16(..)))
    }

    fn bench(&self, flags: &str) -> BenchResult<Value> {
        let pids = Vec::from_iter(self.running.server_pids.iter().map(u32::to_string)).join(",");
        let data = format!("--keys {} --value-size {}", self.keys, self.value_bytes);
        run(&format!("bench {data} --server-pids {pids} {} {flags}", self.args.flags.join(" ")))
    }
}
