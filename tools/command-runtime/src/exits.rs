//! Names the processes of a command's own cluster that ended without being asked to.
//!
//! The command itself sees only the effect, such as an operation without an answer.

use ramkeep_cluster::UnexpectedExit;

use crate::failure::Failure;
use crate::machine;
use crate::output::Printer;

/// The flags that decide how much memory a cluster takes. No command has all of them.
const MEMORY_FLAGS: [&str; 6] = ["keys", "value-size", "size", "fill", "memory", "servers"];
/// The most processes that are named for one cause.
const MAX_NAMED: usize = 3;

/// Adds the unexpected exits to a command's failure, or warns of them if it has succeeded. The exit
/// code stays. `flags` lists the command's flags, without their dashes.
pub fn explain(
    ended: Result<(), Failure>,
    flags: impl FnOnce() -> Vec<String>,
    output: Printer,
) -> Result<(), Failure> {
    let exits = UnexpectedExit::take_all();
    if exits.is_empty() {
        return ended;
    }
    let text = describe(&exits, &flags());
    if ended.is_ok() {
        output.warn("process_ended", &text);
    }
    ended.map_err(|failure| failure.because(text))
}

/// One clause for each cause. The advice comes last, where a long message is not cut.
fn describe(exits: &[UnexpectedExit], flags: &[String]) -> String {
    let is_other = |exit: &&UnexpectedExit| !exit.is_kill() && !exit.is_abort();
    let others = exits.iter().filter(is_other);
    let others = listed(others.map(|exit| format!("{} with {}", exit.process, exit.status)));
    let named = |is_of_cause: fn(&UnexpectedExit) -> bool| {
        listed(exits.iter().filter(|exit| is_of_cause(exit)).map(|exit| exit.process.clone()))
    };
    let clauses = [
        others.map(|names| format!("ended unasked: {names}")),
        named(UnexpectedExit::is_abort)
            .map(|names| format!("{names} aborted, probably after a panic: see the log above")),
        named(UnexpectedExit::is_kill).map(|names| {
            let limit = machine::memory_limit().map(|(limit, whose)| format!(" ({whose} {limit})"));
            format!(
                "{names} got a SIGKILL that this command did not send, probably for lack of \
                 memory{}: {}",
                limit.unwrap_or_default(),
                advice(flags)
            )
        }),
    ];
    Vec::from_iter(clauses.into_iter().flatten()).join("; ")
}

/// As in `a, b, c and 2 more`. `None` without any name.
fn listed(mut names: impl Iterator<Item = String>) -> Option<String> {
    let first = Vec::from_iter(names.by_ref().take(MAX_NAMED)).join(", ");
    match names.count() {
        _ if first.is_empty() => None,
        0 => Some(first),
        more => Some(format!("{first} and {more} more")),
    }
}

fn advice(flags: &[String]) -> String {
    let own = MEMORY_FLAGS.into_iter().filter(|name| flags.iter().any(|flag| flag == name));
    match &Vec::from_iter(own.map(|name| format!("--{name}")))[..] {
        [] => "give it more".to_owned(),
        [only] => format!("lower {only}"),
        [some @ .., last] => format!("lower {} or {last}", some.join(", ")),
    }
}
