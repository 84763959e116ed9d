//! What a watcher knows of a group's members, and when it must read their keys.
//!
//! Joins, leaves and new values show in the [roster](super::roster). A death does not, because nobody writes
//! then. But each read tells when the key would expire. Say that it has 8 s left: the watcher reads it again
//! after 8 s, and finds it either renewed or gone. A wait on each key would instead end at every renewal.

use std::collections::BTreeMap;

use bytes::Bytes;
use ramkeep_wire::{Micros, TableId, Version};

use super::roster::RosterEntry;
use crate::Object;

/// Deadlines are rounded up to this many microseconds, so that the reads of many members share a message.
const DEADLINE_GRID: u64 = 100_000;

/// A living member of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// A random number. A program that joins again gets another.
    pub id: u64,
    /// The member's value.
    pub value: Bytes,
}

#[derive(Debug)]
struct ListedMember {
    entry: RosterEntry,
    /// `None` before the first read, and for a dead member.
    value: Option<Bytes>,
    next_read: Micros,
}

/// The entries of a roster, each with the last read of its key.
#[derive(Debug, Default)]
pub struct MemberView {
    listed: Vec<ListedMember>,
    has_changed: bool,
    /// The version of the roster, or 0 if it is absent.
    version: Version,
    /// Whether a member's key was found gone since the roster was read.
    has_lost_member: bool,
    /// The table that the reads are of.
    table: Option<TableId>,
}

fn version_of(roster: Option<&Object>) -> Version {
    roster.map_or(Version(0), |roster| roster.version)
}

impl MemberView {
    /// Whether the view may have a later roster than this one.
    #[must_use]
    pub fn is_ahead_of(&self, roster: Option<&Object>) -> bool {
        self.version > version_of(roster)
    }

    /// Whether a member has gone since the roster was read, so that its successor may be missing.
    #[must_use]
    pub fn has_lost_member(&self) -> bool {
        self.has_lost_member
    }

    /// Whether no listed member is known to live.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.listed.iter().all(|member| member.value.is_none())
    }

    /// Records the table that is read from here on. Returns whether a restore has replaced the table of the
    /// earlier reads. All members are then due, and the roster must be read again.
    pub fn switch_to(&mut self, table: TableId) -> bool {
        let is_replaced = self.table.replace(table).is_some_and(|earlier| earlier != table);
        if is_replaced {
            self.listed.iter_mut().for_each(|member| member.next_read = Micros(0));
        }
        is_replaced
    }

    /// Takes a new state of the roster.
    pub fn handle_roster(&mut self, roster: Option<&Object>) {
        self.version = version_of(roster);
        self.has_lost_member = false;
        let mut known =
            BTreeMap::from_iter(self.listed.drain(..).map(|member| (member.entry.id, member)));
        for entry in RosterEntry::decode_all(roster.map_or(&[], |roster| &roster.value)) {
            self.listed.push(match known.remove(&entry.id) {
                Some(same) if same.entry == entry => same,
                old => ListedMember {
                    entry,
                    value: old.and_then(|old| old.value),
                    next_read: Micros(0),
                },
            });
        }
        self.has_changed |= known.values().any(|gone| gone.value.is_some());
    }

    /// The members whose keys must be read at `now`.
    pub fn due(&self, now: Micros) -> impl Iterator<Item = u64> {
        self.listed
            .iter()
            .filter(move |member| member.next_read <= now)
            .map(|member| member.entry.id)
    }

    /// Takes the objects of the members that were [due](Self::due) at `asked`, in that order.
    pub fn handle_reads(&mut self, asked: Micros, objects: Vec<Option<Object>>) {
        let due = self.listed.iter_mut().filter(|member| member.next_read <= asked);
        for (member, object) in due.zip(objects) {
            // Counting from the request errs on the early side, however long the other reads have taken.
            let expires = object.as_ref().and_then(|object| Some(asked + object.ttl?));
            let rounded = expires.and_then(|at| at.0.checked_next_multiple_of(DEADLINE_GRID));
            member.next_read = rounded.map_or(Micros::NEVER, Micros);
            let value = object.map(|object| object.value);
            self.has_changed |= member.value != value;
            self.has_lost_member |= value.is_none();
            member.value = value;
        }
    }

    /// When the next read is due.
    #[must_use]
    pub fn next_read(&self) -> Micros {
        self.listed.iter().map(|member| member.next_read).min().unwrap_or(Micros::NEVER)
    }

    /// Whether [`Self::members`] has changed since the last call.
    pub fn take_has_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// The living members, in the order in which they joined.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        let living = |member: &ListedMember| {
            Some(Member { id: member.entry.id, value: member.value.clone()? })
        };
        self.listed.iter().filter_map(living).collect()
    }
}
