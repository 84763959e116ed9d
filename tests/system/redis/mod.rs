//! The front for Redis clients, with real processes. The ignored tests need Redis and its clients:
//! `.ci/run redis` installs them, and runs these tests.

mod applications;
mod blocking;
mod channels;
pub(crate) mod client;
mod collections;
mod commands;
mod connections;
mod copying;
mod differential;
mod eviction;
mod exports;
mod figures;
mod full;
mod generator;
mod kills;
mod limits;
mod logins;
mod page;
mod script_generator;
mod scripts;
mod sizes;
mod streams;
mod support;
