//! The errors of the client.

use bytes::Bytes;
use ramkeep_wire::data::Status;
use ramkeep_wire::limits::{
    MAX_KEY, MAX_RESTORED_VERSION, MAX_TABLE_NAME, MAX_TRANSACTION_BYTES, MAX_TRANSACTION_KEYS,
    MAX_VALUE,
};
use ramkeep_wire::{TableId, Version};

/// Why an operation has no result.
///
/// The client returns an error only after it has finished redirecting, retrying and reconnecting.
///
/// ```
/// use ramkeep_client::{Error, Version};
///
/// fn advice(error: &Error) -> &'static str {
///     match error {
///         Error::Rejected { version: Some(_) } => "read again, then decide",
///         Error::Rejected { version: None } => "it was removed meanwhile",
///         Error::Timeout { maybe_applied: true } => "repeat only with the same condition",
///         error if error.is_safe_to_repeat() => "try again",
///         _ => "give up",
///     }
/// }
/// let error = Error::Rejected { version: Some(Version(3)) };
/// assert_eq!(advice(&error), "read again, then decide");
/// assert_eq!(advice(&Error::Timeout { maybe_applied: false }), "try again");
/// ```
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A reject rule applied; nothing was changed.
    #[error("rejected: {}", describe(.version))]
    Rejected {
        /// The object's version; `None`: there is no such object.
        version: Option<Version>,
    },
    /// There is no such table, or it was dropped. A write that was under way then may have run
    /// before, and is gone with the table. A scan or range that has returned objects also ends with this error
    /// if a restore replaces its table.
    #[error(
        "no such table: it was never created, it was dropped, or a restore has replaced it during this work"
    )]
    TableNotFound,
    /// Key or value over its limit; nothing was sent.
    #[error("too large: a key has at most {MAX_KEY} bytes and a value at most {MAX_VALUE}")]
    TooLarge,
    /// Keys have at least one byte; nothing was sent.
    #[error("a key has at least one byte")]
    EmptyKey,
    /// The name is empty, is too long, or contains control characters.
    #[error("a table's name has 1 to {MAX_TABLE_NAME} bytes, and no control characters")]
    InvalidTableName,
    /// Live data fills the memory of the master or of its backups. Removing objects makes room.
    #[error(
        "live data fills a master's memory or its backups' frames; remove objects or add servers"
    )]
    OutOfMemory,
    /// Too few backups are up; nothing was written.
    #[error("fewer backups are up than each write needs; nothing was written")]
    NotEnoughBackups,
    /// This client lacks the right; nothing was done.
    #[error("this client has no right to do that: `ramkeep user` shows who may do what")]
    Denied,
    /// The object to increment is neither a counter nor the decimal text of an `i64`.
    #[error(
        "not a counter: the value must be a counter or a plain integer such as 5 or -12; \
         overwrite or remove it first"
    )]
    NotACounter,
    /// The sum, or the object's next version, would not fit in 64 bits; nothing was changed.
    #[error("the sum, or the next version, would not fit in 64 bits; nothing was changed")]
    Overflow,
    /// Too many objects share the hash of this new key; nothing was written. This happens only with
    /// keys that were chosen to collide.
    #[error("too many objects share the hash of this key: choose another one")]
    Crowded,
    /// A limit of the cluster is reached.
    #[error("a limit of the cluster is reached: {0}")]
    LimitReached(String),
    /// No answer within the deadline, or conflicts with transactions on the same keys took all the
    /// time. A broken connection alone does not cause this error: the client sends the operation again,
    /// and it runs once.
    #[error("{}", describe_timeout(*.maybe_applied))]
    Timeout {
        /// The operation was sent and may have taken effect, now or a little later.
        maybe_applied: bool,
    },
    /// The server or the coordinators could not be reached within the deadline; nothing was
    /// applied.
    #[error("cannot reach the cluster: {reason}")]
    Unavailable {
        /// What was tried, and how it failed.
        reason: String,
    },
    /// The shared key's file or the certificate could not be used.
    #[error("cannot use the key or certificate: {0}")]
    KeyFile(String),
    /// An answer broke the protocol. This is a bug, or another program listens at that address.
    #[error("unexpected answer: {0}")]
    Protocol(String),
    /// The table would exceed its quota; nothing was written.
    #[error(
        "the table would exceed its quota; remove objects, or raise the quota with \
         `ramkeep table quota`"
    )]
    QuotaExceeded,
    /// The client's settings cannot work; nothing was sent.
    #[error("wrong configuration: {0}")]
    Config(String),
    /// None of this client's coordinators answers, and another cluster listens at one of their
    /// addresses; nothing was applied. Tables and versions of one cluster mean nothing in another, so
    /// the client does not follow. Connect a new client to use the other cluster.
    #[error(
        "another cluster has replaced the one that this client connected to; connect a new client \
         to use it"
    )]
    ClusterReplaced,
    /// An operation that the cluster's version lacks; nothing was sent. The same client can use the
    /// operation as soon as the upgrade is finished.
    #[error(
        "{feature} needs a newer cluster: upgrade all its servers and coordinators, then run \
         `ramkeep upgrade finish`; nothing was changed"
    )]
    NeedsUpgrade {
        /// A human-readable name of the missing feature.
        feature: &'static str,
    },
    /// An update would turn a counter into bytes; nothing was changed.
    #[error("the object is a counter, and an update writes bytes; use increment or put")]
    IsACounter,
    /// The version to restore is 0, or so high that versions could run out; nothing was sent.
    #[error("a restored version must be 1 to {MAX_RESTORED_VERSION}")]
    InvalidVersion,
    /// The key to restore may have had this version already; nothing was written.
    #[error(
        "objects up to version {removed} were removed from this table, so the key may have had \
         the restored version already; restore into a new table"
    )]
    BelowRemoval {
        /// The highest version that the key's master has seen removed from the table.
        removed: Version,
    },
    /// The transaction has not committed, and nothing was changed. Usually a key has changed since it was read, or
    /// another transaction goes first. But a late message or a full master can have the same effect, and the
    /// client does not learn the cause.
    #[error(
        "this attempt of the transaction has not committed; nothing was changed, so run it again"
    )]
    Conflict,
    /// The transaction is over a limit; nothing was locked or changed.
    #[error(
        "the transaction has {keys} keys and {bytes} bytes, and may have {MAX_TRANSACTION_KEYS} keys \
         and {MAX_TRANSACTION_BYTES} bytes; nothing was changed"
    )]
    TransactionTooLarge {
        /// The keys that it reads or changes.
        keys: usize,
        /// The bytes of those keys, and of the values that it writes.
        bytes: usize,
    },
    /// A range of keys needs an ordered table.
    #[error("the table is not ordered; `ramkeep table create NAME --ordered` orders it")]
    NotOrdered,
    /// The table has no index of this name.
    #[error("no such index; `ramkeep index list` shows the indexes")]
    IndexNotFound,
    /// The name or the field of an index is invalid, the name is taken, or a value to find is too long.
    #[error("{0}")]
    InvalidIndex(String),
    /// A master lacks the memory to build the index. It builds the index once memory is free.
    #[error("a master has no memory for the index; remove objects, add servers, or drop an index")]
    NoRoomForIndex,
    /// This process is a forked child, and has inherited the client; nothing was sent. The parent's
    /// client is unharmed.
    #[error("this client belongs to the parent process; connect again after a fork")]
    Forked,
    /// A value is not JSON of the requested type, or cannot be encoded; nothing was changed. The field
    /// has up to 100 bytes of the key. `Display` shows only eight characters, because a key may be a secret
    /// such as a session's id.
    #[error("the value does not fit its type: {}", with_short_key(.0))]
    Json(String),
    /// The text is not a valid position, or the position belongs to another range or scan, or to a table
    /// that a restore has replaced.
    #[error("this is no position of this range or scan, or a restore has replaced its table")]
    InvalidPosition,
    /// The lock or the membership that the call needs is lost or released; nothing was changed.
    #[error("a lock or membership that this requires is no longer held; nothing was changed")]
    LockLost,
    /// `Client::open_table` has found no table of this name.
    #[error("there is no table \"{0}\"; `create_table` or `ramkeep table create` makes it")]
    UnknownTable(String),
    /// The sum of an add or an increment would be outside its bounds; nothing was changed.
    #[error("the counter {} would be outside its bounds; nothing was changed", quoted(.key))]
    #[non_exhaustive]
    OutOfBounds {
        /// The [id](crate::Table::id) of the counter's table.
        table: TableId,
        /// The counter's key.
        key: Bytes,
    },
    /// [`Error::NotACounter`] for an add or an increment of a transaction, which may have many keys.
    #[error(
        "not a counter: the value of {} must be a counter or a plain integer such as 5 or -12; \
         overwrite or remove it first",
        quoted(.key)
    )]
    #[non_exhaustive]
    NotACounterAt {
        /// The [id](crate::Table::id) of the key's table.
        table: TableId,
        /// The key whose value is no counter.
        key: Bytes,
    },
    /// [`Error::Overflow`] for an add or an increment of a transaction, which may have many keys.
    #[error("the counter {} would not fit in 64 bits; nothing was changed", quoted(.key))]
    #[non_exhaustive]
    OverflowAt {
        /// The [id](crate::Table::id) of the counter's table.
        table: TableId,
        /// The counter's key.
        key: Bytes,
    },
}

/// Whether this item ends a watch, a scan or a range. A permanent error would otherwise repeat without a
/// pause, and a loop that skips errors would never end.
#[cfg(feature = "shell")]
pub(crate) fn is_last_item<T>(item: &Result<T, Error>) -> bool {
    item.as_ref().is_err_and(|error| !error.is_safe_to_repeat())
}

/// Shortens the key at the end of a text such as `EOF (table "t", key "k")`.
fn with_short_key(text: &str) -> String {
    const SHOWN_CHARS: usize = 8;
    const BEFORE_KEY: &str = "\", key \"";
    let shortened = text.strip_suffix("\")").and_then(|text| {
        let (start, key) = text.rsplit_once(BEFORE_KEY)?;
        let (end, _) = key.char_indices().nth(SHOWN_CHARS)?;
        Some(format!("{start}{BEFORE_KEY}{}...\")", &key[..end]))
    });
    shortened.unwrap_or_else(|| text.to_owned())
}

/// The start of a key, with its special characters escaped.
fn quoted(key: &[u8]) -> String {
    const SHOWN_BYTES: usize = 100;
    let shown = String::from_utf8_lossy(&key[..key.len().min(SHOWN_BYTES)]);
    format!("{shown:?}{}", if key.len() > SHOWN_BYTES { "..." } else { "" })
}

fn describe_timeout(maybe_applied: bool) -> &'static str {
    match maybe_applied {
        true => "no answer in time; the operation may or may not have been applied",
        false => {
            "no answer in time: a server is stopped, slow or waiting, or transactions hold the keys; the \
             operation was not applied"
        }
    }
}

fn describe(version: &Option<Version>) -> String {
    match version {
        Some(version) => format!("the object is there, at version {version}"),
        None => "there is no such object".to_owned(),
    }
}

impl Error {
    #[cold]
    pub(crate) fn unexpected(expected: &str) -> Self {
        Self::Protocol(format!("expected {expected}, but got another kind of answer"))
    }

    /// The error of an addition to a key that has failed with `status`.
    pub(crate) fn of_addition(status: Status, table: TableId, key: &[u8]) -> Self {
        let key = Bytes::copy_from_slice(key);
        match status {
            Status::NotACounter => Self::NotACounterAt { table, key },
            Status::Overflow => Self::OverflowAt { table, key },
            _ => Self::OutOfBounds { table, key },
        }
    }

    /// Whether repeating the same call can't apply it twice and may succeed.
    #[must_use]
    pub fn is_safe_to_repeat(&self) -> bool {
        matches!(
            self,
            Self::Timeout { maybe_applied: false }
                | Self::Unavailable { .. }
                | Self::OutOfMemory
                | Self::QuotaExceeded
                | Self::NotEnoughBackups
                | Self::Conflict
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_passing_failure_that_applied_nothing_is_safe_to_repeat() {
        let safe = [
            Error::OutOfMemory,
            Error::NotEnoughBackups,
            Error::QuotaExceeded,
            Error::Conflict,
            Error::Timeout { maybe_applied: false },
            Error::Unavailable { reason: String::new() },
        ];
        let others = [
            Error::Timeout { maybe_applied: true },
            Error::Rejected { version: Some(Version(1)) },
            Error::TableNotFound,
            Error::UnknownTable(String::new()),
            Error::TooLarge,
            Error::EmptyKey,
            Error::InvalidTableName,
            Error::Denied,
            Error::NotACounter,
            Error::Overflow,
            Error::Crowded,
            Error::Forked,
            Error::LimitReached(String::new()),
            Error::KeyFile(String::new()),
            Error::Protocol(String::new()),
            Error::Config(String::new()),
        ];
        assert!(safe.iter().all(Error::is_safe_to_repeat));
        assert!(!others.iter().any(Error::is_safe_to_repeat));
    }
}
