//! Behaviours of real processes, named as sentences. Every cluster takes free ports and ends with
//! its test.

// A test fails by panicking, in its helpers too.
#![allow(clippy::unwrap_used)]

mod backups;
mod certificates;
mod cluster;
mod cold;
mod command_line;
mod crowd;
mod deployment;
mod domains;
mod drills;
mod errors;
mod expiry;
mod exporting;
mod formats;
mod harness;
mod http;
mod identity;
mod indexes;
mod leases;
mod loading;
mod memory;
mod moves;
mod namespaces;
mod once;
mod pages;
mod ranges;
mod renewal;
mod restoring;
mod rights;
mod settings;
mod starting;
mod stopping;
mod supervision;
mod surroundings;
mod tables;
mod tools;
mod transactions;
mod versions;
mod watching;
