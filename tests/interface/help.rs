//! The names that a person or a script types, as the help shows them, and the exit codes.

use std::collections::BTreeSet;
use std::process::Output;

use crate::names::{self, Names};
use crate::ramkeep;

/// Arguments whose values only an error lists, each in one of the commands that have it.
const OWN_PARSERS: [&str; 5] =
    ["get --transport", "server --poll", "bench --client-poll", "bench --workload", "grant"];

fn run(words: &str) -> Output {
    ramkeep().args(words.split_whitespace()).output().unwrap()
}

/// What stands between `[label: ` and `]` in a text, as a list.
fn bracketed<'t>(text: &'t str, label: &str) -> Vec<&'t str> {
    let Some((_, rest)) = text.split_once(&format!("[{label}: ")) else {
        return Vec::new();
    };
    rest.split(']').next().unwrap().split(", ").collect()
}

fn aliases(text: &str) -> Vec<&str> {
    [bracketed(text, "alias"), bracketed(text, "aliases")].concat()
}

/// The entries of a command's short help, each on one line, with the heading above it.
fn entries(path: &str) -> Vec<(String, String)> {
    let help = run(&format!("{path} -h"));
    assert!(help.status.success(), "{help:?}");
    let mut entries = Vec::<(String, String)>::new();
    let mut heading = "";
    for line in str::from_utf8(&help.stdout).unwrap().lines() {
        let text = line.trim_start();
        match line.len() - text.len() {
            0 => heading = line.strip_suffix(':').unwrap_or_default(),
            _ if heading.is_empty() => {}
            1..=6 => entries.push((heading.to_owned(), format!("{text}  "))),
            _ => entries.last_mut().unwrap().1 += text,
        }
    }
    entries
}

/// What the help of all commands shows.
#[derive(Default)]
struct Shown {
    names: Names,
    /// Keys of the settings file: at its top, and in the table of a command.
    keys: [BTreeSet<String>; 2],
}

impl Shown {
    /// Adds the command `path` and those below it. The path of `ramkeep` itself is empty.
    fn add_command(&mut self, path: &str) {
        let mut position = 0;
        for (heading, entry) in entries(path) {
            let (form, text) = entry.split_once("  ").unwrap();
            let subject = match heading.as_str() {
                "Commands" => format!("command {path} {form}"),
                "Arguments" => {
                    position += 1;
                    let subject = format!("argument {path} {position}");
                    if form.starts_with('[') {
                        self.add(&format!("{subject} optional"));
                    }
                    if form.ends_with("...") {
                        self.add(&format!("{subject} many"));
                    }
                    subject
                }
                _ if !path.is_empty() && (heading == "Common options" || form == "-h, --help") => {
                    continue;
                }
                _ => self.add_flag(path, form, text),
            };
            for alias in aliases(text) {
                self.add(&format!("{subject} alias {alias}"));
            }
            for value in bracketed(text, "possible values") {
                self.add(&format!("{subject} value {value}"));
            }
            if heading == "Commands" && form != "help" {
                self.add_command(format!("{path} {form}").trim());
            }
            if ["Commands", "Arguments"].contains(&heading.as_str()) {
                self.add(&subject);
            }
        }
    }

    /// Adds a flag such as `-t, --table <TABLE>`. Returns how further lines about it begin.
    fn add_flag(&mut self, path: &str, form: &str, text: &str) -> String {
        let (short, long) = form.split_once("--").unwrap();
        let name = long.split([' ', '[', '=']).next().unwrap();
        let subject = format!("flag {path} --{name}");
        let value = if long.contains('<') { "VALUE" } else { "" };
        let variable = bracketed(text, "env").concat();
        self.add(&format!("{subject} {value} {variable}"));
        if let Some(short) = short.strip_suffix(", ") {
            self.add(&format!("{subject} short {short}"));
        }
        if variable == format!("RAMKEEP_{}", name.to_uppercase().replace('-', "_")) {
            self.keys[0].insert(name.to_owned());
        }
        if !variable.is_empty() && !path.is_empty() {
            self.keys[1].insert(format!("{}.{name}", path.replace(' ', ".")));
        }
        subject
    }

    /// Adds the keys, if a settings file may have them.
    fn add_keys(&mut self) {
        for keys in std::mem::take(&mut self.keys) {
            let file = tempfile::NamedTempFile::new().unwrap();
            let lines: String = keys.iter().map(|key| format!("{key} = 1\n")).collect();
            std::fs::write(&file, lines).unwrap();
            let read = ramkeep().arg("--config").arg(file.path()).arg("--version").output();
            assert!(read.as_ref().unwrap().status.success(), "{read:?}");
            keys.iter().for_each(|key| self.add(&format!("key {key}")));
        }
    }

    /// Adds each word that an argument's error message has, and the argument accepts.
    fn add_values(&mut self, argument: &str) {
        let refused = String::from_utf8(run(&format!("{argument} ? -h")).stderr).unwrap();
        let (_, advice) = refused.rsplit_once(':').unwrap();
        let words = advice.split(';').next().unwrap().split([' ', ',']);
        for word in words.filter(|word| !word.is_empty()) {
            if run(&format!("{argument} {word} -h")).status.success() {
                match argument.contains("--") {
                    true => self.add(&format!("flag {argument} value {word}")),
                    false => self.add(&format!("argument {argument} 1 value {word}")),
                }
            }
        }
    }

    fn add(&mut self, line: &str) {
        self.names.insert(Vec::from_iter(line.split_whitespace()).join(" "));
    }
}

/// The command and the variable of each flag that has one.
fn variables(names: &Names) -> Vec<(&str, &str)> {
    let flags = names.iter().filter_map(|line| {
        let (command, rest) = line.strip_prefix("flag ")?.split_once("--")?;
        Some((command, rest.split(' ').find(|word| word.starts_with("RAMKEEP_"))?))
    });
    flags.collect()
}

/// A script that sets a variable, or a top-level key, for one command must not change another.
fn check_that_no_released_command_reads_a_further_released_variable(shown: &Names) {
    let released = names::released();
    let added = shown - &released;
    let released = variables(&released);
    assert!(released.len() > 100);
    for (command, variable) in variables(&added) {
        let is_released = released.iter().any(|one| one.0 == command);
        let is_taken = released.iter().any(|one| one.1 == variable);
        assert!(
            !(is_released && is_taken),
            "{command}would obey {variable}: give its flag a variable of its own with `env`"
        );
    }
}

#[test]
fn commands_flags_variables_and_keys_are_as_listed() {
    let mut shown = Shown::default();
    shown.add_command("");
    shown.add_keys();
    OWN_PARSERS.iter().for_each(|one| shown.add_values(one));
    let kinds = ["command ", "argument ", "flag ", "key "];
    names::check(&shown.names, |line| kinds.iter().any(|kind| line.starts_with(kind)));
    check_that_no_released_command_reads_a_further_released_variable(&shown.names);
}

/// Reads the table in the source, because no quick run meets every failure.
/// `tests/system/processes/errors.rs` shows that the binary follows it.
#[test]
fn exit_codes_and_kinds_of_errors_are_as_listed() {
    let rows =
        include_str!("../../tools/command-runtime/src/failure.rs").lines().filter_map(|line| {
            let (code, kind) = line.split_once(" => (")?.1.split_once(", \"")?;
            Some(format!("exit {code} {}", kind.strip_suffix("\"),")?))
        });
    names::check(&rows.collect(), |line| line.starts_with("exit "));
}
