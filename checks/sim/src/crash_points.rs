//! Crash points: moments of recovery, cleaning and moves at which the simulator may kill a process.
//! They are detected from decided state, messages and the cleaner's counters.

use std::collections::BTreeMap;

use ramkeep_coordinator::Coordinator;
use ramkeep_coordinator::state::State;
use ramkeep_wire::coordinator::TabletState;
use ramkeep_wire::{ServerId, TableId};

ramkeep_wire::named! {
    /// A moment of a recovery, of a pass of the cleaner or of a move; they come in this order.
    CrashPoint:
    /// A master with tablets was declared crashed.
    CrashDecided = "crash-decided",
    /// A backup shows a coordinator what it holds.
    FenceAnswered = "fence-answered",
    /// The leader knows where a log ends.
    EndChosen = "end-chosen",
    PlanDecided = "plan-decided",
    /// A backup is asked for bytes by a recovery master.
    FirstFetch = "first-fetch",
    /// A recovery master has replayed its partition.
    Replayed = "replayed",
    /// The replayed entries are durable.
    Durable = "durable",
    /// A recovery master reports that it has finished.
    SaidSo = "said-so",
    /// A tablet has its new owner.
    Committed = "committed",
    /// A backup has freed the dead master's replicas.
    Freed = "freed",
    /// The cleaner takes entries out of a segment.
    SourceBegun = "source-begun",
    /// A survivor is full.
    SurvivorSealed = "survivor-sealed",
    /// A backup has the whole of a survivor.
    SurvivorCopied = "survivor-copied",
    /// All backups of a survivor have the whole of it.
    SurvivorSafe = "survivor-safe",
    /// A new digest omits the cleaned segment.
    SourceLeftOut = "source-left-out",
    /// That digest is durable: memory and replicas are freed.
    SourceGone = "source-gone",
    /// A move is decided.
    MoveBegun = "move-begun",
    /// Its source has frozen the ranges.
    MoveFrozen = "move-frozen",
    /// Its commit is decided.
    MoveCommitted = "move-committed",
    /// Its source has given the ranges up.
    MoveReleased = "move-released",
    /// Its target serves them.
    MoveTaken = "move-taken",
    /// Its abort is decided.
    MoveAborted = "move-aborted",
}

impl CrashPoint {
    /// The points of recovery and cleaning, and those of moves.
    #[must_use]
    pub fn kinds() -> (&'static [Self], &'static [Self]) {
        Self::ALL.split_at(Self::MoveBegun as usize)
    }
}

/// The crashed masters whose log end a coordinator knew at the last check.
#[derive(Debug, Default)]
pub struct EndsSeen(Vec<ServerId>);

impl EndsSeen {
    /// Returns a crash point if the coordinator has found another log end since the last call.
    pub fn observe(&mut self, core: &Coordinator) -> Option<CrashPoint> {
        let found = core.ends_found();
        let new = found.iter().any(|master| !self.0.contains(master));
        self.0 = found;
        new.then_some(CrashPoint::EndChosen)
    }
}

/// A point that was reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reached {
    pub point: CrashPoint,
    /// The machine concerned, if there is a single one.
    pub machine: Option<usize>,
}

/// Tracks the coordinators' decisions about recoveries.
#[derive(Debug, Default)]
pub struct Decisions {
    /// The crashed masters that await recovery, and whether each has a plan.
    waiting: BTreeMap<ServerId, bool>,
    /// The owner of each tablet, by table and first hash.
    owners: BTreeMap<(TableId, u64), ServerId>,
    most: RecoveryPeaks,
}

/// The peak size of recoveries in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecoveryPeaks {
    /// Crashed masters that awaited recovery at the same time.
    pub masters: usize,
    /// Partitions of one log.
    pub partitions: usize,
}

impl Decisions {
    /// The peak size of recoveries so far.
    #[must_use]
    pub fn most(&self) -> RecoveryPeaks {
        self.most
    }

    /// Returns the crash points reached since the previous state, each with the new owner or else
    /// the crashed master.
    pub fn new_points(&mut self, state: &State) -> Vec<(CrashPoint, ServerId)> {
        let mut points = Vec::new();
        let mut waiting = BTreeMap::new();
        let mut owners = BTreeMap::new();
        for tablet in state.tables().iter().flat_map(|record| &record.table.tablets) {
            let place = (tablet.table, tablet.first.0);
            owners.insert(place, tablet.owner);
            if matches!(tablet.state, TabletState::Down | TabletState::Recovering) {
                let planned = state.recoveries().by_master(tablet.owner).is_some();
                waiting.insert(tablet.owner, planned);
            } else if self
                .owners
                .get(&place)
                .is_some_and(|before| *before != tablet.owner && self.waiting.contains_key(before))
            {
                points.push((CrashPoint::Committed, tablet.owner));
            }
        }
        for (master, planned) in &waiting {
            match (self.waiting.get(master), planned) {
                (None, _) => points.push((CrashPoint::CrashDecided, *master)),
                (Some(false), true) => points.push((CrashPoint::PlanDecided, *master)),
                _ => {}
            }
        }
        points.dedup();
        let recoveries = state.recoveries().iter();
        let partitions = recoveries.map(|(_, record)| record.partitions.len()).max();
        self.most = RecoveryPeaks {
            masters: self.most.masters.max(waiting.len()),
            partitions: self.most.partitions.max(partitions.unwrap_or(0)),
        };
        self.waiting = waiting;
        self.owners = owners;
        points
    }
}
