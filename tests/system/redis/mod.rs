//! The front for Redis clients, with real processes. The ignored tests need Redis and its clients:
//! `.ci/run redis` installs them, and runs these tests.
//!
//! # The suites of other projects
//! These are run by hand. They flush the server and dial fixed ports, so give each a network
//! namespace with its own `ramkeep up --resp`. A test fails if it needs something that
//! `docs/redis.md` lists as refused or different.
//!
//! - `resp-compatibility` runs with `--specific-version 7.0.0`.
//! - Of `redis-py`, run the tests of commands, hashes, pipelines, pub/sub, scripts, locks and connections, with
//!   `--redis-url`. Compare with `redis-server` 7.0, which fails some too.
//! - All tests of RQ must pass. One of `BullMQ` expects the length that Redis leaves with
//!   `MAXLEN ~`, two need an idle machine, and those of `child-pool` fail with Redis too.
//!
//! Valkey 7.2.7's suites for lists, pub/sub and streams run in this way:
//!
//! ```text
//! ./runtest --host H --port P --singledb --ignore-encoding --ignore-digest --durable \
//!     --tags "-needs:debug -needs:repl -needs:save -slow" --single unit/type/list
//! ```
//!
//! Two edits are needed. The first block of pubsubshard must lose its tag `external:skip`. The fuzz
//! test of `XDEL` must fill its stream to a length, and not to a size of the radix tree. Skip the
//! test that reads `total_blocking_keys`, because it leaves clients blocked. Others fail because
//! they use `HELP`, a hexadecimal timeout, counts in `INFO` or texts of 7.2, or do not wait for the
//! reply to `UNSUBSCRIBE`. "Circular BRPOPLPUSH" can fail too, because it checks before the woken
//! clients have run.

mod applications;
mod bench;
mod blocking;
mod bystanders;
mod channels;
pub(crate) mod client;
mod closing;
mod collections;
mod commands;
mod commits;
mod connections;
mod copying;
mod differential;
mod eviction;
mod exports;
mod field_expiry;
mod figures;
mod full;
mod garbage;
mod generator;
mod kills;
mod limits;
mod logins;
mod notifications;
mod page;
mod pipelines;
mod quotas;
mod script_generator;
mod script_library;
mod scripts;
mod sizes;
mod streams;
mod strings;
pub(crate) mod support;
mod tcp_buffers;
mod thresholds;
