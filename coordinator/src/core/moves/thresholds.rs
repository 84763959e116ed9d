//! Every threshold of the planner, grouped by the decision that it serves. `mod.rs` defines the terms.
//!
//! # An example, from sizes to moves
//! All sizes are in MiB. Masters A, B and C each have a capacity of 1,024. The kept table `orders` is on A,
//! and the kept table `users`, of 60, is on B. Balancing is on, and the backups have plenty of frames.
//!
//! ```text
//!                                         A      B      C      D      E     bytes after the step's moves
//!  1. `orders` has 240                  240     60      0
//!  2. `orders` grows to 300             100    160    100
//!  3. it grows to 1,200, and D joins    300    360    300    300
//!  4. it grows to 2,800                 715    715    715    715
//!  5. it grows to 3,840                 975    975    975    975
//!  6. E joins                           about 780 on each master
//! ```
//!
//! 1. **Nothing moves.** A kept table may take a quarter of the memory that an average master has left for
//!    kept tables ([`KEPT_LIMIT_DIVISOR`]), which is 256 here. A is fuller than C, but moving `orders` whole
//!    would only swap their places.
//! 2. **`orders` spreads**, because 300 exceeds 256. The masters are equally large, so each share is a third
//!    of the key hashes. A moves 100 to C, and then 100 to B. The 60 of `users` do not change B's share.
//! 3. **D gets its part.** A share is 300, with a tolerance of 15 ([`BYTES_TOLERANCE`]). A, B and C have 400
//!    of `orders`, so each moves 100 to D. Even the third move fits D's move budget: D has 824 free, reserves
//!    146 ([`TARGET_RESERVE_DIVISOR`]), and offers half of the rest, which is 339.
//! 4. **`users` spreads too**, although it is small. Every master has less than 341 free, so memory is tight
//!    ([`TIGHT_MEMORY_DIVISOR`]). If `users` began to grow later, no master might have room for a part of it.
//! 5. **The masters are nearly full**, because each has 49 free, which is less than 64
//!    ([`NEARLY_FULL_DIVISOR`]). No master has a move budget, so nothing moves. A master that fills up
//!    refuses writes.
//! 6. **Relief comes before evenness.** Moves to E are due from all four masters, so they are pressed: their
//!    writers wait instead of being refused. Each master first gives only 64 to E, so that all four soon
//!    have room again. Later moves even out the parts.
//!
//! The test `the_example_in_thresholds_rs_holds` in `layout/tests/` plays these steps.
//!
//! # Reading the values
//! A name that ends in `DIVISOR` stands for a fraction: 16 means a sixteenth. Few values follow from a
//! formula. For the others, the comment says what a higher or lower value would cost.
//!
//! The replicated state enforces two more limits, so they are in `limits.rs`: `MAX_OPEN_MOVES` and
//! `RESERVED_TABLETS`. `docs/operating.md` and `docs/design/placement.md` quote several values of this file.

use std::time::Duration;

use ramkeep_wire::Backoff;
use ramkeep_wire::limits::{MAX_TABLETS_PER_TABLE, MAX_VALUE};

// ---- How full is a master, and how much may a move add to it? (`fills.rs`, `absence.rs`) ----
//
// As the free fraction of a master falls, the master passes these marks:
//
//  1/3    its memory is tight: new tables begin spread
//  1/4    balancing stops waiting for a missing server
//  1/7    its move budget is 0: balancing moves nothing to it
//  1/8    the master itself refuses moves, except those of a drain
//  1/16   it is nearly full: it gives data away before the masters are evened out

/// A master's memory is *tight* if less than this fraction is free. That is well before the move budget runs
/// out, so the kept tables can still spread.
pub(super) const TIGHT_MEMORY_DIVISOR: u64 = 3;
/// Balancing does not wait for a missing server if a master has less than this fraction free. That master
/// could fill up during [`MISSING_SERVER_DELAY`].
pub(super) const DELAY_FREE_DIVISOR: u64 = 4;
/// Balancing leaves this fraction of a target free. It is a little more than the target demands
/// ([`MOVE_RESERVE`](ramkeep_wire::limits::MOVE_RESERVE)), so that the target accepts the planned moves.
pub(super) const TARGET_RESERVE_DIVISOR: u64 = 7;
/// A master is *nearly full* if less than this fraction is free. It then gives the same fraction away in one
/// move. Such a move is short, so several full masters that share a target all accept writes again soon.
pub(super) const NEARLY_FULL_DIVISOR: u64 = 16;
/// Masters that are too small for any move are emptied if their total capacity is at most this fraction of
/// the others' fillable bytes. Without this limit, four masters of 18 MiB would try to give all their data
/// to a new master of 24 MiB.
pub(super) const NEGLIGIBLE_MASTERS_DIVISOR: u64 = 8;

// ---- Does a table grow fast? (`sizes.rs`) ----

/// A table *grows fast* if more than this fraction of a part is new since its master's previous report. Such
/// a table spreads earlier, is not moved whole, and gets [`FAST_GROWTH_TOLERANCE`].
pub(super) const FAST_GROWTH_DIVISOR: u64 = 32;
/// A table counts as growing for this many heartbeats after a report has shown growth. Reports come at uneven
/// intervals, so a shorter time would let a table that is being filled look idle between two of them.
pub(super) const GROWTH_HEARTBEATS: u32 = 5;
/// If a report shows this much fast growth, the planner checks at once. Clients that fill a table at full
/// speed add about this much between two regular checks, and all of it may have to move.
pub(super) const URGENT_GROWTH_BYTES: u64 = 8 << 20;

// ---- Must a kept table spread for its size? (`layout/outgrown.rs`) ----

/// Large kept tables may take this fraction of the memory that the other tables leave free. The other three
/// quarters take the writes that arrive during a spread, and the parts that come from other masters.
pub(super) const KEPT_LIMIT_DIVISOR: u64 = 4;
/// A kept table is *large* above this fraction of an average master's capacity. Smaller tables do not count
/// towards [`KEPT_LIMIT_DIVISOR`], because moving them whole keeps the masters even.
pub(super) const LARGE_TABLE_DIVISOR: u64 = 64;
/// A kept table may take this fraction of the smallest backup's frames. In a cluster of three servers, each
/// backup of the table's master holds the whole table, and a move needs frames for one more copy.
pub(super) const KEPT_FRAMES_DIVISOR: u64 = 8;

// ---- Are the parts of a spread table even, and how much moves? (`layout/parts.rs`) ----

/// The smallest tolerance in bytes, unless a segment is smaller. Two values of the maximum size can make
/// parts differ by this much, so a smaller difference says nothing about the key hashes.
pub(super) const MIN_TOLERANCE_BYTES: u64 = 2 * MAX_VALUE as u64;
/// Parts are compared in bytes if the average part has this many smallest tolerances, normally 8 MiB. Below
/// that, a few objects would decide the bytes, so the parts are compared by their widths.
pub(super) const LARGE_PART_TOLERANCES: u64 = 4;
/// The tolerance of a part's bytes, as a fraction of its share. A wider tolerance would let one master fill
/// up earlier than the others, and a narrower one would cause more moves.
pub(super) const BYTES_TOLERANCE: f64 = 0.05;
/// Replaces [`BYTES_TOLERANCE`] while a table grows fast. Masters report at different moments, so even parts
/// then look uneven. A move would make them really uneven, and one master would be full before the others.
pub(super) const FAST_GROWTH_TOLERANCE: f64 = 0.15;
/// The tolerance of a part's width, as a fraction of its share. It is wider than [`BYTES_TOLERANCE`], so that
/// a new master does not cause many cuts in every small table.
pub(super) const WIDTH_TOLERANCE: f64 = 0.125;
/// Evening out leaves a source at least this fraction of its share of the key hashes. If one key holds most
/// of a table's bytes, the key's master has too many bytes however many other hashes it gives away.
pub(super) const MIN_REMAINING_WIDTH: f64 = 0.25;
/// A move that evens out parts takes at least this fraction of a share of the key hashes. Together with
/// [`MIN_REMAINING_WIDTH`], this bounds the number of moves from one master.
pub(super) const MIN_MOVED_WIDTH: f64 = 1.0 / 64.0;
/// A move may take this fraction more or fewer key hashes than planned, if whole tablets then suffice. Each
/// cut would add a tablet to the map, whose size is limited.
pub(super) const RANGE_ROUNDING_DIVISOR: u128 = 8;
/// Small tables are not cut when the map has only this many spare tablets left. That leaves enough for two
/// tables with the maximum number of tablets, because large tables need the memory of all masters.
pub(super) const TABLETS_FOR_LARGE_TABLES: usize = 2 * MAX_TABLETS_PER_TABLE;

// ---- Should a kept table change its master? (`layout/homes.rs`, which defines *level*) ----

/// The weights of a master's kept bytes, operations per second, and number of tables. The number counts
/// least, because it only predicts the bytes and the load that the tables may get later.
pub(super) const BURDEN_WEIGHTS: [f64; 3] = [1.0, 1.0, 0.25];
/// A difference between two masters' levels that is not worth a move: a tenth of a share. Without it, small
/// changes of size or load would move tables back and forth.
pub(super) const LEVEL_TOLERANCE: f64 = 0.1;
/// An average master's share of the kept bytes counts as at least this many smallest tolerances, normally
/// 8 MiB, so that the sizes of tiny tables trigger no move.
pub(super) const MIN_KEPT_SHARE_TOLERANCES: u64 = 4;
/// The maximum number of passes over all kept tables in one plan. It bounds the time of a plan. The next plan
/// continues from the layout that the moves have reached.
pub(super) const MAX_HOME_PASSES: usize = 4;
/// For each measure, a table tries only this many masters: those with the lowest levels. Trying all masters
/// would make a plan's time grow with the tables multiplied by the masters.
pub(super) const HOME_CANDIDATES: usize = 4;

// ---- When may a range return to a master? (`layout/history.rs`) ----

/// A table's move history expires when the table's size has changed by more than this fraction. Its ranges
/// may then have other sizes, so a move that was useless may be useful.
pub(super) const HISTORY_EXPIRY_DIVISOR: u64 = 8;

// ---- Is a master too busy? (`load.rs`, which defines *hot* and *saturated*) ----

/// Heartbeats between two counts of the masters' operations. That is one second by default, which is also the
/// period over which a master measures how busy it is.
pub(super) const COUNT_HEARTBEATS: u32 = 10;
/// The planner acts on a load only if it has lasted for this many counts in a row, so a short peak moves
/// nothing.
pub(super) const LASTING_COUNTS: usize = 5;
/// A master's last count is discarded after this many intervals, so that reports show no outdated rate.
pub(super) const STALE_COUNTS: u32 = 3;
/// A hot master serves at least this many operations per second in spread tables. It is also the smallest
/// share of the kept tables' operations. So an uneven but light load causes no move.
pub(super) const HOT_RATE: u64 = 10_000;
/// A hot master also serves at least this percentage of the masters' mean, so small differences cause no move.
pub(super) const HOT_PERCENT: u64 = 150;
/// A hot range holds at most this fraction of its master's bytes, or half a segment if that is more. The
/// fraction is half of [`BYTES_TOLERANCE`], so the parts stay even and no later move undoes this one.
pub(super) const HOT_RANGE_DIVISOR: u64 = 40;
/// A master is saturated if its busiest worker spends this percentage of its time on requests. The value is
/// high, because a spread splits every batch and is never undone automatically.
pub(super) const SATURATED_PERCENT: u8 = 90;
/// The tables of a saturated master spread only if the other masters are on average at most this busy.
/// Otherwise they have no time for the additional work.
pub(super) const MAX_OTHERS_BUSY_PERCENT: usize = 50;
/// The chosen tables spread only if they cause this percentage of their master's operations together.
/// Otherwise their spread would hardly relieve the master.
pub(super) const MIN_LOAD_PERCENT: u64 = 25;
/// While a master is absent, a table spreads only if it causes this percentage of its master's operations
/// alone. That master may be saturated only because it serves the absent master's tables too.
pub(super) const OWN_LOAD_PERCENT: u64 = 75;

// ---- How much does an evacuation move? (`evacuation.rs`) ----

/// A drain may fill a target by this fraction above its share, or by half a segment if that is more, to save
/// one more move. The fraction is half of [`BYTES_TOLERANCE`].
pub(super) const DRAIN_SURPLUS_DIVISOR: u64 = 40;
/// An overfull standby gives a target about this fraction of the target's capacity or more. Without a
/// minimum, the moves could get ever smaller.
pub(super) const MIN_STANDBY_MOVE_DIVISOR: u64 = 64;

// ---- How long is a missing server expected back? (`absence.rs`, `departed.rs`) ----

/// How long balancing waits while the cluster is degraded: about the time in which a machine reboots. The
/// message `AWAITS_SERVER` in `absence.rs` quotes this value.
pub(super) const MISSING_SERVER_DELAY: Duration = Duration::from_secs(5 * 60);
/// How long the memory of a drained and stopped master still counts as the cluster's: long enough for a
/// reboot or a small repair.
pub(super) const DRAINED_MASTER_TTL: Duration = Duration::from_secs(60 * 60);

// ---- When does the planner check, and when does it retry? ----

/// Heartbeats between two checks of the layout: 200 ms by default. A longer interval would notice later that
/// a table must spread, and a shorter one would take more of the leader's time.
pub(super) const PLAN_HEARTBEATS: u32 = 2;
/// The longest pause after a slow check. A check also looks slow if the leader's process was suspended, and
/// the planner must not then pause for as long again.
pub(super) const MAX_PLAN_PAUSE: Duration = Duration::from_secs(1);
/// How long a source begins no planned move after a failed one. The delay doubles with each failure in a row.
/// A new server list resets it, because a new server may remove the cause. The minimum is also the timeout
/// for a source's offer, and for the decision to begin a move.
pub(super) const MOVE_BACKOFF: Backoff =
    Backoff { min: Duration::from_secs(3), max: Duration::from_secs(48) };
/// A move may have failed because it was too large, so retries halve its range. They do so at most this
/// often, which leaves a sixteenth. A standby's move is halved once more.
pub(super) const MAX_HALVINGS: u32 = 4;
/// After this many aborted moves to a returned server, a standby keeps the tablets that it has adopted
/// (`handback.rs`). So a handback is retried once.
pub(super) const MAX_HANDBACK_ABORTS: usize = 2;
/// The interval between requests to merge neighbouring tablets, while the map does not change. A merge may
/// have to wait for the master's cleaner, and is not urgent.
pub(super) const MERGE_INTERVAL: Duration = Duration::from_secs(60);
