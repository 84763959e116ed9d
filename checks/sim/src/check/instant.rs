//! Checks a snapshot: it must show all keys as they were at one instant (rule `snapshot-at-one-instant`).
//!
//! The snapshot enters the history as a read of every key. All these reads begin and end at the
//! instant, with no event between them, so the checkers of single keys also check the order across
//! masters: no write that began later is in it, and every write that had returned is.

use std::collections::BTreeMap;

use ramkeep_client::Object;
use ramkeep_resp::core::table_name;
use ramkeep_resp::data::CHANNELS;
use ramkeep_snapshot::take::{Cut, ReadError, SegmentName, Survey, settle};
use ramkeep_wire::{Micros, TableId, WallTime};

use super::redis::RedisObjects;
use crate::context::Context;
use crate::history::{History, Observed, TableKey};
use crate::lifetimes::{Sighting, number_of};
use crate::workload::bank::{self, Account, Business};

/// The client number of a snapshot's reads.
pub(super) const OPERATOR: u32 = u32::MAX;

/// The moment at which a driver took all masters to be paused.
#[derive(Clone, Debug)]
pub struct CutInstant {
    /// The two stamps in the history between which the snapshot counts as read.
    invoked: u64,
    returned: u64,
    /// The stamp in the history of the fronts.
    of_fronts: u64,
    time: Micros,
    wall: WallTime,
    /// The tables that the coordinators had decided on.
    tables: Vec<TableId>,
}

impl CutInstant {
    /// The present moment.
    pub fn now(context: &mut Context<'_>) -> Self {
        let state = context.group.state();
        let records = state.iter().flat_map(|state| state.tables().iter());
        Self {
            tables: records.map(|record| record.table.table).collect(),
            invoked: context.history.tick(),
            returned: context.history.tick(),
            of_fronts: context.history.redis.borrow_mut().tick(),
            time: context.events.now(),
            wall: context.wall(),
        }
    }

    /// Reads a complete snapshot from `store`, and records it in the history.
    ///
    /// # Errors
    /// If it cannot be read, or has other tables than the cluster had.
    pub fn record(
        &self,
        history: &mut History,
        cut: &Cut,
        store: &BTreeMap<SegmentName, Vec<u8>>,
    ) -> Result<(), String> {
        let tables: Vec<TableId> = cut.tables.iter().map(|table| table.table).collect();
        if tables != self.tables {
            return Err(format!("it has {tables:?} instead of {:?}", self.tables));
        }
        let mut objects = self.objects(cut, store).map_err(|why| why.to_string())?;
        self.record_databases(history, cut, &mut objects);
        objects.retain(|(_, name), _| !name.starts_with(bank::JOURNAL_PREFIX));
        let of_bank = objects.extract_if(.., |(_, name), _| bank::key_of(name).is_some());
        let of_bank = BTreeMap::from_iter(of_bank.map(|((_, name), (object, _))| (name, object)));
        let account =
            |key| (key, Account::of(&mut history.attempts, key, of_bank.get(&bank::name(key))));
        let read = Vec::from_iter(Business::Audit.keys().into_iter().map(account));
        bank::audit(&mut history.attempts, self.invoked, &read);
        history.attempts.record_reads(self.invoked, self.returned, bank::dependencies(&read));
        let lives = history.lifetimes.iter_mut();
        for life in lives.filter(|life| tables.contains(&life.table)) {
            let found = objects.remove(&(life.table, life.key.clone()));
            // An overdue object stays in the log until its master meets it.
            if found.as_ref().is_none_or(|(_, is_overdue)| !is_overdue) {
                life.sightings.push(Sighting {
                    asked: self.time,
                    answered: self.time,
                    found: found.map(|(object, _)| object),
                });
            }
        }
        let known = history.keys().map(|(place, _)| place);
        let known = known.filter(|place| tables.contains(&place.0));
        let mut reads: BTreeMap<_, _> = known.map(|key| (key.clone(), Observed::Absent)).collect();
        for (place, (Object { version, value, .. }, _)) in objects {
            if number_of(&place.1).is_some() {
                return Err(format!("nobody wrote {place:?}"));
            }
            let value = value.to_vec();
            reads.insert(place, Observed::Found { version, value });
        }
        for (place, outcome) in reads {
            history.record_read(self.invoked, self.returned, OPERATOR, &place, outcome);
        }
        Ok(())
    }

    /// Takes the tables of the fronts out of `objects`, and records what their clients would read there.
    fn record_databases(
        &self,
        history: &History,
        cut: &Cut,
        objects: &mut BTreeMap<TableKey, (Object, bool)>,
    ) {
        let mut databases = RedisObjects::default();
        let mut has_any = false;
        for db in 0..=CHANNELS {
            let Some(table) = cut.tables.iter().find(|table| table.name == table_name(db)) else {
                continue;
            };
            has_any = true;
            let own = objects.extract_if(.., |(of, _), _| *of == table.table);
            for ((_, key), (object, _)) in own.filter(|(_, (_, is_overdue))| !is_overdue) {
                databases.insert((db, key.into()), object);
            }
        }
        if has_any {
            history.redis.borrow_mut().record_snapshot(self.of_fronts, &databases);
        }
    }

    /// The objects of a snapshot, each with whether it was overdue.
    fn objects(
        &self,
        cut: &Cut,
        store: &BTreeMap<SegmentName, Vec<u8>>,
    ) -> Result<BTreeMap<TableKey, (Object, bool)>, ReadError> {
        let bytes = |name: &SegmentName| store.get(name).ok_or(ReadError::Missing(name.segment));
        let mut objects = BTreeMap::new();
        let mut logs = Vec::new();
        for master in &cut.masters {
            let mut survey = Survey::new(cut, master, |_| true);
            for name in &master.segments {
                survey.read(name, bytes(name)?)?;
            }
            logs.push(survey.finish()?);
        }
        settle(&mut logs);
        for live in &logs {
            let mut all = Vec::from_iter(live.committed());
            for name in live.segments() {
                all.extend(live.read(name, bytes(name)?)?);
            }
            for stored in all {
                let ttl = stored.expiry.map(|deadline| self.wall.until(deadline));
                let object = Object {
                    value: stored.value.to_vec().into(),
                    version: stored.version,
                    ttl: ttl.flatten(),
                    is_counter: stored.counter,
                };
                objects.insert((stored.table, stored.key.to_vec()), (object, ttl == Some(None)));
            }
        }
        Ok(objects)
    }
}
