//! The steps that a server's shell takes when it stops, leaves or ends.

use std::time::Duration;

use ramkeep_backup::{FrameStore, MemoryStore};
use ramkeep_server::core::ServerCore;
use ramkeep_wire::Micros;

use crate::connections::OutboundCarrier;
use crate::context::Context;

/// The pause between two calls of `prepare_stop`.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

type Core = ServerCore<MemoryStore, OutboundCarrier>;

/// A stop that waits for the answers of the backups.
#[derive(Clone, Copy, Debug)]
struct PendingStop {
    next: Micros,
    /// Whether the server leaves the cluster, as after SIGTERM.
    leaves: bool,
}

/// How far a server has come with its stop.
#[derive(Debug, Default)]
pub(crate) struct Stopping {
    /// Whether it was told to stop.
    pub(super) is_sealing: bool,
    pending: Option<PendingStop>,
    /// Whether it has begun to leave the cluster, and whether the leader has answered.
    pub(super) is_leaving: bool,
    pub(super) is_answered: bool,
    has_ended: bool,
    /// Whether its directory was removed, and not moved, so that the shell could make it again.
    pub(crate) is_directory_removed: bool,
}

impl Stopping {
    /// A server that `leaves` seals only when its backups have answered. Any other seals at once.
    pub(super) fn begin(&mut self, context: &mut Context<'_>, core: &mut Core, leaves: bool) {
        let is_first = self.is_running();
        self.is_sealing = true;
        if !(leaves && is_first) {
            seal(core);
        }
        if is_first {
            self.pending = Some(PendingStop { next: context.now, leaves });
            self.advance(context, core);
        }
    }

    /// Leaves at once, without a seal. Returns whether the server has begun to.
    pub(super) fn leave(&mut self, context: &mut Context<'_>, core: &mut Core) -> bool {
        let begins = self.is_running() && core.leave(context.now);
        if begins {
            self.is_leaving = true;
            self.keep_last_copies(context, core);
        }
        begins
    }

    pub(super) fn next_timeout(&self) -> Option<Micros> {
        self.pending.map(|stop| stop.next)
    }

    pub(super) fn advance(&mut self, context: &mut Context<'_>, core: &mut Core) {
        let is_due = |stop: &mut PendingStop| stop.next <= context.now || self.has_ended;
        let Some(stop) = self.pending.take_if(is_due) else { return };
        if !core.prepare_stop(context.now) {
            self.pending = Some(PendingStop { next: context.now + POLL_INTERVAL, ..stop });
            return;
        }
        self.keep_last_copies(context, core);
        if stop.leaves {
            self.is_leaving = core.leave(context.now);
            seal(core);
        }
    }

    /// The core has ended by itself.
    pub(super) fn handle_end(&mut self, context: &mut Context<'_>, core: &mut Core) {
        if self.is_running() {
            self.keep_last_copies(context, core);
        }
        self.has_ended = true;
        self.advance(context, core);
    }

    fn is_running(&self) -> bool {
        !(self.is_sealing || self.is_leaving || self.has_ended)
    }

    pub(super) fn has_left(&self) -> bool {
        self.is_leaving && (self.is_answered || self.has_ended)
    }

    pub(super) fn has_sealed(&self, core: &Core) -> bool {
        let is_prepared = self.is_sealing && self.pending.is_none();
        let is_synced = || {
            core.backup().map(|backup| backup.lock()).is_none_or(|mut backup| {
                backup.is_synced() || backup.disk_report(Micros(0)).error.is_some()
            })
        };
        is_prepared && self.is_leaving == self.has_left() && is_synced()
    }

    /// Tells the peers that this server stops, saves its log if no backup keeps it, and makes a removed
    /// directory again.
    fn keep_last_copies(&self, context: &mut Context<'_>, core: &mut Core) {
        let Some(last) = core.begin_stop(context.now) else { return };
        if last.unsaved_objects().is_some() {
            let saved = last.save_log(|| context.now, usize::MAX, || Ok(()));
            context.log(format_args!("saves its log: {saved:?}"));
            if let (Ok(()), Some(ledger), Some(master)) =
                (saved, &mut context.ledger, core.master())
            {
                for message in master.final_log().messages() {
                    ledger.record_bytes(context.events.now(), master.me(), &message);
                }
            }
        }
        if let Some(mut backup) = core.backup().map(|backup| backup.lock())
            && self.is_directory_removed
            && !backup.store().is_in_place()
        {
            backup.store_mut().set_in_place(true);
            context.log(format_args!("makes its directory again"));
        }
    }
}

fn seal(core: &Core) {
    core.backup().inspect(|backup| backup.lock().seal());
}
