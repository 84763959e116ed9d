//! The deterministic simulator. A seed generates a cluster, a workload and faults. The production
//! cores run in virtual time and exchange real wire bytes. Checkers then verify the result. The same
//! seed gives the same run, byte by byte.
//!
//! This crate is internal to Ramkeep: any release may change it.
#![forbid(unsafe_code)]

pub mod check;
pub mod clock;
pub mod connections;
pub mod context;
pub mod crash_points;
pub mod disk;
pub mod events;
pub mod faults;
pub mod history;
pub mod inspect;
pub mod lifetimes;
mod mirror_file;
pub mod network;
pub mod node;
pub mod promise;
pub mod rng;
pub mod run;
pub mod scenarios;
pub mod schedule;
pub mod strangers;
pub mod trace;
pub mod watch;
pub mod workload;
pub mod world;

/// The faults that can be planted in a simulated cluster.
#[must_use]
pub fn mutants() -> std::collections::BTreeSet<planted::Mutant> {
    let lists = [
        ramkeep_backup::mutants::ALL,
        ramkeep_client::mutants::ALL,
        ramkeep_coordinator_client::mutants::ALL,
        ramkeep_coordinator::mutants::ALL,
        ramkeep_master::mutants::ALL,
        ramkeep_resp::mutants::ALL,
        ramkeep_rpc::mutants::ALL,
        ramkeep_server::mutants::ALL,
        ramkeep_snapshot::mutants::ALL,
        ramkeep_wire::mutants::ALL,
    ];
    lists.concat().into_iter().collect()
}
