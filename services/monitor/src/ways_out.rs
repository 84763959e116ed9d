//! What an operator can do about a recovery that lacks data or memory.
//!
//! # Invariants
//! 1. A step that gives up data comes after every step that keeps the data.
//! 2. A command can be pasted into a shell, whatever the name of its table is.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt;

use ramkeep_wire::coordinator::{ClusterStatus, MappedTable, PowerLoss, ShortageKind};
use ramkeep_wire::{LogPosition, ServerId};
use serde_json::{Value, json};

use crate::Process;
use crate::failures::named_with_directory;
use crate::recoveries::{ACCEPT_POWER_LOSS, accept_command, power_loss_text};
use crate::shell_words::{self, name_list};
use crate::table_sizes::reported_bytes;

/// Maximum number of tables that are named as down.
const MAX_DOWN_NAMED: usize = 16;
/// Maximum number of tables for which one step has a command.
const MAX_COMMANDS: usize = 3;

/// One thing to do. Its texts can have any character, so a page must not format them.
#[derive(Debug)]
pub struct WayOut {
    text: String,
    /// Each of them takes the step by itself.
    commands: Vec<String>,
}

impl WayOut {
    fn new(text: impl Into<String>, commands: impl IntoIterator<Item = String>) -> Self {
        Self { text: text.into(), commands: commands.into_iter().collect() }
    }

    pub(crate) fn json(&self) -> Value {
        json!({ "text": self.text, "commands": self.commands })
    }
}

/// Whole lines, with each command on a line of its own.
impl fmt::Display for WayOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.text)?;
        self.commands.iter().try_for_each(|command| writeln!(f, "  {command}"))
    }
}

/// The crashed servers whose return helps a recovery: its master, and the backups that may have what it lacks.
pub(crate) fn awaited_servers(status: &ClusterStatus) -> BTreeSet<ServerId> {
    let masters = status.recoveries.iter().map(|recovery| recovery.master);
    masters.chain(absent_backups(status)).collect()
}

fn absent_backups(status: &ClusterStatus) -> impl Iterator<Item = ServerId> {
    let losses = status.recoveries.iter().filter_map(|recovery| recovery.missing.as_ref());
    losses.flat_map(|loss| &loss.dead).copied()
}

/// Names the absent servers whose directories may have the missing data, if there are any.
pub fn bring_back(status: &ClusterStatus, directories: &[(ServerId, String)]) -> Option<WayOut> {
    let successor = |id| status.servers.iter().find(|server| server.entry.replaces == Some(id));
    // A master that has stopped without backups has saved its log in its own directory.
    let lacking = status.recoveries.iter().filter(|recovery| recovery.missing.is_some());
    let masters = lacking.map(|recovery| recovery.master).filter(|id| successor(*id).is_none());
    let absent = BTreeSet::from_iter(masters.chain(absent_backups(status)));
    // A directory that has had several dead owners is named once.
    let is_last_owner = |id| successor(id).is_none_or(|next| !absent.contains(&next.entry.server));
    let line = |id| format!("\n  {}", named_with_directory(status, directories, id));
    let lines = String::from_iter(absent.iter().copied().filter(|id| is_last_owner(*id)).map(line));
    let text = format!(
        "First start these servers with their directories, which may have the missing data. If a disk \
         has failed, copy its directory to a good one, and start with the copy.{lines}"
    );
    (!lines.is_empty() && status.settings.replicas > 0).then(|| WayOut::new(text, None))
}

/// The steps that give up the missing data. `cut` are the losses of a power failure, which share one command.
pub fn give_up(status: &ClusterStatus, cut: &[PowerLoss]) -> Vec<WayOut> {
    let others = status.recoveries.iter();
    let others = others.filter(|report| cut.iter().all(|loss| loss.accept.master != report.master));
    let others = others.filter_map(|report| {
        let master = report.master;
        let loss = report.missing.as_ref()?;
        let what = match loss.tail {
            Some(LogPosition::ZERO) => "all",
            _ => "the missing part",
        };
        let text = match status.settings.replicas {
            0 => format!(
                "The data of server {master} is lost, because the cluster has --replicas 0. To serve its \
                 tablets again, without that data:"
            ),
            _ => format!(
                "Only if no further directory can return, give up {what} of server {master}'s log for good:"
            ),
        };
        Some(WayOut::new(text, [accept_command(master, loss)]))
    });
    give_up_after_power_failure(cut).into_iter().chain(others).collect()
}

fn give_up_after_power_failure(cut: &[PowerLoss]) -> Option<WayOut> {
    let lines = String::from_iter(cut.iter().map(|loss| format!("  {}\n", power_loss_text(loss))));
    let tearing = match cut.iter().any(|loss| !loss.accept.loss.dead.is_empty()) {
        true => {
            "If a disk was slow, failed or missing when the power failed, an absent server may have the \
             only copy of a part of a transaction.\n"
        }
        false => "",
    };
    let text = format!(
        "The power failed without warning:\n{lines}{tearing}Start all servers. Then give these writes up \
         for good, and serve the rest:"
    );
    (!cut.is_empty()).then(|| WayOut::new(text, [ACCEPT_POWER_LOSS.to_owned()]))
}

/// Whether the remaining masters lack the memory for a crashed master's data.
pub fn waits_for_memory(status: &ClusterStatus) -> bool {
    status.shortages.iter().any(|shortage| {
        shortage.is_now
            && shortage.kind == ShortageKind::Memory
            && status.recoveries.iter().any(|recovery| recovery.master == shortage.server)
    })
}

/// The steps that make room for a recovery, if one [waits for memory](waits_for_memory).
///
/// The commands are for the tables that take most of the remaining masters' memory.
pub fn make_room(
    status: &ClusterStatus,
    processes: &[Process],
    tables: &[MappedTable],
) -> Vec<WayOut> {
    if !waits_for_memory(status) {
        return Vec::new();
    }
    let reported = reported_bytes(processes);
    let bytes = |table: &MappedTable| reported.get(&table.table).copied().unwrap_or(0);
    let mut largest = Vec::from_iter(tables);
    largest.sort_by_key(|table| Reverse(bytes(table)));
    let names = |is_wanted: &dyn Fn(&MappedTable) -> bool| {
        let wanted = largest.iter().filter(|table| is_wanted(table));
        Vec::from_iter(wanted.map(|table| table.name.as_str()))
    };
    let down = names(&|table| table.down_tablet().is_some());
    let (named, others) = down.split_at(down.len().min(MAX_DOWN_NAMED));
    let mut ways = vec![
        WayOut::new(
            format!("Tables that wait for memory: {}", name_list(named, others.len())),
            None,
        ),
        WayOut::new(
            "To keep all data, start the crashed server again, or add a server with `ramkeep server`.",
            None,
        ),
    ];
    let mut offer = |text, names: Vec<&str>, command: &dyn Fn(&str) -> String| {
        let commands = names.iter().take(MAX_COMMANDS).map(|name| command(name));
        ways.extend((!names.is_empty()).then(|| WayOut::new(text, commands)));
    };
    offer(
        "Or, if a table is only a cache, let it evict its least recently used keys from now on:",
        names(&|table| bytes(table) > 0),
        &|name| table_command(status, &["evict"], &[name, "all"]),
    );
    offer(
        "Or drop a table that you do not need, with all its objects:",
        names(&|table| bytes(table) > 0 && table.down_tablet().is_none()),
        &|name| table_command(status, &["drop"], &[name]),
    );
    offer(
        "Or drop a table that is down. That can tear the transactions that also changed other tables:",
        down,
        &|name| table_command(status, &["drop", "--accept-torn-transactions"], &[name]),
    );
    ways
}

/// A command of `ramkeep table`. It names the coordinators, because the shell in which it is pasted may be
/// set up for another cluster that has a table of the same name.
fn table_command(status: &ClusterStatus, action: &[&str], operands: &[&str]) -> String {
    let members = status.coordinators.iter().filter(|coordinator| coordinator.member);
    let addresses = Vec::from_iter(members.map(|member| member.address.as_str())).join(",");
    // Otherwise such a name would be read as a flag.
    let end_of_flags = operands.iter().any(|word| word.starts_with('-')).then_some("--");
    let flags = ["--coordinators", &addresses];
    let words = [&["ramkeep", "table"], action, &flags, end_of_flags.as_slice(), operands];
    shell_words::join(words.concat())
}
