//! The flags of `ramkeep lock`, and what it does with signals.

use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::Command;

use ramkeep_cluster::blocking::{Supervised, is_gone};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;

use super::waiting::{LONG, add_table, await_waiters, with_table};
use crate::harness::{Cluster, await_that, ramkeep, send, suspend};
use crate::support::{exit_status, single_server};

/// Lets a shell in a process group of its own run `before`, and then become a `lock` that runs `script`.
fn lock_after(cluster: &Cluster, before: &str, script: &str) -> Supervised {
    let line =
        format!("{before}\nexec \"$0\" lock t k --ttl 10m --coordinators $1 -- sh -c \"$2\"");
    let mut command = Command::new("env");
    command.args(["--default-signal", "sh", "-c", &line]).arg(ramkeep().get_program());
    Supervised::start(command.args([&cluster.coordinators, script]).process_group(0)).unwrap()
}

#[test]
#[ignore = "long"]
fn a_waiter_that_gives_up_names_the_holder_and_leaves_nothing() {
    let (cluster, table) = with_table("3");
    let cases = [
        ("--no-wait", 3, "rejected"),
        ("--timeout=300ms", 4, "timeout"),
        ("--timeout=0s", 4, "timeout"),
    ];
    let guard = table.lock("k", LONG).unwrap();
    let holder = cluster.run(&["get", "t", "k"]).stdout();
    assert!(holder.starts_with(&format!("pid {} on ", std::process::id())), "{holder}");
    for (flag, code, kind) in cases {
        let refused = cluster.run(&["--json", "lock", "t", "k", flag, "--", "echo", "ran"]);
        refused.assert_failed(code, holder.trim());
        assert_eq!(serde_json::from_str::<Value>(&refused.stderr()).unwrap()["error"], kind);
        assert_eq!((refused.stdout().as_str(), table.scan().count()), ("", 1));
    }
    assert!(guard.release().unwrap());
    for flag in ["--no-wait", "--timeout=0s", "--timeout=10m"] {
        assert_eq!(cluster.run(&["lock", "t", "k", flag, "--", "sh", "-c", "exit 42"]).code(), 42);
    }
}

#[test]
fn each_signal_reaches_the_command_once_and_the_lock_stays() {
    let (cluster, table) = add_table(single_server());
    let script = "for name in HUP INT QUIT USR1 USR2 ALRM; do trap \"echo $name\" $name; done
        echo holds; while :; do sleep 0.05; done";
    let mut holder = lock_after(&cluster, "", script);
    let pid = holder.pid() as i32;
    assert_eq!(holder.line().unwrap(), "holds");
    // While `lock` sleeps, a second copy cannot merge with the first.
    suspend(pid);
    kill_process_group(Pid::from_child(&holder.child), Signal::INT).unwrap();
    assert_eq!(holder.line().unwrap(), "INT");
    send(pid, Signal::CONT);
    let signals =
        [Signal::QUIT, Signal::USR1, Signal::USR2, Signal::ALARM, Signal::HUP, Signal::INT];
    for (signal, name) in signals.into_iter().zip(["QUIT", "USR1", "USR2", "ALRM", "HUP", "INT"]) {
        send(pid, signal);
        assert_eq!(holder.line().unwrap(), name);
    }
    assert!(table.try_lock("k", LONG).unwrap().is_none());
    send(pid, Signal::TERM);
    assert_eq!(exit_status(&mut holder).code(), Some(143));
    assert_eq!(table.scan().count(), 0);
}

#[test]
fn an_interrupted_waiter_or_holder_cleans_up_and_dies_of_the_signal() {
    let (cluster, table) = add_table(single_server());
    let holder = lock_after(&cluster, "", "echo holds; while :; do sleep 0.05; done");
    assert_eq!(holder.line().unwrap(), "holds");
    let waiter = lock_after(&cluster, "", "true");
    await_waiters(&table, 1);
    for mut process in [waiter, holder] {
        kill_process_group(Pid::from_child(&process.child), Signal::INT).unwrap();
        assert_eq!(exit_status(&mut process).signal(), Some(Signal::INT.as_raw()));
    }
    assert_eq!(table.scan().count(), 0);
}

#[test]
fn an_inherited_child_is_neither_signalled_nor_awaited_but_an_orphan_of_the_command_is() {
    let (cluster, _) = add_table(single_server());
    let script = "echo $(sleep 600 >/dev/null & echo $!); exec sleep 600";
    let mut holder = lock_after(&cluster, "sleep 600 & echo $!", script);
    let [inherited, orphan] = [(); 2].map(|()| holder.line().unwrap().parse().unwrap());
    holder.end(Signal::TERM).unwrap();
    assert!(is_gone(orphan) && !is_gone(inherited));
    send(inherited, Signal::KILL);
    await_that("the inherited child ends", || is_gone(inherited));
}

/// Prints the pids of the reaper, the script, an orphan in a session of its own, and a child.
const FAMILY: &str = "echo $PPID; echo $$
    echo $(setsid env -i sleep 600 >/dev/null & echo $!)
    sh -c 'trap \"\" TERM; echo $$; exec sleep 600'; echo next line";

/// Starts a `lock` that runs [`FAMILY`].
fn lock_with_family(cluster: &Cluster) -> (Supervised, [i32; 4]) {
    let holder = lock_after(cluster, "", FAMILY);
    let pids = [(); 4].map(|()| holder.line().unwrap().parse().unwrap());
    (holder, pids)
}

#[test]
fn a_script_ends_with_all_its_descendants_when_lock_is_killed() {
    let (cluster, table) = add_table(single_server());
    let (mut holder, pids) = lock_with_family(&cluster);
    holder.end(Signal::KILL).unwrap();
    await_that("all have ended", || pids.into_iter().all(is_gone));
    assert!(holder.line().is_err(), "the script has gone on");
    assert!(table.try_lock("k", LONG).unwrap().is_none(), "the lock has yet to expire");
}

#[test]
fn a_child_that_outlives_a_signal_and_its_script_ends_when_lock_is_killed() {
    let (cluster, table) = add_table(single_server());
    let (mut holder, [_, script, orphan, stubborn]) = lock_with_family(&cluster);
    send(holder.pid() as i32, Signal::TERM);
    await_that("the others have ended", || is_gone(script) && is_gone(orphan));
    assert!(!is_gone(stubborn) && table.try_lock("k", LONG).unwrap().is_none());
    holder.end(Signal::KILL).unwrap();
    await_that("the child has ended", || is_gone(stubborn));
}

#[test]
fn a_command_ends_when_its_reaper_is_killed() {
    let (cluster, _) = add_table(single_server());
    let mut holder = lock_after(&cluster, "", "echo $PPID; echo $$; exec sleep 600");
    let [reaper, command] = [(); 2].map(|()| holder.line().unwrap().parse().unwrap());
    send(reaper, Signal::KILL);
    assert_eq!(exit_status(&mut holder).code(), Some(137));
    await_that("the command has ended", || is_gone(command));
}

#[test]
fn a_command_inherits_input_and_ignored_signals_and_may_leave_a_daemon() {
    let (cluster, table) = add_table(single_server());
    let before = "trap '' HUP; exec <<END\nboarding\nEND";
    let script = "kill -HUP $$; cat; sleep 600 >/dev/null & echo $!";
    let mut holder = lock_after(&cluster, before, script);
    assert_eq!(holder.line().unwrap(), "boarding");
    let daemon = holder.line().unwrap().parse().unwrap();
    assert!(exit_status(&mut holder).success());
    assert!(!is_gone(daemon) && table.scan().count() == 0);
    send(daemon, Signal::KILL);
}

#[test]
fn the_exit_code_is_that_of_the_command_however_sigchld_is_inherited() {
    let (cluster, table) = add_table(single_server());
    for inherited in ["--ignore-signal=CHLD", "--block-signal=CHLD"] {
        let mut command = Command::new("env");
        command.arg(inherited).arg(ramkeep().get_program());
        command.args(["lock", "t", "k", "--coordinators", &cluster.coordinators]);
        command.args(["--", "sh", "-c", "sleep 0.1; exit 42"]);
        let mut holder = Supervised::start(&mut command).unwrap();
        assert_eq!(exit_status(&mut holder).code(), Some(42), "{inherited}");
        assert_eq!(table.scan().count(), 0);
    }
}
