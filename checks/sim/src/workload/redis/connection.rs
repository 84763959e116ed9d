//! A client's connection to a front. It gives commands to the core as the shell's session does, and
//! records them.

use std::collections::VecDeque;
use std::rc::Rc;

use ramkeep_resp::core::{AtomicJob, Caller, FrontCore, Pipeline, Step, User, Watched};
use ramkeep_resp::protocol::{Reply, Request};

use super::intents::{Intent, counter_key};
use crate::check::redis::{SharedRedisHistory, numbers};
use crate::node::SimHost;

/// A connection to a front that records each command and its reply.
pub(super) struct RedisConnection {
    pub(super) front: Rc<FrontCore<SimHost>>,
    pub(super) history: SharedRedisHistory,
    id: u64,
    caller: Rc<Caller>,
}

fn step(request: Request) -> Step {
    Step::of(request).expect("the workload has only valid commands")
}

impl RedisConnection {
    pub(super) fn new(front: Rc<FrontCore<SimHost>>, history: SharedRedisHistory) -> Self {
        let id = history.borrow_mut().tick();
        Self { front, history, id, caller: Rc::default() }
    }

    fn begin(&self, intent: Intent) -> usize {
        let mut history = self.history.borrow_mut();
        history.now = self.front.host.true_time();
        let number = history.begin(self.id, intent);
        self.front.host.log(format_args!("redis command {number}: {intent:?}"));
        number
    }

    fn end(&self, number: usize, reply: Reply) {
        self.front.host.log(format_args!("redis reply {number}: {reply:?}"));
        let mut history = self.history.borrow_mut();
        history.now = self.front.host.true_time();
        history.end(number, reply);
    }

    /// Sends a command or a `MULTI`. Returns its reply, if it has succeeded.
    pub(super) async fn send(&self, intent: Intent) -> Option<Reply> {
        let number = self.history.borrow().next_number();
        match intent.requests(number).len() {
            1 => self.pipeline(&[intent]).await,
            _ => self.exec(intent, Vec::new()).await,
        }
        self.history.borrow().reply_to(number).cloned()
    }

    /// Sends commands of one database without waiting for their replies.
    pub(super) async fn pipeline(&self, intents: &[Intent]) {
        let mut numbers = VecDeque::from_iter(intents.iter().map(|intent| self.begin(*intent)));
        let all = intents.iter().zip(&numbers);
        let requests = all.flat_map(|(intent, number)| intent.requests(*number));
        let mut waiting = VecDeque::from_iter(requests.map(Step::of));
        let mut pipeline = Pipeline {
            front: &self.front,
            user: &User::Trusted,
            caller: &self.caller,
            db: &mut intents[0].db(),
            is_unordered: false,
            answer: |_, reply| {
                let number = numbers.pop_front().expect("a command has one reply");
                self.end(number, reply);
            },
        };
        while let Some(first) = waiting.pop_front() {
            let first = first.expect("the workload has only valid commands");
            pipeline.run_group(first, &mut waiting).await;
        }
    }

    /// Sends a `MULTI`, which runs only if no watched key has changed.
    pub(super) async fn exec(&self, intent: Intent, watched: Vec<Watched>) {
        let number = self.begin(intent);
        let job = AtomicJob {
            db: intent.db(),
            steps: intent.requests(number).into_iter().map(step).collect(),
            watched,
        };
        let (mut results, _) = self.front.submit(&User::Trusted, &self.caller, vec![job]).await;
        let reply = match results.remove(0) {
            Ok(Some((replies, _))) => Reply::Array(replies),
            Ok(None) => Reply::NullArray,
            Err(fault) => fault.into(),
        };
        self.end(number, reply);
    }

    /// Adds 1 to a counter with `WATCH`.
    pub(super) async fn swap(&self, counter: u64) -> Option<()> {
        let keys = [counter_key(counter).into()];
        let watched = self.front.watch(&User::Trusted, 0, &keys).await.ok()?;
        let old = numbers(&self.send(Intent::Count(counter)).await?)[0];
        self.exec(Intent::Swap(counter, old + 1), watched).await;
        Some(())
    }
}
