//! Controls the current process: its parent, resource limits, addresses, log and restart.

pub(crate) mod addresses;
pub(crate) mod contact;
pub(crate) mod data_watch;
pub(crate) mod growth;
pub(crate) mod known_coordinators;
pub(crate) mod sealing;
pub(crate) mod staying_stopped;
pub(crate) mod stopping;
pub(crate) mod systemd;
pub(crate) mod trace;

use std::os::unix::process::CommandExt;
use std::process::Command;

use ramkeep_backup::shell::boot_id;
use ramkeep_cluster::PARENT_REPORTS;
use ramkeep_command_runtime::machine::{self, raise_file_limit};
use ramkeep_command_runtime::{Failure, Size, StopSignals, spool};
use ramkeep_rpc::{ProcessHealth, clock};
use ramkeep_wire::limits::{MAX_CONNECTIONS, RESERVED_CONNECTIONS};
use ramkeep_wire::report::MachineReport;
use rustix::process::{
    DumpableBehavior, Pid, Resource, Rlimit, Signal, getppid, getrlimit, set_dumpable_behavior,
    set_parent_process_death_signal, setrlimit,
};

/// Asks the kernel to send `signal` to this process when `parent` ends.
///
/// The signal is sent when the thread that started this process ends, so a supervisor starts its
/// children from its main thread.
pub(crate) fn die_with(parent: i32, signal: Signal) -> Result<(), Failure> {
    set_parent_process_death_signal(Some(signal))
        .map_err(|error| Failure::new(format_args!("cannot watch the parent process: {error}")))?;
    // The parent may have ended before the signal was asked for.
    if getppid().map(Pid::as_raw_pid) == Some(parent) {
        Ok(())
    } else {
        Err(Failure::new("the process that started this one has ended; stopping too"))
    }
}

/// Disables core dumps of this process and its children, because dumps contain data and keys.
pub(crate) fn disable_core_dumps() {
    // A limit of 0 is ignored when dumps are piped to a program. A limit of 1 disables these too.
    const NONE: u64 = 1;
    let Rlimit { maximum, .. } = getrlimit(Resource::Core);
    let limit = Rlimit { current: Some(maximum.map_or(NONE, |max| max.min(NONE))), maximum };
    if let Err(error) = setrlimit(Resource::Core, limit) {
        tracing::warn!(%error, "cannot disable core dumps");
    }
}

/// Rules out a dump of this process also where the limit does not count: if dumps go to a socket, or
/// to a program while the hard limit is 0. Only root can then attach a debugger.
pub(crate) fn forbid_dumps() {
    if let Err(error) = set_dumpable_behavior(DumpableBehavior::NotDumpable) {
        tracing::warn!(%error, "cannot disable core dumps");
    }
}

/// File descriptors for the connections of one listener.
const FILES_PER_LISTENER: u64 = (MAX_CONNECTIONS + RESERVED_CONNECTIONS) as u64;
/// File descriptors for everything else.
const OTHER_FILES: u64 = 512;

fn files_needed(listeners: u64) -> u64 {
    listeners * FILES_PER_LISTENER + OTHER_FILES
}

/// Registers the report of this process's peak needs and its limits, for `ramkeep doctor`.
pub(crate) fn report_machine(listeners: u64, memory: Size) {
    ProcessHealth::report_machine(move || {
        let cgroups = machine::cgroup_limits().into_iter();
        Some(MachineReport {
            boot: boot_id().ok()?,
            files_allowed: getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX),
            files_needed: files_needed(listeners),
            memory_needed: memory.0,
            memory_installed: machine::installed().map(|size| size.0),
            cgroups: cgroups.map(|limit| (limit.inode, limit.size.0)).collect(),
            cores: usable_cores(),
            now_us: clock::wall().0,
        })
    });
}

/// Raises the limit of open files. Warns if it is too low for all connections of the listeners.
pub(crate) fn reserve_files_for_listeners(listeners: u64) {
    let needed = files_needed(listeners);
    match raise_file_limit() {
        Ok(allowed) if allowed >= needed => {}
        Ok(allowed) => tracing::warn!(
            allowed,
            needed,
            "the limit of open files is lower than all connections need: raise the hard limit (ulimit -Hn)"
        ),
        Err(why) => tracing::warn!(%why, needed, "the limit of open files stays as it is"),
    }
}

/// Sets the name that `ps` shows, which would be `exe` after [`reexec`].
pub(crate) fn set_name() {
    let _ = rustix::thread::set_name(c"ramkeep");
}

/// The cores that this process may use.
pub(crate) fn usable_cores() -> u32 {
    std::thread::available_parallelism().map_or(1, |cores| cores.get() as u32)
}

/// The command that has started this process.
pub(crate) fn same_command() -> Command {
    // This path names the running executable even if its file was replaced.
    let mut command = Command::new("/proc/self/exe");
    let mut arguments = std::env::args_os();
    if let Some(name) = arguments.next() {
        command.arg0(name);
    }
    command.args(arguments);
    command
}

/// Logs `why`, and executes this program again with the same arguments and the `further` ones. Memory, files
/// and sockets are dropped; the pid and the parent stay. Returns `Ok` only if a signal asks the process to end.
pub(crate) async fn reexec(
    signals: &mut StopSignals,
    why: &str,
    further: &[&str],
) -> Result<(), Failure> {
    signals.exit_at_once()?;
    // The new process would know nothing of a signal that has arrived already.
    if signals.pending().await.is_some() {
        return Ok(());
    }
    spool::log_line(format_args!("ramkeep: {why}"));
    spool::flush();
    let error = same_command().args(further).env_remove(PARENT_REPORTS).exec();
    Err(Failure::new(format_args!("cannot start again: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_of_another_parent_refuses_to_go_on() {
        assert!(die_with(1 << 22, Signal::TERM).is_err());
        set_parent_process_death_signal(None).unwrap();
    }
}
