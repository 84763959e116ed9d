//! The deterministic simulator. A seed generates a cluster, a workload and faults. The production
//! cores run in virtual time and exchange real wire bytes. Checkers then verify the result. The same
//! seed gives the same run, byte by byte.
//!
//! This crate is internal to Ramkeep: any release may change it.
//!
//! # Limits
//! - Simulated transactions use no deadlines or quotas. Transactions and fronts are not checked
//!   after an accepted loss, except a power loss.
//! - Seeds with restores do not check that single keys are linearizable, because versions jump there.
//! - Links have no slow start, packet headers or random loss. A partial cut meets no other fault of
//!   servers or coordinators, and no older release. A kill is noticed even across a cut.
//! - Seeds with more than k losses do not damage certificates, or bring back old pages of the same
//!   boot.
//! - A simulated loan is a copy of its frame, so damage reaches it only when the loan is renewed,
//!   or by a fault of its own. That fault spares seeds with more than k losses.
//! - Only scenarios have a rescue after a power failure, or without the answers of several servers.
//! - No seed varies a partition's limit of objects. Only scenarios copy a running server or exhaust
//!   a battery's budget.
//! - Seeds with power failures have plenty of frames, one protocol version and no read errors.
//!   Those that may lose a tail use no deadlines or restores.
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
