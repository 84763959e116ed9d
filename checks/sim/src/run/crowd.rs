//! The crowd of a run. When the cluster is healthy again, a last wave shows that contention ends with its cause.

use std::time::Duration;

use ramkeep_client::Error;

use super::{Options, Run};
use crate::rng::Rng;
use crate::workload::teller::Crowd;

/// How long the last wave may take after its write.
const MAX_WAVE: Duration = Duration::from_secs(2);

/// How far the check of the crowd has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum LastWave {
    /// The run has no crowd, or its last wave is over.
    #[default]
    None,
    Due,
    Begun,
}

impl Run {
    pub(super) fn plan_crowd(&mut self, options: Options) {
        if options.crowd {
            let crowd = Crowd::new(Rng::new(options.seed).fork(98));
            self.world.change_client(self.clients[0], |client| client.crowd = Some(crowd));
            // Below cluster version 20, readers queue with each other.
            self.last_wave = if options.mixed { LastWave::None } else { LastWave::Due };
        }
    }

    pub(super) fn stop_crowd(&mut self) {
        if self.world.crowd(self.clients[0]).is_some() {
            self.world
                .change_client(self.clients[0], |it| it.crowd.iter_mut().for_each(Crowd::stop));
        }
    }

    pub(super) fn pending_crowd(&self) -> Option<String> {
        let is_busy = self.world.crowd(self.clients[0]).is_some_and(|crowd| !crowd.is_idle());
        is_busy.then(|| "a crowd has not ended".to_owned())
    }

    /// Begins the last wave in a healthy cluster, or checks it. Returns whether it has begun.
    pub(super) fn step_last_wave(&mut self) -> bool {
        match std::mem::take(&mut self.last_wave) {
            LastWave::Due if self.may_audit() => {
                self.last_wave = LastWave::Begun;
                self.world.change_client(self.clients[0], |client| {
                    client.crowd.iter_mut().for_each(Crowd::begin_last_wave);
                });
            }
            LastWave::Begun => self.check_last_wave(),
            LastWave::Due | LastWave::None => {}
        }
        self.last_wave == LastWave::Begun
    }

    /// The one write of the popular key ends well before the members' last transactions. If readers made each
    /// other conflict, each of those would still have the two conflicts after which it reserves its keys.
    fn check_last_wave(&mut self) {
        let Some(wave) = self.world.crowd(self.clients[0]).map(|crowd| crowd.wave.clone()) else {
            return;
        };
        if wave.failure == Some(Error::OutOfMemory) {
            return;
        }
        self.report.last_wave = Some(wave.duration());
        if wave.failure.is_some()
            || wave.duration() > MAX_WAVE
            || wave.late_conflicts > wave.members
        {
            self.find(&format!("the queue of a popular key has not drained: {wave:?}"));
        }
    }
}
