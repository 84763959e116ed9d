//! A Ramkeep cluster of real processes, as `ramkeep up` starts it.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ramkeep_cluster::blocking::Supervised;
use ramkeep_cluster::{Announcement, Binary, ProcessRole, Up};
use serde_json::Value;

use crate::BenchResult;
use crate::process::spawn;

/// After this time the status has the servers' newest figures.
pub const HEARTBEATS: Duration = Duration::from_millis(300);
/// With these flags, `ramkeep bench` writes each key once, and idles for longer than [`HEARTBEATS`].
pub const FILL_ONLY: &str = "--rate 0 --warm-up 0s --seconds 1";

/// A running cluster, gone when it is dropped.
pub struct BenchCluster {
    /// Its processes, and where its coordinators listen.
    pub up: Up,
}

impl BenchCluster {
    /// Starts `ramkeep up` with these flags, and waits until the cluster is ready.
    pub fn start(flags: &str) -> BenchResult<Self> {
        Self::start_program(&program()?, flags)
    }

    /// Does what [`Self::start`] does, with another `ramkeep`.
    pub fn start_program(program: &Path, flags: &str) -> BenchResult<Self> {
        let process = spawn(program, &format!("{} {flags}", Up::ARGUMENTS.join(" ")))?;
        Ok(Self { up: Up::adopt(&Binary::new(program), process)? })
    }

    /// Turns balancing off, so that no move disturbs a measurement, and each table is spread from
    /// its first key.
    pub fn without_balancing(self) -> BenchResult<Self> {
        self.run("balance off").map(|_| self)
    }

    /// Starts one more process for this cluster, on a free port.
    pub fn start_beside(&self, command: &str) -> BenchResult<(Supervised, Announcement)> {
        let coordinators = self.up.coordinators.join(",");
        let arguments =
            format!("{command} --json --listen 127.0.0.1:0 --coordinators {coordinators}");
        let process = spawn(self.up.binary.path(), &arguments)?;
        let announcement = Announcement::parse(&process.line()?);
        Ok((process, announcement.ok_or("a process has not announced itself")?))
    }

    /// Where the front of `--resp` listens.
    pub fn front(&self) -> BenchResult<SocketAddr> {
        let found = self.up.of_role(ProcessRole::Resp).next();
        Ok(found.ok_or("the cluster has no front")?.address.parse()?)
    }

    /// The process ids of the whole cluster, with that of `ramkeep up`.
    #[must_use]
    pub fn all_pids(&self) -> Vec<u32> {
        let pids = self.up.members.iter().map(|member| member.pid);
        pids.chain([self.up.process.pid()]).collect()
    }

    /// What a `ramkeep` command prints as JSON when it is run on this cluster.
    pub fn run(&self, command: &str) -> BenchResult<Value> {
        run(&format!("{command} --coordinators {}", self.up.coordinators.join(",")))
    }

    /// Figures of all masters together, by their paths below `memory` in the status.
    pub fn memory<const N: usize>(&self, paths: [&str; N]) -> BenchResult<[f64; N]> {
        let status = self.run("status")?;
        let mut figures = [0.0; N];
        for (figure, path) in figures.iter_mut().zip(paths) {
            let found = status.pointer(&format!("/memory/{path}"));
            let found = found.and_then(Value::as_f64);
            *figure = found.ok_or_else(|| format!("the status has no memory/{path}"))?;
        }
        Ok(figures)
    }

    /// Writes each of the first keys of `ramkeep bench` once. The status shows them afterwards.
    pub fn fill(&self, keys: u64, value_bytes: u64) -> BenchResult<()> {
        self.run(&format!("bench --keys {keys} --value-size {value_bytes} {FILL_ONLY}")).map(drop)
    }

    /// Overwrites with these flags of `ramkeep bench` until all writes since the start have filled
    /// the masters' memory `laps` times.
    pub fn age(&self, load: &str, laps: f64) -> BenchResult<()> {
        loop {
            let [written, limit] = self.memory(["cleaning/written", "limit"])?;
            if written >= laps * limit {
                return Ok(());
            }
            // With one seed for all, every run would overwrite the same keys.
            self.run(&format!("bench {load} --no-fill --seconds 2 --seed {written}"))?;
        }
    }
}

/// What a `ramkeep` command prints as JSON. The report of an overloaded benchmark is a result too.
///
/// # Errors
/// If the command fails; it has said why on standard error.
pub fn run(command: &str) -> BenchResult<Value> {
    run_with(command, &[])
}

/// Does what [`run`] does, with these paths as the last arguments.
pub fn run_with(command: &str, paths: &[PathBuf]) -> BenchResult<Value> {
    let mut ramkeep = Binary::new(program()?).command();
    let done = ramkeep.args(command.split_whitespace()).args(paths).arg("--json").output()?;
    eprint!("{}", String::from_utf8_lossy(&done.stderr));
    let report: Value = serde_json::from_slice(&done.stdout).unwrap_or_default();
    let last = report["sweep"].as_array().and_then(|steps| steps.last()).unwrap_or(&report);
    if done.status.success() || last["overloaded"] == true && last["errors"] == 0 {
        return Ok(report);
    }
    Err(format!("`ramkeep {command}` failed").into())
}

/// The `ramkeep` that is measured.
pub fn program() -> BenchResult<PathBuf> {
    built("ramkeep")
}

/// A program in the folder that `BINARIES` names, or else beside this program.
pub fn built(name: &str) -> BenchResult<PathBuf> {
    let file = match std::env::var_os("BINARIES").filter(|folder| !folder.is_empty()) {
        Some(folder) => PathBuf::from(folder).join(name),
        None => std::env::current_exe()?.with_file_name(name),
    };
    let advice = "run `cargo build --release --workspace`";
    Ok(file.canonicalize().map_err(|error| format!("{}: {error}; {advice}", file.display()))?)
}
