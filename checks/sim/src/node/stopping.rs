//! The steps that a server's shell takes when it stops, leaves or ends.

use std::time::Duration;

use ramkeep_backup::MemoryStore;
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
pub(super) struct Stopping {
    /// Whether it was told to stop.
    pub(super) is_sealing: bool,
    pending: Option<PendingStop>,
    /// Whether it has begun to leave the cluster, and whether the leader has answered.
    pub(super) is_leaving: bool,
    pub(super) is_answered: bool,
    has_ended: bool,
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
            keep_last_copies(context, core);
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
        keep_last_copies(context, core);
        if stop.leaves {
            self.is_leaving = core.leave(context.now);
            seal(core);
        }
    }

    /// The core has ended by itself.
    pub(super) fn handle_end(&mut self, context: &mut Context<'_>, core: &mut Core) {
        if self.is_running() {
            keep_last_copies(context, core);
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
}

/// Tells the peers that this server stops, and saves its log if no backup keeps it.
fn keep_last_copies(context: &mut Context<'_>, core: &mut Core) {
    let last = core.begin_stop(context.now);
    let Some(last) = last.filter(|last| last.unsaved_objects().is_some()) else { return };
    let saved = last.save_log(|| context.now, usize::MAX, || Ok(()));
    context.log(format_args!("saves its log: {saved:?}"));
    if let (Ok(()), Some(ledger), Some(master)) = (saved, &mut context.ledger, core.master()) {
        for message in master.final_log().messages() {
            ledger.record_bytes(context.events.now(), master.me(), &message);
        }
    }
}

fn seal(core: &Core) {
    core.backup().inspect(|backup| backup.lock().seal());
}
