//! Standbys: failover without a replay of the whole log (`docs/design/standbys.md`).
//!
//! An ordinary recovery replays a crashed master's log before it serves a key, so its outage grows with the
//! data. But backups hold that log in RAM already. A *standby* is a server whose backup has a replica of
//! every segment of another master, and which indexes those replicas while that master lives. After a crash,
//! the standby *adopts* the replicas: it treats them as a read-only part of its own log, and serves from
//! them. It then *absorbs* them: it copies their live objects into its own log in the background.
//!
//! # A takeover, from start to end
//! Say that master M has 1,000 segments, and S is its standby.
//!
//! While M lives:
//!
//! 1. M asks S to be its standby, and from then on puts one replica of each segment on S. M keeps sending
//!    *listings*, which name its closed segments and its tablets.
//! 2. S's backup *lends* the listed replicas to S's master. A *follower* there builds a hash index that
//!    points into them. No write of M waits for this. S's heartbeats tell the leader that S could take over.
//!
//! M crashes when S has indexed 998 segments. Clients wait during the next four steps:
//!
//! 3. The coordinators declare M crashed. The backups fence M, and the leader finds the end of M's log, as in
//!    any recovery.
//! 4. The leader orders S to take over all of M's tablets. S reads the digest in M's last head, and compares
//!    it with the indexed replicas. S adopts the 998 segments.
//! 5. S replays the other two segments into its own log. It also copies the saved results of calls, and the
//!    locks and commit records of transactions. Then it appends a digest that names the 998 segments too.
//! 6. When S's backups have synced all that, the coordinators record the adoption, and give S the tablets.
//!
//! S serves the tablets from here on:
//!
//! 7. A read looks in S's own index first, and then in the index of the replicas. A write first copies the
//!    key's adopted object into S's log.
//! 8. S waits up to 6 s for M's server to restart, or less if memory is short, and then absorbs the adopted
//!    segments. If that server or a replacement arrives before the adoption ends, the leader moves the
//!    tablets to it. If the adopted data does not fit, the leader first moves a part of it to other masters.
//! 9. S appends a digest without the adopted segments. When that digest is synced, the coordinators end the
//!    adoption, and the backups free M's replicas.
//!
//! If S is not ready, or fails before step 6, the leader falls back to a *scattered* recovery, in which other
//! masters replay the whole log. If S finds in step 4 that it cannot adopt, S replays the whole log itself.
//! If S crashes between steps 6 and 9, its recovery is always scattered, even if S has a standby. That
//! recovery replays S's log, and the segments of M that S's digest names.
//!
//! # Files
//! ```text
//!  step   file                                       job
//!  1      appointing.rs                              M finds a standby, and schedules the listings
//!  2      followed.rs                                S accepts listings, and runs its followers
//!  2      store/follower.rs                          indexes the replicas of one master
//!  3      coordinator/src/core/recovery/             fences M, and finds the end of its log
//!  4      coordinator/src/core/recovery/standby.rs   chooses between a takeover and a scattered recovery
//!  4, 5   store/replay/failover.rs                   adopts the indexed segments, and replays the others
//!  4-9    state/adoption/                            the state of an adoption, and the index of the replicas
//!  5, 9   log/adopted.rs                             names the adopted segments in S's digests
//!  6, 9   coordinator/src/state/adoptions.rs         the coordinators' record of the adoption
//!  7      store/session/adopted.rs                   reads an adopted object
//!  7      store/engine/copying.rs                    copies an adopted object before a write or a scan
//!  7, 8   repair.rs                                  replaces a damaged replica from another backup
//!  8      coordinator/src/core/moves/handback.rs     moves the tablets back to a restarted server
//!  8, 9   store/absorber.rs                          copies all remaining objects, and ends the adoption
//!  all    core/standby.rs                            connects these parts with the master's messages
//! ```
//!
//! # Limits
//! - A snapshot waits until the adoption ends. One thread absorbs, and only one move at a time takes data off
//!   a standby. So for a large master, that wait can be longer than a scattered recovery.
//! - A table can exceed its quota by about the size of the replayed segments until the copying
//!   ends.
//! - An adopted segment without an intact replica blocks its keys, the ranges that reach them,
//!   snapshots and balancing, until an operator accepts the loss.
//! - A new standby needs a replica of every segment. The master moves replicas to it no faster than it
//!   replaces lost ones.
//! - After a failover, the first write to each adopted key appends its old object too.

mod appointing;
mod followed;
mod repair;

pub(crate) use appointing::{Appointer, LogOutline};
pub(crate) use followed::FollowedMasters;
pub(crate) use repair::{FetchedRepair, Repair};
