//! Commands of the old binary, one process each, checked against a copy of their table.
//!
//! # Invariants
//! 1. One command runs at a time and nobody else writes the table, so one answer alone is right.
//! 2. After a finding the commands go on with another key: the state of that one is not known.

use std::collections::BTreeMap;
use std::time::Instant;

use ramkeep_command_runtime::Failure;
use serde_json::Value;

use crate::harness::binary::{CommandEnd, DrillBinary};
use crate::harness::counts::{Counts, Finding};
use crate::harness::workload::ClusterAccess;

const TABLE: &str = "old commands";
/// The key of the counter.
const COUNTER: &str = "counter";
/// A time to live that outlasts the drill.
const LONG_TTL: &str = "--ttl=100h";

/// A step of the script. Each key goes through [`SCRIPT`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OldCommand {
    Create,
    Swap,
    /// A write whose condition does not hold.
    Refused,
    Get,
    Increment,
    /// Removes every second key.
    Remove,
    Scan,
}

const SCRIPT: [OldCommand; 8] = {
    use OldCommand::{Create, Get, Increment, Refused, Remove, Scan, Swap};
    [Create, Get, Increment, Swap, Refused, Scan, Remove, Get]
};

/// The commands, and what their table must hold.
pub(super) struct OldCommands {
    old: DrillBinary,
    access: ClusterAccess,
    /// Commands so far.
    step: usize,
    /// The value and version of each object but the counter.
    objects: BTreeMap<String, (String, u64)>,
    /// Keys whose state is not known.
    in_doubt: Vec<String>,
    sum: u64,
}

impl OldCommands {
    /// Makes the table.
    pub(super) async fn begin(old: &DrillBinary, access: &ClusterAccess) -> Result<Self, Failure> {
        old.json(access, &["table", "create", TABLE]).await?;
        Ok(Self {
            old: old.clone(),
            access: access.clone(),
            step: 0,
            objects: BTreeMap::new(),
            in_doubt: Vec::new(),
            sum: 0,
        })
    }

    /// Runs the next command, and counts its result.
    pub(super) async fn next(&mut self, counts: &Counts) -> Result<(), Failure> {
        let round = self.step / SCRIPT.len();
        let command = SCRIPT[self.step % SCRIPT.len()];
        self.step += 1;
        let key = match command {
            OldCommand::Increment => COUNTER.to_owned(),
            _ => format!("key {round}"),
        };
        if self.in_doubt.contains(&key) || command == OldCommand::Remove && round.is_multiple_of(2)
        {
            return Ok(());
        }
        self.run(command, key, counts).await
    }

    /// Checks the whole table, and drops it.
    pub(super) async fn end(mut self, counts: &Counts) -> Result<(), Failure> {
        self.run(OldCommand::Scan, String::new(), counts).await?;
        let dropped = self.old.json(&self.access, &["table", "drop", TABLE]).await;
        dropped.map(drop)
    }

    async fn run(
        &mut self,
        command: OldCommand,
        key: String,
        counts: &Counts,
    ) -> Result<(), Failure> {
        let value = format!("value {}", self.step);
        let version = self.objects.get(&key).map_or(0, |(_, version)| *version);
        let if_version = format!("--if-version={version}");
        let arguments: &[&str] = match command {
            OldCommand::Create => &["put", TABLE, &key, &value, "--if-absent", LONG_TTL],
            OldCommand::Swap => &["put", TABLE, &key, &value, &if_version],
            OldCommand::Refused => &["put", TABLE, &key, &value, "--if-absent"],
            OldCommand::Get => &["get", TABLE, &key],
            OldCommand::Increment => &["incr", TABLE, &key],
            OldCommand::Remove => &["rm", TABLE, &key, &if_version],
            OldCommand::Scan => &["scan", TABLE],
        };
        let began = Instant::now();
        let end = self.old.run(&self.access, arguments).await?;
        let line = arguments.join(" ");
        match (self.verify(command, &key, value, &end), command) {
            (Ok(()), OldCommand::Get | OldCommand::Scan) => counts.read(began.elapsed()),
            (Ok(()), OldCommand::Refused) => counts.answered(began.elapsed()),
            (Ok(()), _) => counts.written(began.elapsed()),
            (Err(finding), _) => {
                counts.find(finding, format_args!("the old `{line}`: {end}"));
                self.in_doubt.push(key);
            }
        }
        Ok(())
    }

    /// Verifies a command's result against the copy, and applies the command to the copy.
    fn verify(
        &mut self,
        command: OldCommand,
        key: &str,
        value: String,
        end: &CommandEnd,
    ) -> Result<(), Finding> {
        let lines = match end {
            CommandEnd::Printed(lines) => lines,
            CommandEnd::Failed { kind, .. } => {
                return match (command, kind.as_str()) {
                    (OldCommand::Refused, "rejected") => Ok(()),
                    (OldCommand::Get, "not_found") if !self.objects.contains_key(key) => Ok(()),
                    (_, "not_found") => Err(Finding::Lost),
                    (_, "rejected") => Err(Finding::Wrong),
                    _ => Err(Finding::Failed),
                };
            }
        };
        let printed = lines.first().unwrap_or(&Value::Null);
        let version = printed["version"].as_u64().unwrap_or_default();
        let is_right = match command {
            OldCommand::Create | OldCommand::Swap => {
                let before = self.objects.insert(key.to_owned(), (value, version));
                version > before.map_or(0, |(_, version)| version)
            }
            OldCommand::Refused => false,
            OldCommand::Remove => self.objects.remove(key).is_some_and(|had| had.1 == version),
            OldCommand::Increment => {
                self.sum += 1;
                printed["value"] == self.sum
            }
            OldCommand::Get => return self.verify_object(printed),
            OldCommand::Scan => return self.verify_table(lines),
        };
        is_right.ok_or(Finding::Wrong)
    }

    fn verify_object(&self, printed: &Value) -> Result<(), Finding> {
        let key = printed["key"].as_str().unwrap_or_default();
        let value = &printed["value"];
        let version = printed["version"].as_u64().unwrap_or_default();
        match self.objects.get(key) {
            _ if self.in_doubt.iter().any(|other| other == key) => Ok(()),
            None if key == COUNTER && *value == self.sum => Ok(()),
            Some(known) if *value == known.0 && version == known.1 => Ok(()),
            Some(known) if version < known.1 => Err(Finding::Stale),
            _ => Err(Finding::Wrong),
        }
    }

    fn verify_table(&self, lines: &[Value]) -> Result<(), Finding> {
        lines.iter().try_for_each(|line| self.verify_object(line))?;
        let keys = self.objects.keys().map(String::as_str);
        let keys = keys.chain((self.sum > 0).then_some(COUNTER));
        let mut known = keys.filter(|key| !self.in_doubt.iter().any(|other| other == key));
        let times = |key: &str| lines.iter().filter(|line| line["key"] == key).count();
        known.try_for_each(|key| match times(key) {
            0 => Err(Finding::Lost),
            1 => Ok(()),
            _ => Err(Finding::Wrong),
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_scan_is_judged_by_what_the_commands_wrote() {
        let commands = OldCommands {
            old: DrillBinary::OWN,
            access: ClusterAccess::default(),
            step: 0,
            objects: [("a".to_owned(), ("new".to_owned(), 7))].into(),
            in_doubt: Vec::new(),
            sum: 0,
        };
        let line = |key, value, version| json!({ "key": key, "value": value, "version": version });
        let right = line("a", "new", 7);
        for (lines, verdict) in [
            (vec![right.clone()], Ok(())),
            (vec![], Err(Finding::Lost)),
            (vec![line("a", "old", 6)], Err(Finding::Stale)),
            (vec![line("a", "other", 7)], Err(Finding::Wrong)),
            (vec![right.clone(), right.clone()], Err(Finding::Wrong)),
            (vec![right, line("removed", "old", 2)], Err(Finding::Wrong)),
        ] {
            assert_eq!(commands.verify_table(&lines), verdict, "{lines:?}");
        }
    }
}
