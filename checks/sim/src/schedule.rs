//! The kinds of events that a simulated world schedules.

use ramkeep_wire::PeerId;

use crate::network::{NetEvent, ProcessId};

/// An event in virtual time.
#[derive(Debug)]
pub enum Event {
    /// The network does something.
    Net(NetEvent),
    /// A process's timer expires.
    Timer {
        process: ProcessId,
        /// The number of the timer. Only the newest timer fires.
        number: u64,
    },
    /// A coordinator's disk has synced.
    Persisted {
        /// The coordinator.
        process: ProcessId,
        /// The sequence number of the last synced write.
        index: u64,
    },
    /// A paused process goes on.
    Resume(ProcessId),
    /// A machine without a process starts one.
    Restart(usize),
    /// An operator repeats the request to replace a coordinator.
    Replace {
        /// The lost coordinator.
        lost: PeerId,
        /// Its replacement.
        by: PeerId,
        /// The machine of the replacement.
        newcomer: usize,
    },
    /// A step for the run or scenario that drives the world.
    Step(DriverStep),
}

impl From<NetEvent> for Event {
    fn from(event: NetEvent) -> Self {
        Self::Net(event)
    }
}

/// What the driver of a world does at a scheduled time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DriverStep {
    /// Ends a wait of a scenario.
    Wake,
    /// Injects a fault.
    Fault,
    /// Checks durability.
    Check,
    /// Ends the faults.
    Quiet,
    /// Checks whether the cluster is healthy again.
    Health,
    /// Replaces some short-lived clients.
    ReplaceClients,
    /// Fills the masters, or overwrites their data.
    Ballast,
    /// Injects a rare fault of the environment.
    RareFault,
    /// Makes a backup lie.
    Liar,
    /// Takes a step of an upgrade.
    Upgrade,
    /// Takes a step of the plan of power failures.
    Power,
    /// Moves tablets, drains a server or balances.
    Move,
    /// Kills or pauses a front.
    Fronts,
    /// Takes a step of the trial of a partial cut.
    Cut,
    /// Ends a master, so that its standby takes over.
    FailOver,
    /// Makes a whole host fail.
    LoseHost,
    /// Takes a step towards a rescue.
    Rescue,
    /// Disturbs the takeover or the adoption on this machine.
    Adoption(usize),
}
