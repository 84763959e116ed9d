//! `docs/configuration.md` has the variables and defaults of the help, and a valid file.

use super::help::{COMMANDS, bracketed};
use super::page;
use crate::harness::run;

/// Each section with a table of flags, and a command that has them.
const SECTIONS: [(&str, &str); 6] = [
    ("Every command", ""),
    ("Connecting", "get"),
    ("`server`", "server"),
    ("`coordinator`", "coordinator"),
    ("`resp`", "resp"),
    ("`up`", "up"),
];

/// The flag, variable and default in each row of a section.
fn settings<'p>(text: &'p str, heading: &str) -> impl Iterator<Item = [&'p str; 3]> {
    let rows = page::rows(page::section(text, heading)).filter(|row| row[0] != "flag");
    rows.map(|row| [row[0].trim_matches('`'), row[1].trim_matches('`'), row[2]])
}

#[test]
fn variables_and_defaults_are_those_of_the_help() {
    let text = page::read("configuration");
    for (heading, command) in SECTIONS {
        for [flag, variable, default] in settings(&text, heading) {
            let help = &COMMANDS[command].flags[flag];
            assert_eq!(Some(variable), bracketed(help, "env"), "{command} {flag}");
            // The page has a value in a code span. Both describe a computed default in words.
            let value = bracketed(help, "default").filter(|value| !value.contains(' '));
            assert_eq!(page::spans(default).next(), value, "{command} {flag}");
        }
    }
}

#[test]
fn no_flag_of_a_process_is_missing() {
    let text = page::read("configuration");
    for command in ["server", "coordinator", "resp"] {
        let headings = ["Every command", "Connecting", &format!("`{command}`")];
        let rows = headings.iter().flat_map(|heading| settings(&text, heading));
        let listed: Vec<&str> = rows.map(|[flag, ..]| flag).chain(["--help"]).collect();
        for flag in COMMANDS[command].flags.keys() {
            assert!(listed.contains(&flag.as_str()), "{command} {flag}");
        }
    }
}

#[test]
fn the_example_file_has_all_that_a_server_and_a_coordinator_need() {
    let text = page::read("configuration");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, page::blocks(&text, "toml").next().unwrap()).unwrap();
    let path = file.path().to_str().unwrap();
    // With a command, `config show` opens no connection.
    for (command, more) in [("server", None), ("coordinator", Some("segment-size"))] {
        let shown = run(&["--json", "--config", path, "config", "show", command]).json();
        let settings = shown["settings"].as_array().unwrap();
        for name in ["listen", "data", "certificate"].into_iter().chain(more) {
            let setting = settings.iter().find(|setting| setting["name"] == name).unwrap();
            assert_eq!(setting["source"], "file", "{command} --{name}");
        }
    }
}

#[test]
fn the_settings_of_a_command_are_json_wherever_the_flag_stands() {
    let names =
        |line: &[&str]| Vec::from_iter(run(line).json().as_object().unwrap().keys().cloned());
    assert_eq!(
        names(&["config", "show", "server", "--json"]),
        names(&["--json", "config", "show", "server"])
    );
}
