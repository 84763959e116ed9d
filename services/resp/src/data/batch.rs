//! Keeps a collection open from one command to the next, so that they write each node only once.
//!
//! # Invariants
//! 1. During a batch, the key's object is outdated. So its commands reach the key only through
//!    [`Collection::open`], and never remove it.
//! 2. A batch fails as a whole if a command does not save the collection, because the changes of the
//!    earlier commands are then lost (rule `batch-whole-or-singly`).

use bytes::Bytes;

use super::{Collection, CommandResult, KeyType, Keyspace, each};

/// A batch takes no further command when it has used this much memory, as for a long element.
const MAX_BATCH_MEMORY: usize = 1 << 20;

/// Who has the collection of a batch.
#[derive(Debug, Default)]
#[expect(clippy::large_enum_variant, reason = "a keyspace has only one")]
pub(super) enum BatchState {
    /// No batch runs.
    #[default]
    Idle,
    /// A command has it, or has dropped it.
    Lent,
    /// It waits for the next command.
    Held(Collection),
}

impl BatchState {
    /// Gives the collection to the command that opens it.
    pub(super) fn lend(&mut self) -> Option<Collection> {
        if matches!(self, Self::Held(_))
            && let Self::Held(collection) = std::mem::replace(self, Self::Lent)
        {
            return Some(collection);
        }
        None
    }
}

/// Runs the first of these commands on an existing collection, at least one, and returns their results. If
/// one misses parts, the others still request theirs. After an error the caller must roll back.
pub(crate) fn run_on_open_collection<C, T>(
    keyspace: &mut Keyspace,
    key: &Bytes,
    kind: KeyType,
    commands: impl Iterator<Item = C>,
    mut run: impl FnMut(&mut Keyspace, C) -> CommandResult<T>,
) -> CommandResult<Vec<T>> {
    keyspace.get(key)?.ok_or("a batch needs an existing key")?;
    let collection = Collection::open(keyspace, key, kind)?;
    // Each save frees some of them, and a batch saves only once.
    if collection.has_overdue_fields() {
        return Err("a hash with overdue fields takes no batch".into());
    }
    keyspace.batch = BatchState::Held(collection);
    let mut is_full = false;
    let results = each(commands, |command| {
        if is_full {
            return Ok(None);
        }
        let result = run(keyspace, command);
        is_full = keyspace.meter.taken() > MAX_BATCH_MEMORY;
        planted::hook!(BATCH_DROPS_CHANGES => return result.map(Some));
        match (result?, &keyspace.batch) {
            (_, BatchState::Lent) => {
                Err("a command of a batch has not saved its collection".into())
            }
            (result, _) => Ok(Some(result)),
        }
    });
    let collection = std::mem::take(&mut keyspace.batch).lend();
    let results = results?;
    collection.map(|collection| collection.save(keyspace)).transpose()?;
    Ok(results.into_iter().flatten().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_fails_if_a_command_drops_its_collection() {
        let key = Bytes::from("set");
        let add = |keyspace: &mut Keyspace, member: &str| {
            let mut set = Collection::open(keyspace, &key, KeyType::Set)?;
            set.set(keyspace, member.as_bytes(), Some(Bytes::new()))?;
            if member == "unsaved" { Ok(()) } else { set.save(keyspace) }
        };
        let mut keyspace = Keyspace::new(0, 0, 1);
        keyspace.supply((0, key.clone()), None);
        add(&mut keyspace, "first").unwrap();
        let mut batch = |members: [&'static str; 3]| {
            run_on_open_collection(&mut keyspace, &key, KeyType::Set, members.into_iter(), add)
        };
        assert_eq!(batch(["a", "b", "c"]), Ok(vec![(); 3]));
        assert!(batch(["d", "unsaved", "e"]).is_err());
        assert_eq!(Collection::open(&mut keyspace, &key, KeyType::Set).unwrap().len(), 4);
    }

    planted::caught! {
        crate::mutants::BATCH_DROPS_CHANGES => a_batch_fails_if_a_command_drops_its_collection,
    }
}
