//! The data structure of each feature. None of them knows the store or takes the writer's lock: a method
//! gets the other parts that it needs as arguments. `store/engine/` owns them, and keeps them consistent.
//!
//! | subject | modules |
//! |---|---|
//! | keys and results | `tablets`, `entries`, `changes`, `answer`, `completions`, `removals` |
//! | limits | `memory`, `quotas`, `evictor`, `cleaner_pace`, `work` |
//! | features of clients | `transactions`, `waits`, `feeds`, `deadlines`, `clock`, `sorted`, `small_tables` |
//! | hints for Redis fronts | `marks`, `redis_garbage`, `departures` |
//! | tablets that come and go | `replays`, `adoption`, `outgoing` |
//! | statistics | `counts`, `samples` |

mod adoption;
mod answer;
mod changes;
mod cleaner_pace;
mod clock;
mod completions;
mod counts;
mod deadlines;
mod departures;
mod entries;
mod evictor;
mod feeds;
mod marks;
mod memory;
mod outgoing;
mod quotas;
mod redis_garbage;
mod removals;
mod replays;
mod samples;
mod small_tables;
mod sorted;
mod tablets;
mod transactions;
mod waits;
pub(crate) mod work;

pub use adoption::{DamagedLoan, EndedAdoption, LentReplica};
pub use answer::MutationAnswer;
pub use clock::WallClock;
pub use completions::{MAX_CLIENTS, MAX_SAVED};
pub use replays::{ReplayError, ReplayId};
pub use small_tables::MAX_SMALL_TABLE;
pub use tablets::{NotTaken, Overlap, Owned, OwnedTablet, Tablets};
pub use work::{ExpiryStep, WorkBudget};

pub(crate) use adoption::{
    AdoptedObject, AdoptedVictim, Adoption, Adoptions, CopyBuffer, DAMAGED, DamagedSegment,
    IndexedReplica, NewKeyEntry, Remainder, ReplicaIndex, adopted_set, forget_adopted_sort_key,
};
pub(crate) use answer::RefusedOp;
pub(crate) use changes::{ChangeObserver, ChangeSource, KeyChange, OldObject, WrittenObject};
pub(crate) use cleaner_pace::{CleanerPace, FreeSpace, surplus_in_pause};
pub(crate) use completions::{CallAdmission, CallingClient, Completions, Fresh};
pub(crate) use counts::{BatchCounts, OperationCounts};
pub(crate) use deadlines::{Deadlines, DueRange, due_time, due_time_of_entry, without_expiry};
pub(crate) use departures::{Departures, cause_of_expiry};
pub(crate) use entries::{Entries, LocatedObject};
pub(crate) use evictor::{
    AccessTimes, EvictionScope, Evictor, SampledKey, VictimSearch, is_mostly_parts,
};
pub(crate) use feeds::Feeds;
pub(crate) use marks::ObjectMarks;
pub(crate) use memory::{Account, MemoryNeed, charged_len};
pub(crate) use outgoing::{Handover, Outflow, OutgoingMoves};
pub(crate) use quotas::{Quotas, WriteId};
pub(crate) use redis_garbage::RedisGarbage;
pub(crate) use removals::Removals;
pub(crate) use replays::{ReplayPhase, Replays, retry_or_fail};
pub(crate) use samples::{Sample, Sampler, Samples};
pub(crate) use small_tables::{OccupiedSpots, SmallTables};
pub(crate) use sorted::{
    BuildState, Interval, RebuildCondition, SortKeys, SortedIndex, SortedIndexes, SortedSet,
    build_headroom, cost_of_sort_keys, intervals, split, union,
};
pub(crate) use tablets::{are_valid_ranges, first_overlap, overlap, single_hash, whole, width};
pub(crate) use transactions::{
    LockFilter, ParkedRead, ReaderKind, Records, Transactions, WatchedKey, Watcher, mode_of,
};
pub(crate) use waits::{EndedWait, OpenWait, ParkedWaits, WaitInbox, WaitSubject};
pub(crate) use work::{CountedSpots, SLICE_WORK};
