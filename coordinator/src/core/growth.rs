//! Tells each master two limits on its growth.
//!
//! **How long its log may grow.** Under heavy writes, a master lets dead entries pile up, because that saves
//! cleaning (`docs/design/cleaner.md`). But a longer log takes more frames on the backups. A master hears only
//! when frames are already scarce, which is too late: if the master then crashes, its log keeps its frames, while
//! the recovery needs further frames. The leader knows all backups' frames, so it gives each log a *log room*.
//! For example, three backups with 1,200 MiB of frames each hold two copies of three logs. Half of the frames is
//! 1,800 MiB, so each log may take 300 MiB.
//!
//! **Whether it must slow inserts down.** A master must do so while the planner counts it as pressed, so that its
//! writers do not fill it before its moves have run (`moves/mod.rs`, `master/src/state/outgoing/inflow.rs`).
//!
//! # Invariants
//! 1. If every log stays within the log room, all logs together take at most half of the frames.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::coordinator::BackupStats;
use ramkeep_wire::placement::GrowthLimits;
use ramkeep_wire::{Micros, ServerId};

use super::moves::Planner;
use super::view::LeaderView;

/// How often the log room is computed. That reads the reports of all servers, so it is not done at every
/// heartbeat.
const LOG_ROOM_INTERVAL: Duration = Duration::from_secs(1);

/// The limits that each master has confirmed, so that the leader sends only changes.
#[derive(Debug, Default)]
pub(super) struct GrowthOrders {
    confirmed: BTreeMap<ServerId, GrowthLimits>,
    log_room: u64,
    next_review: Micros,
}

impl GrowthOrders {
    /// The limits to send to a master, or `None` if it needs no order. Call it at each of the master's
    /// heartbeats.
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
        // Repeat an order to slow inserts even if it is confirmed. The master drops that limit unless the
        // leader renews it.
        if self.confirmed.get(&master) == Some(&limits) && !slows_inserts {
            return None;
        }
        // The order may take effect although its reply is lost, so the master's limits are unknown until it
        // confirms.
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

/// The total size of the frames of the backup that has the fewest. `None` if logs have no copies, or no
/// backup has reported.
pub(super) fn smallest_backup(view: &LeaderView<'_>) -> Option<u64> {
    let settings = view.state.settings().filter(|settings| settings.replicas > 0)?;
    let frames = backups(view).map(|stats| stats.frames).min()?;
    Some(u64::from(frames) * u64::from(settings.segment_size))
}

/// The bytes that each master's log may take (invariant 1).
fn log_room(view: &LeaderView<'_>) -> u64 {
    // A backup's file system is short of space. Servers may share that file system, and each would count the
    // same free space as its own. So the frames cannot be trusted, and logs get no extra room.
    if backups(view).any(|stats| stats.lacks_room) {
        return 0;
    }
    let masters = view.state.servers().live().filter(|(_, server)| server.roles.master).count();
    let copies = masters as u64 * u64::from(view.state.replicas());
    let all = smallest_backup(view).unwrap_or(0).saturating_mul(backups(view).count() as u64);
    (all / 2).checked_div(copies).unwrap_or(u64::MAX)
}
