//! The fast path for `MGET` and for several `GET`s: reads the strings in one round trip, as they were at one
//! instant.
//!
//! Reads on several masters happen at different times, so a transaction would need a second round trip to
//! validate them. A *dated read* avoids that. With the value, the master returns its current time, and the
//! time since which the key is unchanged. The front remembers the latest time that each master has reported.
//!
//! A read is *settled* if its key has not changed since a time that its master had reported before the front
//! sent the first read. The key then had this value when the first read was sent. Only times of the same
//! master are compared, so the masters' clocks need not agree:
//!
//! ```text
//!         reported before   unchanged since
//!  key a  500               420               settled
//!  key b  900               930               may have changed after a was read
//! ```
//!
//! # Invariants
//! 1. Settled reads show the state at the instant when the first read was sent
//!    (rule `settle-reads-by-timestamp`).
//! 2. In a pipeline, the first unsettled read is still answered, and takes effect when its master served it.
//!    The reads after it may have been served earlier, so they are repeated.

use std::cell::{Cell, RefCell};

use bytes::{Buf, Bytes};
use ramkeep_client::{AnyOperation, Error, Outcome};
use ramkeep_wire::ServerId;
use ramkeep_wire::access::Rights;
use ramkeep_wire::data::ReadDates;

use super::fetching::READ_BATCH;
use super::{CommandFault, FrontCore, FrontHost, User};
use crate::data::{KeyLookups, KeyType, StoredValue};
use crate::limits::MAX_UNREAD;
use crate::protocol::Reply;

/// Number of rounds of reads before the front falls back to a transaction. The first round can fail only
/// because the front's times were old. It refreshes them, so a second round is worth trying.
pub(super) const ROUNDS: usize = 2;
/// Number of rounds after which the times are cleared, which drops masters that no longer exist.
const RESET_INTERVAL: u32 = 1 << 14;

/// The latest time that each master has reported, sorted by master.
#[derive(Debug, Default)]
pub(super) struct MasterTimes {
    latest: RefCell<Vec<(ServerId, u64)>>,
    rounds: Cell<u32>,
}

fn index_of(times: &[(ServerId, u64)], master: ServerId) -> Result<usize, usize> {
    times.binary_search_by_key(&master, |(known, _)| *known)
}

impl MasterTimes {
    fn begin_round(&self) -> Vec<(ServerId, u64)> {
        self.rounds.update(|rounds| (rounds + 1) % RESET_INTERVAL);
        if self.rounds.get() == 0 { self.latest.take() } else { self.latest.borrow().clone() }
    }

    fn record(&self, dates: ReadDates) {
        let mut latest = self.latest.borrow_mut();
        match index_of(&latest, dates.master) {
            Ok(at) => latest[at].1 = dates.now.max(latest[at].1),
            Err(at) => latest.insert(at, (dates.master, dates.now)),
        }
    }
}

type StringRead = Result<Option<StoredValue>, CommandFault>;

/// The results of one round of reads. They may cover only the first of the requested keys.
#[derive(Debug, Default)]
pub(super) struct DatedReads {
    pub(super) results: Vec<StringRead>,
    /// Whether the last result is unsettled. Another round can then read the remaining keys. If results are
    /// missing for any other reason, a transaction must read those keys.
    pub(super) ends_unsettled: bool,
}

fn dated(result: Result<Outcome, Error>) -> Result<(ReadDates, Option<StoredValue>), Error> {
    if let Outcome::Read(Some(answer)) = result?
        && let Some(dates) = ReadDates::read(&answer.value)
    {
        let mut value = answer.value;
        value.advance(ReadDates::LEN);
        return Ok((
            dates,
            dates.is_counter.map(|is_counter| StoredValue { value, is_counter, expires: None }),
        ));
    }
    Err(Error::Protocol("a read has no dates".to_owned()))
}

impl<H: FrontHost> FrontCore<H> {
    /// Reads the objects with these keys. The results end with the first unsettled read, or earlier.
    pub(super) async fn read_dated(&self, user: &User, db: u8, keys: &[Bytes]) -> DatedReads {
        let table = match self.databases.open(user, db, Rights::READ).await {
            Ok(table) => table,
            Err(fault) => {
                return DatedReads { results: vec![Err(fault); keys.len()], ends_unsettled: false };
            }
        };
        let mut reads =
            DatedReads { results: Vec::with_capacity(keys.len()), ends_unsettled: false };
        // Compare with a copy of the times. A time that arrives during the round proves nothing about the
        // round's start.
        let times = self.times.begin_round();
        let mut charge = self.memory.charge();
        let mut bytes = 0;
        let mut is_over = false;
        while !is_over && let rest @ [_, ..] = &keys[reads.results.len()..] {
            let window = self.memory.window(rest.len().min(READ_BATCH));
            let read = |at: usize| AnyOperation::DatedRead { table: table.id, key: &rest[at] };
            let mut has_failed = false;
            for result in table.run_all(window.objects(), read).await {
                match dated(result).inspect(|(dates, _)| self.times.record(*dates)) {
                    // The result is dropped, but its time was recorded, which helps the next round.
                    _ if is_over => {}
                    Ok((_, Some(object))) if object.kind() == KeyType::LongString => is_over = true,
                    Ok((dates, object)) => {
                        // Count each value twice, because the reply copies it.
                        bytes += 2 * object.as_ref().map_or(0, |object| object.value.len());
                        if bytes > MAX_UNREAD || charge.resize(bytes).is_err() {
                            return reads;
                        }
                        let is_settled = index_of(&times, dates.master)
                            .is_ok_and(|at| dates.since <= times[at].1);
                        reads.results.push(Ok(object));
                        planted::hook!(EVERY_READ_SETTLED => let is_settled = true);
                        reads.ends_unsettled = !is_settled;
                        is_over = reads.ends_unsettled;
                    }
                    Err(Error::TableNotFound) => is_over = true,
                    Err(error) => {
                        has_failed = true;
                        reads.results.push(Err(error.into()));
                    }
                }
            }
            is_over |= has_failed;
        }
        reads
    }

    /// The reply to an `MGET`, unless it needs a transaction.
    pub(super) async fn read_atomically(
        &self,
        user: &User,
        db: u8,
        keys: &[Bytes],
    ) -> Option<Reply> {
        for _ in 0..ROUNDS {
            let reads = self.read_dated(user, db, keys).await;
            let objects: Vec<_> = match reads.results.into_iter().collect() {
                Ok(objects) => objects,
                Err(fault) => return Some(fault.into()),
            };
            // A single read is atomic even if it is unsettled.
            if !reads.ends_unsettled || keys.len() == 1 {
                let objects = (objects.len() == keys.len()).then_some(objects)?;
                self.count_lookups(KeyLookups::of(objects.iter().map(Option::is_some)));
                return Some(Reply::list(
                    objects.into_iter().map(|object| object?.into_string().ok()),
                ));
            }
        }
        None
    }

    /// Builds the reply to a `GET`, and counts the hit or miss.
    pub(super) fn reply_to_get(&self, object: Option<StoredValue>) -> Reply {
        self.count_lookups(KeyLookups::of([object.is_some()]));
        object.map(StoredValue::into_string).transpose().map_or_else(Reply::from, Reply::from)
    }
}
