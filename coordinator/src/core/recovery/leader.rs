//! Connects recoveries to the coordinator: passes inputs to them and carries out their effects.

use ramkeep_wire::backup::BackupResponse;
use ramkeep_wire::coordinator::DamagedReplica;
use ramkeep_wire::{Micros, ServerId};

use super::Partitioning;
use super::progress::SearchPhase;
use super::questions::RecoveryEffect;
use super::steps::crashed_log;
use super::view::RecoveryView;
use crate::core::{Coordinator, CoreOutput, Origin};
use crate::limits::ASK_SOON;

impl Coordinator {
    pub(super) fn view(&self) -> RecoveryView<'_> {
        let servers = self.state.servers().iter();
        let backups = servers.filter(|(_, s)| s.roles.backup && !s.is_crashed());
        RecoveryView {
            state: &self.state,
            watches: &self.leader.watches,
            now: self.now,
            known: self.known_to_backups(),
            backups: backups.map(|(id, server)| (id, server.boot)).collect(),
            partitioning: self.partitioning,
            accepts_power_losses: self.accepts_power_losses,
            standbys: &self.leader.standbys,
            can_move: self.hears_all_coordinators(),
        }
    }

    /// Advances every recovery as far as possible.
    pub(crate) fn advance_recoveries(&mut self) {
        if self.recoveries.active.is_empty() {
            return;
        }
        let mut recoveries = std::mem::take(&mut self.recoveries);
        let view = self.view();
        let acts = recoveries.advance(&view);
        self.recoveries = recoveries;
        self.carry_out(acts);
    }

    /// Sets the size of a partition. Without one, the leader goes by the data and the machines, of
    /// which each is taken to have so many `cores`.
    #[must_use]
    pub fn partitioning_by(mut self, bytes: Option<u64>, cores: usize) -> Self {
        let bytes = bytes.map(|bytes| bytes.max(1));
        self.partitioning = Partitioning { bytes, cores };
        self
    }

    /// Sets whether this coordinator, while it leads, accepts what a power failure cut off.
    #[must_use]
    pub fn accepting_power_losses(mut self, accepts: bool) -> Self {
        self.accepts_power_losses = accepts;
        self
    }

    /// The crashed masters whose log ends this leader knows.
    #[must_use]
    pub fn ends_found(&self) -> Vec<ServerId> {
        let active = self.recoveries.active.iter();
        let found = active.filter(|(_, progress)| progress.found.is_some());
        found.map(|(master, _)| *master).collect()
    }

    fn carry_out(&mut self, acts: Vec<RecoveryEffect>) {
        for act in acts {
            match act {
                RecoveryEffect::Ask { server, token, request } => {
                    let addresses = self.state.living(server).map(|s| s.addresses.clone());
                    self.outputs.push_back(CoreOutput::Ask {
                        server,
                        addresses: addresses.unwrap_or_default(),
                        token,
                        request,
                    });
                }
                RecoveryEffect::Propose(master, command) => {
                    self.propose(&command, Origin::Recovery(master));
                }
            }
        }
    }

    /// Handles the answer to [`CoreOutput::Ask`], with the fetched bytes. `None`: the question or
    /// its answer was lost.
    pub fn handle_backup_answer(
        &mut self,
        now: Micros,
        server: ServerId,
        token: u64,
        answer: Option<(BackupResponse, Vec<u8>)>,
    ) {
        self.wake(now);
        if answer.is_some()
            && let Some(watch) = self.leader.watches.get_mut(&server)
        {
            watch.hear(now);
            watch.links.answered();
        }
        if let Some(master) = self.recoveries.questions.answered(token)
            && let Some(progress) = self.recoveries.active.get_mut(&master)
            && let Some(dead) = crashed_log(&self.state, master)
            && let SearchPhase::Searching(search) = &mut progress.phase
        {
            let finder = &mut progress.finder;
            search.answered(self.now, &dead, finder, server, token, answer);
            for (backup, segment) in finder.aside() {
                self.leader.damaged.note(DamagedReplica { backup, master, segment });
            }
            self.dirty = true;
        }
        self.reconcile();
    }

    /// A command for a recovery is decided, or lost.
    pub(crate) fn recovery_decided(&mut self, master: ServerId, refused: bool) {
        let now = self.now;
        if let Some(progress) = self.recoveries.active.get_mut(&master) {
            progress.proposed = progress.proposed.saturating_sub(1);
            if refused {
                progress.again = now + ASK_SOON;
            }
            if progress.proposed == 0 {
                let replays = progress.replays.values_mut();
                replays.for_each(|replay| replay.proposed = false);
            }
            self.dirty = true;
        }
    }
}
