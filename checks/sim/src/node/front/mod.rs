//! A front for Redis clients: the core as it ships, on a session. Its clients are tasks of the same
//! process, so they die with it.

mod host;
mod tasks;
mod transaction;

use std::rc::Rc;
use std::time::Duration;

use ramkeep_client::session::ClientSession;
use ramkeep_resp::core::{FrontCore, FrontLimits};
use ramkeep_rpc::Identity;
use ramkeep_wire::Micros;

pub use self::host::SimHost;
use self::tasks::FrontTasks;
use super::sessions::SessionLinks;
use crate::context::Context;
use crate::network::NetEvent;
use crate::rng::Rng;

/// The settings of a front.
#[derive(Clone, Copy, Debug)]
pub struct FrontConfig {
    /// The deadline of its client.
    pub deadline: Duration,
    /// A larger node of a collection is split.
    pub node_bytes: usize,
    /// Whether its commits wait for no disk.
    pub has_fast_commits: bool,
    /// Whether it keeps strings whole, and joins the pieces that other fronts have made.
    pub keeps_strings_whole: bool,
    /// How wrong its wall clock is.
    pub clock_error: FrontClockError,
}

/// How far the wall clock of a front is from that of its machine.
#[derive(Clone, Copy, Debug)]
pub enum FrontClockError {
    /// It is ahead by this many microseconds, or behind if they are negative.
    Constant(i64),
    /// It jumps between being ahead and being behind by this many.
    Jumping(i64),
}

impl FrontClockError {
    /// Microseconds between two jumps. No multiple of it is near a beat, so jumps hit commands at any stage.
    const JUMP_INTERVAL: u64 = 170_300;

    fn micros_at(self, true_time: Micros) -> i64 {
        match self {
            Self::Jumping(error) if (true_time.0 / Self::JUMP_INTERVAL) % 2 == 1 => -error,
            Self::Jumping(error) | Self::Constant(error) => error,
        }
    }
}

/// The process of a simulated front, with its Redis clients.
#[derive(Debug)]
pub struct FrontNode {
    core: Rc<FrontCore<SimHost>>,
    links: SessionLinks,
    tasks: FrontTasks,
}

impl FrontNode {
    /// A front without clients.
    #[must_use]
    pub fn new(coordinators: &[String], config: FrontConfig, mut rng: Rng) -> Self {
        let identity = Identity::new(None);
        let session = ClientSession::new(identity.clone(), coordinators.to_vec(), rng.bytes());
        let limits = FrontLimits { deadline: config.deadline, ..FrontLimits::default() };
        let core = FrontCore::new(SimHost::new(session, config, rng), limits);
        core.begin_collecting();
        Self { core, links: SessionLinks::new(identity), tasks: FrontTasks::default() }
    }

    /// Adds a client, and lets it act.
    pub fn add_client<F: Future<Output = ()> + 'static>(
        &mut self,
        context: &mut Context<'_>,
        client: impl FnOnce(Rc<FrontCore<SimHost>>) -> F,
    ) {
        self.tasks.add(Box::pin(client(self.core.clone())), true);
        self.drive(context);
    }

    /// Whether all its clients have ended.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.tasks.are_done()
    }

    pub(super) fn next_timeout(&self) -> Option<Micros> {
        let state = self.core.host.state();
        let all = [
            state.session.next_timeout(),
            state.sleepers.first_key_value().map(|((at, _), _)| *at),
            self.links.next_timeout(),
        ];
        all.into_iter().flatten().min()
    }

    pub(super) fn timer(&mut self, context: &mut Context<'_>) {
        let mut state = self.core.host.state();
        self.links.timer(context, std::slice::from_mut(&mut state.session));
        drop(state);
        self.drive(context);
    }

    pub(super) fn net(&mut self, context: &mut Context<'_>, event: &NetEvent) {
        let mut state = self.core.host.state();
        self.links.net(context, std::slice::from_mut(&mut state.session), event);
        drop(state);
        self.drive(context);
    }

    /// Polls the tasks until all of them wait, and sends what they have begun.
    pub(super) fn drive(&mut self, context: &mut Context<'_>) {
        self.core.host.state().set_clocks(context, self.core.host.clock_error());
        loop {
            let mut state = self.core.host.state();
            self.links.perform_io(context, std::slice::from_mut(&mut state.session));
            state.wake_due();
            for task in state.spawned.drain(..) {
                self.tasks.add(task, false);
            }
            for line in state.lines.drain(..) {
                context.log(format_args!("{line}"));
            }
            drop(state);
            if !self.tasks.poll_one(context.rng) {
                return;
            }
            // What several tasks begin may share an envelope.
            while context.rng.percent(70) && self.tasks.poll_one(context.rng) {}
        }
    }
}
