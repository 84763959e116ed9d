//! The `console` blocks of each page run in order, against one `ramkeep up`.
//!
//! A command must print the lines below it, in which `...` stands for any text. A command without
//! such lines must only succeed.

use std::path::Path;
use std::process::{Command, Stdio};

use super::page;
use crate::harness::Cluster;

/// Whether `printed` is `expected`, with any text in place of each `...`.
fn fits(expected: &str, printed: &str) -> bool {
    let Some((start, rest)) = expected.split_once("...") else {
        return expected == printed;
    };
    let Some(printed) = printed.strip_prefix(start) else {
        return false;
    };
    (0..=printed.len()).any(|at| printed.get(at..).is_some_and(|end| fits(rest, end)))
}

/// A table of `status` without its figures, which differ between runs.
fn without_figures(text: &str) -> String {
    let words = text.split_whitespace();
    let words =
        words.map(|word| match word.starts_with(|character: char| character.is_ascii_digit()) {
            true => "N",
            false => word,
        });
    Vec::from_iter(words).join(" ")
}

fn run_examples(name: &str) {
    let text = page::read(name);
    let session = String::from_iter(page::blocks(&text, "console"));
    let examples = session.strip_prefix("$ ").unwrap().split("\n$ ");
    let cluster = Cluster::start(&["--poll", "never"]);
    cluster.up.until_whole(4).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let binaries = Path::new(env!("CARGO_BIN_EXE_ramkeep")).parent().unwrap();
    for example in examples {
        let (command, expected) = example.split_once('\n').unwrap_or((example, ""));
        let ran = Command::new("bash")
            .args(["-c", &format!("exec 2>&1; {command}")])
            .env_clear()
            .env("PATH", format!("{}:{}", binaries.display(), std::env::var("PATH").unwrap()))
            .env("RAMKEEP_COORDINATORS", &cluster.coordinators)
            .current_dir(&directory)
            .stdin(Stdio::null())
            .output()
            .unwrap();
        let printed = String::from_utf8(ran.stdout).unwrap();
        let expected = expected.trim_end();
        let printed = printed.trim_end();
        let is_right = match command.starts_with("ramkeep status |") {
            true => without_figures(expected) == without_figures(printed),
            false => expected.is_empty() || fits(expected, printed),
        };
        assert!(is_right, "{command}\n{printed}");
        let must_fail = expected.starts_with("ramkeep: ");
        assert_eq!(ran.status.success(), !must_fail, "{command}\n{printed}");
    }
}

#[test]
#[ignore = "long"]
fn the_examples_of_the_commands_run() {
    run_examples("cli");
}

#[test]
#[ignore = "long"]
fn the_examples_of_monitoring_run() {
    run_examples("monitoring");
}

#[test]
#[ignore = "long"]
fn the_examples_of_operating_run() {
    run_examples("operating");
}

#[test]
fn the_documented_command_makes_a_key_that_a_cluster_accepts() {
    let text = page::read("security");
    let command = page::blocks(&text, "console").next().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let mut shell = Command::new("bash");
    shell.args(["-c", command.strip_prefix("$ ").unwrap()]);
    let made = shell.current_dir(&directory).output().unwrap();
    assert!(made.status.success(), "{made:?}");
    let key = directory.path().join("key");
    let key = ["--key-file", key.to_str().unwrap()];
    let cluster = Cluster::start(&[&key[..], &["--coordinators", "1"]].concat());
    let status = cluster.json(&[&["status"], &key[..]].concat());
    assert_eq!(status["insecure"], false);
}
