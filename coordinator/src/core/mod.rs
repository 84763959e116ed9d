//! The core of one coordinator. Its inputs are requests, messages, replies and time. Its outputs
//! are disk writes, answers, messages and orders.
//!
//! Call any `handle_*`, then drain [`Coordinator::poll_output`]; call [`Coordinator::handle_tick`]
//! at [`Coordinator::next_timeout`] at the latest.
//!
//! # Invariants
//! 1. An answer that depends on a command is given only after the command was decided and applied;
//!    any other answer counts only while the leader's lease runs.
//! 2. Orders are derived from the replicated state, so a new or restarted leader continues
//!    unfinished work. Orders carry the ballot, and are repeated until they are confirmed.
//! 3. Requests get `NotLeader` until this leader's ballot is decided and applied, and after most
//!    servers report a higher ballot.
//! 4. A new leader restarts all timers (rule `new-leader-restarts-timers`).
//! 5. Servers hear of a decision only when a rescue would find it (rule `store-decision-before-telling`).

mod audit;
mod backlog;
mod backoff;
mod checkups;
mod claims;
mod coordinator;
mod copies;
mod cuts;
mod damaged;
mod detector;
mod effects;
mod fences;
mod growth;
mod heartbeats;
mod interface;
mod leases;
mod list_history;
mod moves;
pub mod opening;
mod publishing;
mod recovery;
mod replacements;
mod request_checks;
mod retirement;
mod standbys;
mod tablet_batch;
mod tasks;
mod upgrade;
mod view;
mod waiting;

pub use coordinator::Coordinator;
pub use interface::{Config, CoreOutput, DiskJob, RecoverError, default_settings};
pub(crate) use request_checks::check_sender;
pub(crate) use tasks::replay_of;
