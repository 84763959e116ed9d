//! What the clients of fronts sent and were told, and the checks of it.
//!
//! A power failure may take back acknowledged commands that have changed only one object. The checks then
//! leave out what rests on those. Transfers and the wholeness of collections are checked in any case.

mod albums;
mod bank;
mod fields;
mod objects;
mod queues;
mod strings;
#[cfg(test)]
mod tests;
mod values;

use std::cell::RefCell;
use std::rc::Rc;

use ramkeep_resp::protocol::Reply;
use ramkeep_wire::Micros;

pub use self::objects::RedisObjects;
use super::waits::{WaitCounts, WaitHistory};
use crate::workload::redis::fields::FieldIntent;
use crate::workload::redis::intents::{Intent, Section};

/// The history, as the tasks of all fronts share it.
pub type SharedRedisHistory = Rc<RefCell<RedisHistory>>;

/// What became of a command.
#[derive(Clone, Debug, PartialEq)]
enum CommandFate {
    /// It may take effect at any time.
    Open,
    /// It has changed nothing.
    Refused,
    Done(Reply),
}

#[derive(Clone, Debug)]
struct SentCommand {
    connection: u64,
    intent: Intent,
    began: u64,
    ended: u64,
    /// The true times of the two stamps.
    began_at: Micros,
    ended_at: Micros,
    fate: CommandFate,
}

impl SentCommand {
    fn reply(&self) -> Option<&Reply> {
        match &self.fate {
            CommandFate::Done(reply) => Some(reply),
            CommandFate::Open | CommandFate::Refused => None,
        }
    }

    /// Whether it was acknowledged before `other` was sent.
    fn precedes(&self, other: &Self) -> bool {
        self.reply().is_some() && self.ended < other.began
    }

    /// Whether `other` may have seen its effect.
    fn may_precede(&self, other: &Self) -> bool {
        self.fate != CommandFate::Refused && self.began < other.ended
    }
}

/// The commands that clients sent to fronts, with their replies.
/// A command's number is its place here.
#[derive(Debug, Default)]
pub struct RedisHistory {
    stamp: u64,
    /// The true time, which clients set before they record a command or a reply.
    pub now: Micros,
    commands: Vec<SentCommand>,
    /// Violations that need no further check.
    pub violations: Vec<String>,
    /// The refusals for memory of commands that need none.
    stuck: Vec<String>,
    /// The loads of large collections that have begun.
    pub begun_loads: usize,
    /// Whether a power failure may take back acknowledged transfers, each as a whole.
    pub has_fast_commits: bool,
    /// How much the fronts have done.
    pub counts: RedisCounts,
    /// What the clients that wait for changes have seen.
    pub waits: WaitHistory,
}

/// How much the fronts of a run have done.
#[derive(Clone, Copy, Debug, Default)]
pub struct RedisCounts {
    /// Commands that were sent.
    pub sent: u64,
    /// Those that have succeeded.
    pub done: u64,
    /// Those that were refused for memory or a quota.
    pub full: u64,
    /// Snapshots whose collections were checked.
    pub snapshots: u64,
    /// Large collections that were loaded.
    pub loads: u64,
    /// Fronts that were killed.
    pub kills: u64,
    /// Runs at whose end everything was read.
    pub audits: u64,
    /// How much the clients that wait have done.
    pub waits: WaitCounts,
}

impl RedisCounts {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        self.sent += other.sent;
        self.done += other.done;
        self.full += other.full;
        self.snapshots += other.snapshots;
        self.loads += other.loads;
        self.kills += other.kills;
        self.audits += other.audits;
        self.waits.add(other.waits);
    }
}

impl std::fmt::Display for RedisCounts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} commands, {} done, {} refused for memory; {} kills, {} loads; \
             {} snapshots and the ends of {} seeds were read",
            self.sent, self.done, self.full, self.kills, self.loads, self.snapshots, self.audits
        )
    }
}

/// The single values in a reply, in order.
fn leaves(reply: &Reply) -> Vec<&Reply> {
    match reply {
        Reply::Array(all) | Reply::Set(all) => all.iter().flat_map(leaves).collect(),
        Reply::NullArray => Vec::new(),
        single => vec![single],
    }
}

/// The numbers in a reply. A missing one is 0, and one that is no number is the lowest.
#[must_use]
pub fn numbers(reply: &Reply) -> Vec<i64> {
    let number = |leaf: &Reply| match leaf {
        Reply::Integer(number) => Some(*number),
        Reply::Double(number) => Some(*number as i64),
        Reply::Bulk(text) => str::from_utf8(text).ok()?.parse().ok(),
        Reply::Null => Some(0),
        _ => None,
    };
    let all = leaves(reply).into_iter();
    all.map(|leaf| number(leaf).unwrap_or(i64::MIN)).collect()
}

/// An element of a queue or an album: the number of its command, and its place in that.
type Element = (usize, u64);

fn elements(reply: &Reply) -> Result<Vec<Element>, String> {
    let element = |leaf: &Reply| {
        let Reply::Bulk(text) = leaf else { return None };
        let (number, at) = str::from_utf8(text).ok()?.split_once('.')?;
        Some((number.parse().ok()?, at.parse().ok()?))
    };
    let all = leaves(reply).into_iter().filter(|leaf| **leaf != Reply::Null);
    all.map(|leaf| element(leaf).ok_or_else(|| format!("nobody wrote {leaf:?}"))).collect()
}

impl RedisHistory {
    /// The next stamp of the order in which things happen.
    pub fn tick(&mut self) -> u64 {
        self.stamp += 1;
        self.stamp
    }

    /// The number that the next command gets.
    #[must_use]
    pub fn next_number(&self) -> usize {
        self.commands.len()
    }

    /// Records that a command is sent. Returns its number.
    pub fn begin(&mut self, connection: u64, intent: Intent) -> usize {
        let began = self.tick();
        self.counts.sent += 1;
        self.commands.push(SentCommand {
            connection,
            intent,
            began,
            ended: u64::MAX,
            began_at: self.now,
            ended_at: Micros::NEVER,
            fate: CommandFate::Open,
        });
        self.commands.len() - 1
    }

    /// Records a command's reply.
    pub fn end(&mut self, number: usize, reply: Reply) {
        let intent = self.commands[number].intent;
        let error = leaves(&reply).into_iter().find_map(|leaf| match leaf {
            Reply::Error(text) => Some(text.as_str()),
            _ => None,
        });
        let describe = |text| format!("command {number}, {intent:?}, was told: {text}");
        let fate = match (error, intent) {
            (None, Intent::Swap(..) | Intent::Fields(..)) if reply == Reply::NullArray => {
                CommandFate::Refused
            }
            (None, _) => CommandFate::Done(reply),
            (Some("ERR no such key"), Intent::Rename(_)) => CommandFate::Refused,
            (Some(text), _) if text.starts_with("OOM") => {
                self.counts.full += 1;
                self.stuck.extend(intent.needs_no_memory().then(|| describe(text)));
                CommandFate::Refused
            }
            (Some(text), _) if text.contains("may or may not have been applied") => return,
            (Some(text), _) => {
                let is_passing = text.starts_with("TRYAGAIN") || text.starts_with("NOREPLICAS");
                if !is_passing && !text.contains("needs a newer cluster") {
                    self.violations.push(describe(text));
                }
                CommandFate::Refused
            }
        };
        self.counts.done += u64::from(fate != CommandFate::Refused);
        self.commands[number].ended = self.tick();
        self.commands[number].ended_at = self.now;
        self.commands[number].fate = fate;
    }

    /// The reply of a command that has succeeded.
    #[must_use]
    pub fn reply_to(&self, number: usize) -> Option<&Reply> {
        self.commands[number].reply()
    }

    /// Records what a snapshot has, as reads of all sections at the stamp `instant`.
    pub fn record_snapshot(&mut self, instant: u64, objects: &RedisObjects) {
        let known = self.violations.len();
        for section in Section::all() {
            let number = self.begin(instant, Intent::Look(section));
            self.end(number, objects.answer(Intent::Look(section)));
            self.commands[number].began = instant;
            self.commands[number].ended = instant;
        }
        for violation in &mut self.violations[known..] {
            violation.insert_str(0, "in a snapshot, ");
        }
        self.counts.snapshots += 1;
    }

    /// The commands that have succeeded, with their numbers and replies.
    fn done(&self) -> impl Iterator<Item = (usize, &SentCommand, &Reply)> {
        let all = self.commands.iter().enumerate();
        all.filter_map(|(number, command)| Some((number, command, command.reply()?)))
    }

    /// The intent of the command with this number, if `reader` may have seen its effect.
    fn source(&self, number: usize, reader: &SentCommand) -> Option<Intent> {
        let source = self.commands.get(number)?;
        source.may_precede(reader).then_some(source.intent)
    }

    /// The first command that needs no memory, and was refused for memory.
    #[must_use]
    pub fn first_stuck(&self) -> Option<&String> {
        self.stuck.first()
    }

    /// Checks all replies. With `has_lost`, a power failure has cut logs short.
    ///
    /// # Errors
    /// The first reply that cannot be right.
    pub fn check(&self, has_lost: bool) -> Result<(), String> {
        for (number, command, reply) in self.done() {
            let checked = match command.intent {
                Intent::Look(Section::Queues) => self.check_queues(command, reply, has_lost),
                Intent::Pop(..) | Intent::Move => self.check_elements(command, reply).map(drop),
                Intent::Look(Section::Bank) => self.check_bank(command, reply, has_lost),
                Intent::Look(Section::Album(album)) => self.check_album(album, command, reply),
                Intent::Look(Section::Marks) => values::check_marks(reply),
                Intent::Look(Section::LongValues) => self.check_long_values(command, reply),
                Intent::Fields(hash, FieldIntent::Add(life)) if !has_lost => {
                    self.check_field(hash, number, life)
                }
                Intent::Weigh(key) if !has_lost => self.check_ballast(key, command, reply),
                Intent::GetSide(1) if !has_lost => self.check_pair(number, reply),
                _ => self.check_counters(command, reply, has_lost),
            };
            checked.map_err(|why| format!("command {number}, {:?}: {why}", command.intent))?;
        }
        match has_lost {
            true => Ok(()),
            false => self.check_pops().and_then(|()| self.check_sums_differ()),
        }
    }
}
