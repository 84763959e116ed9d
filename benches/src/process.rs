//! Finds programs and starts them.
//!
//! # Invariants
//! 1. A child doesn't outlive this process, however this process ends (where `setpriv` exists).

use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use ramkeep_cluster::blocking::{Supervised, eventually};
use ramkeep_cluster::without_settings;

use crate::BenchResult;

/// Finds a program on `PATH`.
pub fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|dir| dir.join(program)).find(|file| file.is_file())
}

/// Finds another system's program on `PATH`, or fails with advice.
pub fn installed(program: &str) -> BenchResult<PathBuf> {
    find(program).ok_or_else(|| format!("{program} is not on PATH: install it").into())
}

/// Connects as soon as something listens there.
pub fn connect(address: SocketAddr) -> BenchResult<TcpStream> {
    let attempt = || TcpStream::connect(address).ok();
    Ok(eventually("a server to listen", attempt)?)
}

/// Starts a program with a piped standard output. Spaces separate the arguments.
pub fn spawn(program: &Path, arguments: &str) -> BenchResult<Supervised> {
    let spawned = Supervised::start(tethered(program).args(arguments.split_whitespace()));
    Ok(spawned.map_err(|e| format!("cannot start {}: {e}", program.display()))?)
}

/// What a program on `PATH` prints. It must succeed.
pub fn output(program: &str, arguments: &str) -> BenchResult<String> {
    let done = Command::new(installed(program)?).args(arguments.split_whitespace()).output()?;
    let [out, errors] = [&done.stdout, &done.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    if !done.status.success() {
        return Err(format!("{program} has failed: {out}{errors}").into());
    }
    Ok(out.trim().to_owned())
}

/// A command whose process leads a group, and ends with this process.
pub(crate) fn tethered(program: &Path) -> Command {
    let mut command = match find("setpriv") {
        Some(setpriv) => {
            let mut command = without_settings(setpriv);
            command.args(["--pdeathsig", "TERM", "--"]).arg(program);
            command
        }
        None => without_settings(program),
    };
    command.process_group(0);
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dropped_child_has_ended() {
        let sleep = find("sleep").unwrap();
        let child = spawn(&sleep, "1000").unwrap();
        let stat = format!("/proc/{}/stat", child.pid());
        assert!(std::fs::exists(&stat).unwrap());
        drop(child);
        assert!(!std::fs::exists(&stat).unwrap());
    }
}
