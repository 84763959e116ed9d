//! The commands and flags that the binary's help shows.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use crate::harness::run;

/// The flags of each command, such as `table create`. The name of `ramkeep` itself is empty.
pub(crate) static COMMANDS: LazyLock<BTreeMap<String, Command>> = LazyLock::new(|| {
    let mut commands = BTreeMap::new();
    add(String::new(), &mut commands);
    commands
});

#[derive(Default)]
pub(crate) struct Command {
    /// Each flag, with its help on one line.
    pub(crate) flags: BTreeMap<String, String>,
    /// Whether it runs only with a subcommand.
    pub(crate) is_group: bool,
}

/// What stands between `[label: ` and `]` in a flag's help.
pub(crate) fn bracketed<'h>(help: &'h str, label: &str) -> Option<&'h str> {
    help.split_once(&format!("[{label}: "))?.1.split(']').next()
}

/// Adds a command and those below it.
fn add(name: String, commands: &mut BTreeMap<String, Command>) {
    let help = run(&Vec::from_iter(name.split_whitespace().chain(["-h"]))).stdout();
    let usage = help.lines().find(|line| line.starts_with("Usage:"));
    let mut command =
        Command { is_group: usage.unwrap().ends_with("<COMMAND>"), ..Command::default() };
    let mut heading = "";
    let mut flag = "";
    for line in help.lines() {
        let text = line.trim_start();
        let mut words = text.split([' ', '[', '=']);
        match (line.len() - text.len(), heading) {
            (0, _) => {
                heading = line;
                flag = "";
            }
            (2, "Commands:") => match words.next().unwrap() {
                "help" => {}
                below => add(format!("{name} {below}").trim().to_owned(), commands),
            },
            (2 | 6, _) if text.starts_with('-') => {
                flag = words.find(|word| word.starts_with("--")).unwrap();
            }
            _ => {}
        }
        if !flag.is_empty() {
            *command.flags.entry(flag.to_owned()).or_default() += &format!(" {text}");
        }
    }
    commands.insert(name, command);
}
