//! The client of Ramkeep, a key-value store in the memory of a cluster. Connect once, open a [`Table`], and clone
//! it for any task or thread.
//!
//! ```
//! use ramkeep_client::{Client, Error, Reject};
//!
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Error> {
//! # let cluster = ramkeep_testkit::Cluster::start().await?;
//! # let client = Client::connect(cluster.coordinators()).await?;
//! # /*
//! let client = Client::connect(["127.0.0.1:7100", "127.0.0.1:7101"]).await?;
//! # */
//! let flights = client.create_table("flights").await?;
//!
//! let version = flights.write(b"LH400", b"on time").await?; // in the memory of the backups
//! let found = flights.read(b"LH400").await?.expect("just written");
//! assert_eq!((&found.value[..], found.version), (&b"on time"[..], version));
//!
//! // Compare and swap: refused, because the version has moved on.
//! flights.write(b"LH400", b"delayed").await?;
//! let swap = Reject::unless_version(version);
//! let refused = flights.write_with(b"LH400", b"boarding", swap).await;
//! assert!(matches!(refused, Err(Error::Rejected { version: Some(newer) }) if newer > version));
//!
//! let seats: i64 = flights.increment(b"LH400/seats", -1).await?;
//! let many = flights.multi_read(&["LH400", "LH401"]).await?; // in the order of the keys
//! assert!(many[1].is_none());
//!
//! let mut scan = flights.scan();
//! while let Some(entry) = scan.next().await {
//!     let (key, object) = entry?;
//!     println!("{key:?} {:?}", object.value);
//! }
//! # let _ = seats;
//! # Ok(()) }
//! ```
//!
//! The library handles retries, redirects and failover until a deadline. An operation that is sent
//! again takes effect exactly once (RIFL, Lee et al., SOSP 2015). An [`Error`] says whether the
//! operation may have been applied.
//!
//! # A tour
//!
//! | to | use |
//! |---|---|
//! | connect | [`Client::from_env`], or a [`Builder`] |
//! | change a key only in a known state | [`Reject`], [`Table::update`] |
//! | keep a session or limit a rate | [`Table::write_for`], [`Table::touch`], [`Table::increment_for`] |
//! | store your own types | `Table::typed`, with the feature `serde` |
//! | send many keys at once | [`Table::multi_read`], [`Table::multi_write`], [`Table::multi_increment`] |
//! | change several keys atomically | [`Client::transact`] |
//! | sell from a stock | [`Transaction::add_within`], [`Table::increment_within`] |
//! | list or search | [`Table::scan`], [`Table::range`], [`Table::find`] |
//! | keep a cache fresh | [`Table::watch`], [`Table::watch_prefix`] |
//! | let one program act at a time | [`Table::lock`], [`Election`], [`Transaction::require_lock`] |
//! | learn who is alive | [`Group`] |
//! | work without an async runtime | [`blocking`] |
//! | test your program | the crate `ramkeep-testkit`, which starts a cluster in one line |
//!
//! A program that follows the manual keeps working with the next release, unless the changelog gives a
//! step to take. The other crates of Ramkeep, except the testkit, are internal.
//!
//! # Latency
//! On Linux, a call that is alone polls the socket itself, so one read at a time costs little more than a bare
//! echo over the same socket. That holds on every runtime, and for `blocking`. Polling delays the
//! thread's other tasks and timers by about 250 microseconds at a time. `Builder` sets the poll mode.
//! With `PollMode::Always`, calls after a pause poll too, which takes about twice the CPU time.
//!
//! Calls that overlap sleep, and a background task sends them in batches. No call depends on another
//! call's future, so a program may leave futures unpolled, as `buffered` and `select!` do.
//!
//! # On macOS and Windows
//! The client uses tokio's TCP there, and never polls. On Windows it does not check who may read the key's file. On
//! Linux, it closes a connection whose data stays unacknowledged for 3 s. Elsewhere it waits for the system's own
//! TCP timeout, or until the cluster replaces that server.
//!
//! # Traces
//! Each call runs in a [tracing](https://docs.rs/tracing) span with level DEBUG and the target `ramkeep_client`, as a
//! child of the caller's span. The spans are `operation`, `coordinator_request` and `commit`. They contain no keys
//! or values.
//!
//! | field | value |
//! |---|---|
//! | `op`, `count` | the kind of an operation, and the number of keys |
//! | `table`, `table_name` | the table's id and its name; a commit has only the names |
//! | `outcome` | `Ok`, or the name of the first error; `Retried` for a commit under a lock that runs again; absent if the call was cancelled |
//!
//! A lost lock or membership is logged with level WARN, and a lost connection with INFO.
#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod counters;
mod encoded;
mod error;
#[doc(hidden)]
pub mod internal;
pub mod limits;
#[doc(hidden)]
pub mod mutants;
mod operations;
mod position;
mod range;
// The pure state machine, which the simulator runs too. `runtime` drives it with sockets and a clock.
#[doc(hidden)]
pub mod session;
mod transaction;
mod types;
mod usage;
mod waiting;

#[cfg(feature = "shell")]
mod api;
#[cfg(feature = "shell")]
mod runtime;

#[cfg(feature = "shell")]
pub use api::{
    Bounds, Builder, Client, Election, Group, GroupWatch, IndexBounds, IndexInfo, KeyWatch, Leader,
    LeaderWatch, LockGuard, Membership, PrefixWatch, Range, Scan, Table, TableInfo, Transaction,
    blocking,
};
#[cfg(feature = "serde")]
pub use api::{TypedEntries, TypedObject, TypedTable, TypedTransaction, TypedWatch};
pub use bytes::Bytes;
pub use counters::Counters;
pub use error::Error;
pub use operations::{AnyOperation, RestoredObject};
pub use position::ScanPosition;
#[cfg(feature = "shell")]
pub use ramkeep_rpc::{PollMode, Transport};
pub use ramkeep_wire::access::{AccessChange, Rights, Scope};
pub use ramkeep_wire::coordinator::{
    ClusterStatus, CoordinatorReport, MappedTable, RecoveryReport, ServerEntry, ServerReport,
    ServerState, ShortageKind, Tablet, TabletState,
};
pub use ramkeep_wire::{ServerId, TableId, Version};
pub use range::RangePosition;
pub use types::{NewObject, NewValue, Object, Operation, Outcome, Page, Reject};
pub use waiting::{Change, Member};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
