//! The history of objects that expire, and its checker (rule `expire-by-tombstone`). Times are true times.
//!
//! # Invariants
//! 1. Each of these keys is created once, with the key or the counter 1 as its value, and no client
//!    removes it. So only expiry explains its absence, and nothing explains its return.

use std::time::Duration;

use ramkeep_client::Object;
use ramkeep_wire::{Micros, TableId, Version};

use crate::clock::WALL_SKEW;

const PREFIX: &str = "brief";

/// The number of a key, if it is one of those that expire.
#[must_use]
pub fn number_of(key: &[u8]) -> Option<usize> {
    str::from_utf8(key).ok()?.strip_prefix(PREFIX)?.parse().ok()
}

/// What is known of an attempt to set a time to live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TermFate {
    /// It may take effect at any time, or never.
    Open,
    /// It had no effect.
    Void,
    /// It made this version, and was answered at this time.
    Set(Version, Micros),
}

/// A time to live that a client asked for.
#[derive(Clone, Copy, Debug)]
pub struct Term {
    /// When the client asked.
    pub asked: Micros,
    /// `None`: the object stays.
    pub ttl: Option<Duration>,
    /// What came of it.
    pub fate: TermFate,
}

/// An answer that showed the object, or its absence.
#[derive(Clone, Debug)]
pub struct Sighting {
    /// When the client asked.
    pub asked: Micros,
    /// When the client had the answer.
    pub answered: Micros,
    /// The answer.
    pub found: Option<Object>,
}

/// All that clients did with one object.
#[derive(Debug)]
pub struct Lifetime {
    pub table: TableId,
    /// Its key and value.
    pub key: Vec<u8>,
    /// The write, then the changes. Changes begin after the write is acknowledged.
    pub terms: Vec<Term>,
    /// What reads, scans and changes found.
    pub sightings: Vec<Sighting>,
    /// Whether writes that keep the deadline may have made versions between those of the terms.
    pub is_rewritten: bool,
}

impl Lifetime {
    /// An object that is not written yet.
    #[must_use]
    pub fn new(table: TableId, number: usize) -> Self {
        Self {
            table,
            key: format!("{PREFIX}{number}").into_bytes(),
            terms: Vec::new(),
            sightings: Vec::new(),
            is_rewritten: false,
        }
    }

    /// Checks every answer.
    ///
    /// # Errors
    /// The first answer that no clock within [`WALL_SKEW`] explains.
    pub fn check(&self) -> Result<(), String> {
        let exists_since = self.presences().map(|(_, answered)| answered).min();
        let last_seen = self.presences().map(|(asked, _)| asked).max();
        for seen in &self.sightings {
            let mut terms = self.terms_at(seen);
            let violation = match &seen.found {
                Some(object) if object.value != self.key && object.counter() != Some(1) => {
                    "has a value that nobody wrote"
                }
                Some(object)
                    if !terms.any(|term| term.explains(seen, object, self.is_rewritten)) =>
                {
                    "is seen after its deadline, or with another one"
                }
                Some(_) => continue,
                None if exists_since.is_none_or(|since| seen.asked <= since) => continue,
                None if last_seen > Some(seen.answered) => "is seen again after it was absent",
                None if !terms.any(|term| term.may_end_by(seen.answered)) => {
                    "is absent before its deadline"
                }
                None => continue,
            };
            return Err(format!("{violation}: {seen:?} after {:?}", self.terms));
        }
        Ok(())
    }

    /// Begin and end of each operation during which the object existed.
    fn presences(&self) -> impl Iterator<Item = (Micros, Micros)> {
        let set = self.terms.iter().filter_map(|term| match term.fate {
            TermFate::Set(_, answered) => Some((term.asked, answered)),
            _ => None,
        });
        let seen = self.sightings.iter().filter(|seen| seen.found.is_some());
        set.chain(seen.map(|seen| (seen.asked, seen.answered)))
    }

    /// The terms that may have been in force during a sighting.
    fn terms_at(&self, seen: &Sighting) -> impl Iterator<Item = &Term> {
        let before = self.terms.iter().filter_map(|term| match term.fate {
            TermFate::Set(version, answered) if answered < seen.asked => Some(version),
            _ => None,
        });
        let newest = before.max();
        let begun = self.terms.iter().filter(|term| term.asked <= seen.answered);
        begun.filter(move |term| match term.fate {
            TermFate::Open => true,
            TermFate::Void => false,
            TermFate::Set(version, _) => Some(version) >= newest,
        })
    }
}

impl Term {
    fn may_end_by(&self, time: Micros) -> bool {
        self.ttl.is_some_and(|ttl| self.asked + ttl <= time + WALL_SKEW)
    }

    /// Whether the object has this term's version and deadline.
    fn explains(&self, seen: &Sighting, object: &Object, is_rewritten: bool) -> bool {
        let set_by = match self.fate {
            TermFate::Set(version, _) if version > object.version => return false,
            TermFate::Set(version, _) if version < object.version && !is_rewritten => return false,
            TermFate::Set(_, answered) => answered,
            _ => seen.answered,
        };
        match (self.ttl, object.ttl) {
            (Some(ttl), Some(left)) => {
                seen.asked + left <= set_by + ttl + WALL_SKEW
                    && self.may_end_by(seen.answered + left)
            }
            (ttl, left) => ttl == left,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks reads of an object that lives for a second: when, and the milliseconds left.
    fn verdict(reads: &[(u64, Option<u64>)]) -> String {
        let mut life = Lifetime::new(TableId(1), 0);
        life.terms.push(Term {
            asked: Micros(0),
            ttl: Some(Duration::from_secs(1)),
            fate: TermFate::Set(Version(1), Micros(1)),
        });
        for (ms, left) in reads {
            let found = left.map(|left| Object {
                value: life.key.clone().into(),
                version: Version(1),
                ttl: Some(Duration::from_millis(left)),
                is_counter: false,
            });
            let asked = Micros(ms * 1_000);
            let answered = Micros(ms * 1_000 + 1);
            life.sightings.push(Sighting { asked, answered, found });
        }
        life.check().err().unwrap_or_default()
    }

    #[test]
    fn an_object_that_goes_early_stays_late_or_returns_is_found() {
        assert_eq!(verdict(&[(400, Some(600)), (990, None)]), "");
        assert!(verdict(&[(500, None)]).contains("before its deadline"));
        assert!(verdict(&[(1_500, Some(1))]).contains("after its deadline"));
        assert!(verdict(&[(990, None), (995, Some(5))]).contains("seen again"));
    }
}
