//! The front for Redis clients, with real processes. The ignored tests need Redis and its clients:
//! `.ci/run redis` installs them, and runs these tests.

mod applications;
mod blocking;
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
mod thresholds;
