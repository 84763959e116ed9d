//! Tells masters how long their logs may grow to save cleaning (`docs/design/cleaner.md`), and whether
//! they must slow down inserts (`docs/design/placement.md`).
//!
//! A master learns only that frames are few, and then it is too late: a log that has taken most frames
//! keeps them after a crash, while its recovery needs others. The leader knows all frames in advance.
//!
//! # Invariants
//! 1. All logs within their room take at most half of the frames.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::coordinator::BackupStats;
use ramkeep_wire::placement::GrowthLimits;
use ramkeep_wire::{Micros, ServerId};

use super::moves::Planner;
use super::view::LeaderView;

/// How often the room of logs is computed, which takes the reports of all servers.
const LOG_ROOM_INTERVAL: Duration = Duration::from_secs(1);

/// The limits that the masters have got.
#[derive(Debug, Default)]
pub(super) struct GrowthOrders {
    confirmed: BTreeMap<ServerId, GrowthLimits>,
    log_room: u64,
    next_review: Micros,
}

impl GrowthOrders {
    /// The limits of a master, unless it has confirmed them. Call it at each of its heartbeats.
    pub(super) fn poll(
        &mut self,
        view: &LeaderView<'_>,
        master: ServerId,
        planner: &Planner,
    ) -> Option<GrowthLimits> {
        if self.next_review <= view.now {
            self.next_review = view.now + LOG_ROOM_INTERVAL;
            self.log_room = log_room(view);
            self.confirmed.retain(|server, _| view.state.live_server(*server).is_ok());
        }
        let slows_inserts = planner.is_pressed(master) && view.has_majority();
        let may_spread = slows_inserts || planner.has_kept_tables(master);
        let limits = GrowthLimits { log_room: self.log_room, slows_inserts, may_spread };
        // A master slows inserts only as long as the leader repeats that.
        if self.confirmed.get(&master) == Some(&limits) && !slows_inserts {
            return None;
        }
        // The order may take effect although its reply is lost.
        self.confirmed.remove(&master);
        Some(limits)
    }

    pub(super) fn confirm(&mut self, master: ServerId, limits: GrowthLimits) {
        self.confirmed.insert(master, limits);
    }
}

fn backups(view: &LeaderView<'_>) -> impl Iterator<Item = BackupStats> {
    view.state.servers().live().filter_map(|(id, _)| view.detector.heartbeat(id)?.backup)
}

/// The bytes of all frames of the backup that has the fewest. `None` if logs have no copies.
pub(super) fn smallest_backup(view: &LeaderView<'_>) -> Option<u64> {
    let settings = view.state.settings().filter(|settings| settings.replicas > 0)?;
    let frames = backups(view).map(|stats| stats.frames).min()?;
    Some(u64::from(frames) * u64::from(settings.segment_size))
}

fn log_room(view: &LeaderView<'_>) -> u64 {
    // Servers may share a small file system, and each then counts the same free space.
    if backups(view).any(|stats| stats.lacks_room) {
        return 0;
    }
    let masters = view.state.servers().live().filter(|(_, server)| server.roles.master).count();
    let copies = masters as u64 * u64::from(view.state.replicas());
    let all = smallest_backup(view).unwrap_or(0).saturating_mul(backups(view).count() as u64);
    (all / 2).checked_div(copies).unwrap_or(u64::MAX)
}
