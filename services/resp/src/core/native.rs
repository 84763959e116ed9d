//! The fast path for a command on one string that the cluster has as a *native* operation: `GET`, `SET`,
//! `INCR`, `DEL` and their variants. Such a command takes one round trip, and needs no transaction.

use bytes::Bytes;
use ramkeep_client::{Error, Operation, Outcome, Reject, TableId};
use ramkeep_wire::access::Rights;

use super::objects::{new_object, stored};
use super::{CommandFault, FrontCore, FrontHost, Step, User};
use crate::commands::{Args, NativeForm, SetOptions, read_deadline, read_increment};
use crate::data::{KeyEvent, KeyType, StoredValue, object_key};
use crate::limits::SMALL_CHARGE;
use crate::protocol::Reply;

/// The action of a native operation.
#[derive(Debug)]
enum NativeAction {
    Get,
    Set(StoredValue, Reject),
    Add(i64),
    Remove,
}

/// A command that maps to one cluster operation: a key and an action.
#[derive(Debug)]
pub(super) struct NativeOperation {
    key: Bytes,
    action: NativeAction,
}

impl NativeAction {
    /// The write for a `SET`. Returns `None` if the `SET` needs a transaction, because it depends on the old
    /// value, the old expiry time or the master's clock.
    fn of_set(mut args: Args<'_>, now: i64, node_bytes: usize) -> Option<Self> {
        let value = args.word().ok()?;
        let options = SetOptions::read(args, now).ok()?;
        if options.gets || options.has_no_time || options.is_absolute {
            return None;
        }
        let reject = match options.needs_key {
            None => Reject::never(),
            Some(true) => Reject::absent(),
            Some(false) => Reject::exists(),
        };
        Some(Self::Set(StoredValue::string(value, options.expires, node_bytes)?, reject))
    }
}

impl NativeOperation {
    /// The operation of a step. `None` if the step needs a transaction, or has wrong arguments. `now` gives
    /// the milliseconds since 1970. It is a function so that only writes pay for reading the clock.
    pub(super) fn of(step: &Step, now: impl Fn() -> i64, node_bytes: usize) -> Option<Self> {
        let form = step.command.native?;
        let mut args = step.args();
        let key = object_key(args.word().ok()?).ok()?;
        let action = match form {
            NativeForm::Read => NativeAction::Get,
            NativeForm::Remove if args.rest.is_empty() => NativeAction::Remove,
            NativeForm::Remove | NativeForm::ReadMany => return None,
            NativeForm::Increment(sign) => NativeAction::Add(read_increment(args, sign).ok()?),
            NativeForm::Write => NativeAction::of_set(args, now(), node_bytes)?,
            NativeForm::WriteExpiring(unit) => {
                let expires = read_deadline(&mut args, unit, now()).ok()?;
                let object = StoredValue::string(args.word().ok()?, Some(expires), node_bytes)?;
                NativeAction::Set(object, Reject::never())
            }
        };
        Some(Self { key, action })
    }

    /// The key of its object.
    pub(super) fn key(&self) -> &Bytes {
        &self.key
    }

    /// Whether its reply may be as long as a string.
    pub(super) fn is_read(&self) -> bool {
        matches!(self.action, NativeAction::Get)
    }

    /// Its key, if it is a read.
    pub(super) fn into_read(self) -> Option<Bytes> {
        self.is_read().then_some(self.key)
    }

    /// Its key and its object, if it is a write without a condition.
    pub(super) fn into_write(self) -> Option<(Bytes, StoredValue)> {
        match self.action {
            NativeAction::Set(object, reject) if reject == Reject::never() => {
                Some((self.key, object))
            }
            _ => None,
        }
    }

    /// The most bytes that the operation can add to its database, which it does if its key is new.
    fn max_growth(&self) -> u64 {
        match &self.action {
            NativeAction::Set(object, _) => (self.key.len() + object.value.len()) as u64,
            _ => 0,
        }
    }

    /// The required rights, which equal those of the command in a transaction.
    fn rights(&self) -> Rights {
        match self.action {
            NativeAction::Get => Rights::READ,
            NativeAction::Set(_, reject) if reject == Reject::never() => Rights::WRITE,
            _ => Rights::READ.with(Rights::WRITE),
        }
    }

    fn operation(&self, host: &impl FrontHost, table: TableId) -> Operation<'_> {
        let key = &self.key[..];
        match self.action {
            NativeAction::Get => Operation::Read { table, key },
            NativeAction::Set(ref object, reject) => {
                Operation::Put { table, key, object: new_object(host, object), reject }
            }
            NativeAction::Add(delta) => Operation::Increment { table, key, delta },
            NativeAction::Remove => Operation::Remove { table, key, reject: Reject::never() },
        }
    }
}

/// The reply to a native operation. `None` means that nothing has changed, and a transaction must run the
/// command.
fn reply<H: FrontHost>(front: &FrontCore<H>, result: Result<Outcome, Error>) -> Option<Reply> {
    Some(match result {
        Err(Error::Rejected { .. }) => Reply::Null,
        Ok(Outcome::Read(Some(object))) if KeyType::of(&object.value) == KeyType::LongString => {
            return None;
        }
        Ok(Outcome::Read(object)) => front.reply_to_get(object.map(|object| stored(object, 0))),
        Ok(Outcome::Incremented { value, .. }) => value.into(),
        Ok(Outcome::Removed(version)) => version.is_some().into(),
        Ok(_) => Reply::OK,
        // Fall back to a transaction, which gives the exact error of Redis, or reopens a table that was
        // replaced.
        Err(Error::NotACounter | Error::Overflow | Error::TableNotFound) => return None,
        // Fall back to a transaction, which waits for garbage to be reclaimed.
        Err(Error::OutOfMemory | Error::QuotaExceeded) => return None,
        Err(error) => CommandFault::from(error).into(),
    })
}

impl<H: FrontHost> FrontCore<H> {
    /// Runs operations concurrently, and returns their replies. An operation whose reply is `None` has
    /// changed nothing, and the caller must retry it as a transaction.
    pub(super) async fn run_natively(
        &self,
        user: &User,
        db: u8,
        all: &[NativeOperation],
    ) -> Vec<Option<Reply>> {
        let rights = all.iter().map(NativeOperation::rights).fold(Rights::NONE, Rights::with);
        match self.databases.open(user, db, rights).await {
            Ok(table) => {
                if self.throttle.is_paced(db) {
                    let growth = all.iter().map(NativeOperation::max_growth).sum();
                    Box::pin(self.throttle.admit(&*self.host, db, growth)).await;
                }
                for write in all.iter().filter(|operation| !operation.is_read()) {
                    self.keys.outdate(table.id, &write.key);
                }
                let operation = |at: usize| all[at].operation(&*self.host, table.id);
                let results = table.run_all(all.len(), operation).await;
                for (operation, result) in all.iter().zip(&results) {
                    if let Ok(Outcome::Removed(Some(_))) = result {
                        self.notifications.record(KeyEvent::Del, db, &operation.key);
                    }
                }
                let fits = |reply: &Reply| match reply {
                    Reply::Bulk(text) if text.len() > SMALL_CHARGE => {
                        self.memory.charge().resize(text.len()).is_ok()
                    }
                    _ => true,
                };
                let replies = results.into_iter().map(|result| reply(self, result).filter(fits));
                replies.collect()
            }
            // The check covered the rights of all commands together. The user may have the rights for some of
            // them, so each command is retried alone.
            Err(fault) if fault.may_be_job_specific() && all.len() > 1 => vec![None; all.len()],
            Err(fault) => vec![Some(fault.into()); all.len()],
        }
    }
}
