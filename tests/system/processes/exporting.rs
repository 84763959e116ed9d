//! An export that does not end leaves no partial file, and keeps the file that was there.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};

use rustix::process::Signal;
use tempfile::TempDir;

use crate::harness::{Cluster, CommandOutput, await_that, send};
use crate::support::single_server;

/// A cluster with a table `t`, and a directory with an earlier export.
struct ExportStage {
    cluster: Cluster,
    directory: TempDir,
}

impl ExportStage {
    fn new() -> Self {
        let cluster = single_server();
        let rows = "a row of the table\n".repeat(999);
        let load = ["load", "-", "-t", "t", "--json"];
        cluster.run_with(&load, rows.as_bytes()).json();
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("saved"), "earlier").unwrap();
        Self { cluster, directory }
    }

    /// Starts an export after some shell commands. No signal is ignored, unless they say so.
    fn export(&self, before: &str, deadline: &str) -> Child {
        let script = format!("{before}\nexec \"$0\" export t saved --deadline {deadline}");
        let mut shell = Command::new("/usr/bin/env");
        shell.args(["--default-signal", "/bin/sh", "-ec", &script]);
        shell.arg(env!("CARGO_BIN_EXE_ramkeep")).env_clear();
        shell.env("RAMKEEP_COORDINATORS", &self.cluster.coordinators);
        shell.stdout(Stdio::piped()).stderr(Stdio::piped());
        shell.current_dir(&self.directory).spawn().unwrap()
    }

    fn files(&self) -> usize {
        fs::read_dir(&self.directory).unwrap().count()
    }

    fn assert_untouched(&self) {
        assert_eq!(self.files(), 1);
        let saved = fs::read_to_string(self.directory.path().join("saved"));
        assert_eq!(saved.unwrap(), "earlier");
    }
}

#[test]
#[ignore = "long"]
fn a_signal_or_a_lost_server_leaves_only_the_earlier_export() {
    let stage = ExportStage::new();
    // Without its server, an export waits with its partial file open.
    stage.cluster.of_role("server")[0].kill();
    for (before, signals) in [
        ("", &[Signal::INT][..]),
        ("", &[Signal::TERM]),
        ("", &[Signal::HUP]),
        ("trap '' HUP", &[Signal::HUP, Signal::TERM]),
    ] {
        let mut export = stage.export(before, "10min");
        await_that("the export has begun", || stage.files() == 2);
        for signal in signals {
            send(export.id().try_into().unwrap(), *signal);
        }
        let last = signals.last().map(|signal| signal.as_raw());
        assert_eq!(export.wait().unwrap().signal(), last);
        stage.assert_untouched();
    }
    let done = CommandOutput(stage.export("", "1s").wait_with_output().unwrap());
    assert_eq!(done.code(), 4, "{done:?}");
    stage.assert_untouched();
}

#[test]
fn a_write_that_fails_leaves_only_the_earlier_export() {
    let stage = ExportStage::new();
    let export = stage.export("ulimit -f 8", "1min");
    CommandOutput(export.wait_with_output().unwrap()).assert_failed(5, "cannot write saved");
    stage.assert_untouched();
}
