//! The restores of a run. An operator saves, drops and restores two tables, while clients write them and
//! use them in transactions. All run as tasks of one process, which no fault kills.

use std::rc::Rc;
use std::time::Duration;

use super::{Options, Run};
use crate::inspect;
use crate::node::{FrontClockError, FrontConfig, FrontNode, SimHost};
use crate::rng::Rng;
use crate::workload::restores::{self, RestoreWorkload};

/// The clients of the restored tables.
const CLIENTS: usize = 3;
const DEADLINE: Duration = Duration::from_secs(2);

/// The part of a run that restores tables.
#[derive(Debug)]
pub(super) struct RunRestores {
    machine: usize,
    workload: Rc<RestoreWorkload>,
}

impl Run {
    /// Starts the operator and the clients, if the run has restores.
    pub(super) fn plan_restores(&mut self, options: Options) {
        if !options.restores {
            return;
        }
        let config = FrontConfig {
            deadline: DEADLINE,
            node_bytes: 0,
            has_fast_commits: false,
            keeps_strings_whole: false,
            clock_error: FrontClockError::Constant(0),
        };
        let machine = self.world.add_front(config, Rng::new(options.seed).fork(103));
        let workload = Rc::new(RestoreWorkload::default());
        self.world.add_redis_client(machine, |front| {
            restores::operate(SimHost::clone(&front.host), workload.clone())
        });
        for _ in 0..CLIENTS {
            self.world.add_redis_client(machine, |front| {
                restores::use_tables(SimHost::clone(&front.host), workload.clone())
            });
        }
        self.restores = Some(RunRestores { machine, workload });
    }

    /// No further restore or operation begins.
    pub(super) fn stop_restores(&self) {
        if let Some(restores) = &self.restores {
            restores.workload.is_over.set(true);
        }
    }

    pub(super) fn pending_restores(&self) -> Option<String> {
        let process = self.world.front(self.restores.as_ref()?.machine);
        (!process.is_none_or(FrontNode::is_idle)).then(|| "a restore has not ended".to_owned())
    }

    pub(super) fn check_restores(&mut self) {
        let Some(workload) = self.restores.as_ref().map(|restores| restores.workload.clone())
        else {
            return;
        };
        let history = workload.history.borrow();
        let verdict = history.check();
        self.report.restores = history.counts;
        // An accepted loss can tear a transaction, and can hide a master's versions from a restore.
        let state = inspect::recorded(&self.world);
        let has_losses = state.is_some_and(|state| state.losses().iter().next().is_some());
        if let Err(why) = verdict
            && !has_losses
            && !self.report.gave_up
        {
            self.find(&format!("restores: {why}"));
        }
    }
}
