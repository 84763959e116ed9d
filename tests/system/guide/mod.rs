//! Runs the examples of `README.md`, the tutorial, `docs/client.md` and `docs/patterns.md`, and parses the
//! drills of `docs/guarantees.md` and `docs/testing.md`.

// These are laid out as the pages show them.
#[rustfmt::skip]
mod patterns;
#[rustfmt::skip]
mod program;
#[rustfmt::skip]
mod shop;
#[rustfmt::skip]
mod snippets;

use std::process::{Command, Stdio};

use crate::harness::{Cluster, CommandOutput, await_that, ramkeep, run, spawn};
use crate::manual::page;

const README: &str = include_str!("../../../README.md");
const TUTORIAL: &str = include_str!("../../../docs/tutorial.md");
const CLIENT: &str = include_str!("../../../docs/client.md");
const PATTERNS: &str = include_str!("../../../docs/patterns.md");
const GUARANTEES: &str = include_str!("../../../docs/guarantees.md");
const TESTING: &str = include_str!("../../../docs/testing.md");

/// The fenced blocks of a page in one language. There must be some.
fn blocks<'a>(text: &'a str, language: &'a str) -> Vec<&'a str> {
    let found: Vec<_> = page::blocks(text, language).collect();
    assert!(!found.is_empty(), "the page has no {language} block");
    found
}

#[test]
fn every_rust_block_is_a_part_of_these_tests() {
    let unindented = |text: &str| {
        let lines: Vec<_> = text.lines().map(str::trim_start).collect();
        format!("\n{}\n", lines.join("\n"))
    };
    for (page, file, source) in [
        (README, "program.rs", include_str!("program.rs")),
        (TUTORIAL, "shop.rs", include_str!("shop.rs")),
        (CLIENT, "snippets.rs", include_str!("snippets.rs")),
        (PATTERNS, "patterns.rs", include_str!("patterns.rs")),
    ] {
        for block in blocks(page, "rust") {
            let is_there = unindented(source).contains(&unindented(block));
            assert!(is_there, "tests/system/guide/{file} lacks this block:\n{block}");
        }
    }
}

const IS_CHILD: &str = "IS_CHILD_OF_THE_TEST";

/// The blocks find their cluster in the environment. A test cannot safely set its own variables, so
/// it starts itself again with them.
fn this_test_against(coordinators: &str) -> Command {
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args(["--exact", std::thread::current().name().unwrap(), "--nocapture"]);
    child.env_clear().env(IS_CHILD, "1").env("RAMKEEP_COORDINATORS", coordinators);
    child
}

#[test]
fn the_rust_blocks_run_against_a_cluster() {
    if std::env::var_os(IS_CHILD).is_some() {
        program::run().unwrap();
        return snippets::run().unwrap();
    }
    let cluster = ramkeep_testkit::Cluster::start_blocking().unwrap();
    let directory = tempfile::tempdir().unwrap();
    for arguments in [&["cert", "init"][..], &["cert", "client", "alice"]] {
        let made = ramkeep().args(arguments).current_dir(&directory).output();
        assert!(made.as_ref().unwrap().status.success(), "{made:?}");
    }
    let mut child = this_test_against(&cluster.coordinators().join(","));
    let done = CommandOutput(child.current_dir(&directory).output().unwrap());
    assert_eq!(done.code(), 0, "{done:?}");
    let table = cluster.blocking_client().open_table("flights").unwrap();
    assert_eq!(table.read("LH400").unwrap().unwrap().value, "landed");
}

/// The words of a command's output, without the numbers of seconds and of rows a second.
fn untimed_words(output: &str) -> Vec<&str> {
    let mut words: Vec<_> = output.split_whitespace().collect();
    for at in 1..words.len() {
        if ["s:", "rows/s;"].contains(&words[at]) {
            words[at - 1] = "N";
        }
    }
    words
}

/// Runs a console block. Each command must print what the block shows, where `...` stands for any success.
fn follow(cluster: &Cluster, block: &str) {
    for step in block.strip_prefix("$ ").unwrap().split("\n$ ") {
        let (line, shown) = step.split_once('\n').unwrap_or((step, ""));
        if line == "kill -9 PID" {
            let listed = cluster.json(&["table", "list"]);
            cluster.owners_of(listed["tables"][0]["name"].as_str().unwrap())[0].kill();
            continue;
        }
        let arguments = line.strip_prefix("ramkeep ").unwrap().split(' ');
        let done = cluster.run(&arguments.collect::<Vec<_>>());
        if shown.trim() == "..." {
            assert_eq!(done.code(), 0, "{line}: {done:?}");
        } else {
            let printed = done.stdout() + &done.stderr();
            assert_eq!(untimed_words(&printed), untimed_words(shown), "{line}");
        }
    }
}

#[test]
fn the_console_blocks_of_the_readme_print_what_they_show() {
    let cluster = Cluster::start_with(256 << 20, &[]);
    let all = blocks(README, "console");
    let steps = all.iter().flat_map(|block| block.lines()).filter(|line| line.starts_with("$ "));
    assert!(steps.count() > 3, "{all:?}");
    for block in all {
        follow(&cluster, block);
    }
}

#[test]
fn the_program_of_the_tutorial_runs_through_a_crash() {
    if std::env::var_os(IS_CHILD).is_some() {
        return shop::run().unwrap();
    }
    let [stock, kill, close] = blocks(TUTORIAL, "console").try_into().unwrap();
    let cluster = Cluster::start_with(256 << 20, &[]);
    follow(&cluster, stock);
    let program = spawn(this_test_against(&cluster.coordinators).stdout(Stdio::piped()));
    await_that("the program sells", || cluster.run(&["get", "shop", "sold"]).code() == 0);
    follow(&cluster, kill);
    follow(&cluster, close);
    let done = CommandOutput(program.wait_with_output().unwrap());
    assert!(done.stdout().contains("add up to 1000000\n"), "{done:?}");
}

/// The commands of a page that begin with `ramkeep drill`, without the program's name.
fn drill_commands(page: &str) -> Vec<Vec<&str>> {
    let lines = page.split(['`', '\n']);
    let commands = lines.filter_map(|line| line.trim_start_matches("$ ").strip_prefix("ramkeep "));
    let commands = commands.filter(|command| command.starts_with("drill "));
    commands.map(|command| command.split(' ').collect()).collect()
}

/// `config show` parses a command and does not run it.
#[test]
#[ignore = "long"]
fn the_parser_accepts_every_drill_command_of_the_pages() {
    let show = |command: &[&str]| run(&[&["config", "show"], command].concat());
    for command in [README, GUARANTEES, TESTING].into_iter().flat_map(drill_commands) {
        let done = show(&command);
        assert_eq!(done.code(), 0, "{command:?}: {done:?}");
    }
    show(&["drill", "crash", "--nope"]).assert_failed(2, "--nope");
    show(&["drill", "crash", "--size", "much"]).assert_failed(2, "--size");
}

#[test]
fn the_page_on_testing_has_a_command_for_every_drill() {
    let help = run(&["drill", "--help"]).stdout();
    let listed = help.split_once("Commands:\n").unwrap().1.lines();
    let listed = listed.take_while(|line| !line.is_empty());
    let names = listed.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let names: Vec<_> = names.filter(|name| !["", "help"].contains(name)).collect();
    assert!(names.contains(&"crash"), "{help}");
    let commands = drill_commands(TESTING);
    for name in names {
        assert!(commands.iter().any(|command| command[1] == name), "{name}");
    }
}
