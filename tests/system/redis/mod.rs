//! The front for Redis clients, with real processes. The ignored tests need Redis and its clients:
//! `.ci/run redis` installs them, and runs these tests.

mod applications;
pub(crate) mod client;
mod collections;
mod commands;
mod connections;
mod copying;
mod differential;
mod exports;
mod full;
mod generator;
mod kills;
mod limits;
mod logins;
mod page;
mod scripts;
mod support;
