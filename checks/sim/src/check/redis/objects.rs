//! The objects of the databases, as a snapshot or a scan has them.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_client::Object;
use ramkeep_resp::commands;
use ramkeep_resp::data::{
    CollectionRoot, DbKey, GatheredParts, Keyspace, REGISTRY, Registration, Stop, StoredValue,
    check_invariants, part_key, part_of,
};
use ramkeep_resp::protocol::{Reply, Request};
use ramkeep_wire::Micros;
use ramkeep_wire::redis_keys::first_field_deadline;

use crate::clock::earliest_at;
use crate::workload::redis::intents::Intent;

/// The stored objects of the Redis databases, by database and key.
#[derive(Debug, Default)]
pub struct RedisObjects(BTreeMap<DbKey, StoredValue>);

impl RedisObjects {
    /// Adds an object.
    pub fn insert(&mut self, place: DbKey, object: Object) {
        let stored =
            StoredValue { value: object.value, is_counter: object.is_counter, expires: None };
        self.0.insert(place, stored);
    }

    /// The replies that a front would give from these objects.
    pub(super) fn answer(&self, intent: Intent) -> Reply {
        let mut keyspace = Keyspace::new(intent.db(), 0, 0);
        let requests = intent.requests(0);
        Reply::Array(requests.iter().map(|request| self.run(&mut keyspace, request)).collect())
    }

    fn run(&self, keyspace: &mut Keyspace, request: &Request) -> Reply {
        loop {
            match commands::of(request).and_then(|command| command.run(keyspace, request)) {
                Err(Stop::Missing) => {}
                ran => return ran.unwrap_or_else(Reply::from),
            }
            let needs = std::mem::take(&mut keyspace.needs);
            for place in needs.keys.into_iter().chain(needs.parts.into_keys()) {
                let object = self.0.get(&place).cloned();
                keyspace.supply(place, object);
            }
        }
    }

    /// Whether a key uses the collection of a part, and its part 0 tells a collector of that part.
    fn has_owner(&self, db: u8, id: u64, number: u32) -> Option<bool> {
        let own = Registration::read(id, &self.0.get(&(db, part_key(id, 0)))?.value)?;
        Some(number <= own.bound && own.is_used_by(self.0.get(&(db, own.key.clone()))?))
    }

    /// Whether the registry has a collection with a mark, so that its parts go as soon as nothing uses them.
    fn is_marked(&self, db: u8, id: u64) -> bool {
        let entry = self.0.get(&(REGISTRY, Registration::listing(db, id)));
        entry.is_some_and(|entry| !entry.value.is_empty())
    }

    /// Verifies the tree of each collection. A full cluster merges no nodes, so the trees may be unbalanced.
    ///
    /// # Errors
    /// The first collection that is damaged.
    pub fn check_trees(&self, node_bytes: usize) -> Result<(), String> {
        for ((db, key), object) in &self.0 {
            let Some(root) = CollectionRoot::read(&object.value) else { continue };
            let mut parts = GatheredParts::default();
            for number in 1..=root.highest_part() {
                let part = self.0.get(&(*db, part_key(root.id(), number)));
                parts.add(number, part.map(|part| (part.value.clone(), 0)));
            }
            match check_invariants(&root, &parts, node_bytes) {
                Err(fault) if fault.is_damage() => {
                    return Err(format!("the tree of {key:?} has the fault {fault:?}"));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Looks whether the fronts have removed all fields whose deadlines lie before the true time `until`.
    ///
    /// # Errors
    /// The first hash that stores such a field.
    pub fn check_purged(&self, until: Micros) -> Result<(), String> {
        let is_due = |object: &StoredValue| {
            first_field_deadline(&object.value).is_some_and(|due| earliest_at(due.0) < until)
        };
        let due = self.0.iter().find(|(_, object)| is_due(object));
        due.map_or(Ok(()), |((_, key), _)| Err(format!("{key:?} keeps its expired fields")))
    }

    /// Looks whether every part belongs to a collection that exists. Each of the `loads` may have left
    /// the parts of one, with part 0 and without a mark. Those wait for the end of their lease.
    ///
    /// # Errors
    /// The collections that are gone and have parts.
    pub fn check_owners(&self, loads: usize) -> Result<(), String> {
        let parts = self.0.keys().filter_map(|(db, key)| Some((*db, part_of(key)?)));
        let unowned =
            parts.filter(|&(db, (id, number))| self.has_owner(db, id, number) != Some(true));
        let gone = BTreeSet::from_iter(unowned.map(|(db, (id, _))| (db, id)));
        let is_leased = |&(db, id): &(u8, u64)| {
            !self.is_marked(db, id) && self.0.contains_key(&(db, part_key(id, 0)))
        };
        match gone.len() <= loads && gone.iter().all(is_leased) {
            true => Ok(()),
            false => {
                let entry =
                    |&(db, id): &(u8, u64)| self.0.get(&(REGISTRY, Registration::listing(db, id)));
                let entries = Vec::from_iter(gone.iter().map(entry));
                Err(format!("parts of {gone:?} have no owner; the registry has {entries:?}"))
            }
        }
    }
}
