//! The state of a connection, and the order in which its commands run.
//!
//! # Invariants
//! 1. A command begins after the one before it has taken effect, or shares a transaction with it. So no
//!    client sees the commands of a pipeline out of order, unless the front was told to batch them.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Instant;

use bytes::Bytes;
use foldhash::{HashSet, HashSetExt};

use super::Front;
use super::logins::User;
use super::native::Native;
use super::queues::Results;
use super::transaction::{AtomicJob, Step, Watched};
use crate::commands::{self, Args, Command, Keys, Runner};
use crate::data::{Ran, Stop};
use crate::limits::{MAX_GROUP, MAX_REQUEST, MAX_WATCHED};
use crate::protocol::{Protocol, Reply, Request};

/// From so many commands on, a pipeline is faster as one transaction than one command after the other.
const LONG_PIPELINE: usize = 4;
/// A pipeline's transaction takes no further command once it has so many bytes.
const GROUP_BYTES: usize = 256 << 10;

/// What has followed `MULTI`.
#[derive(Debug, Default)]
struct Queued {
    steps: Vec<Step>,
    bytes: usize,
    has_failed: bool,
}

/// See the module.
pub(super) struct RespSession<'f> {
    pub(super) front: &'f Rc<Front>,
    pub(super) id: u64,
    /// The client's address, and the front's.
    pub(super) ends: [SocketAddr; 2],
    /// `None` until it has logged in.
    pub(super) user: Option<User>,
    /// Who it is without a password.
    pub(super) visitor: Option<User>,
    pub(super) db: u8,
    pub(super) protocol: Protocol,
    /// Its name, and the name and version of its library.
    pub(super) names: [String; 3],
    pub(super) is_closing: bool,
    queued: Option<Queued>,
    watched: Vec<Watched>,
}

/// Whether a command may share a transaction with its neighbours in a pipeline.
fn shares(step: &Step) -> bool {
    step.command.keys != Keys::None && !matches!(step.command.runner, Runner::Session)
}

/// Adds the operations of the next requests, as long as each has a key of its own.
fn extend_batch(batch: &mut Vec<(&'static Command, Native)>, requests: &VecDeque<Request>) {
    let Some((_, first)) = batch.first().filter(|_| !requests.is_empty()) else {
        return;
    };
    let mut keys = HashSet::with_capacity(requests.len() + 1);
    keys.insert(first.key().clone());
    batch.extend(requests.iter().map_while(|request| {
        let command = commands::of(request).ok()?;
        let native = Native::of(command, request)?;
        keys.insert(native.key().clone())
            .then_some((command, native))
    }));
}

fn step_of(request: Request) -> Result<Step, (Stop, Request)> {
    match commands::of(&request) {
        Ok(command) => Ok(Step { command, request }),
        Err(stop) => Err((stop, request)),
    }
}

impl<'f> RespSession<'f> {
    pub(super) fn new(
        front: &'f Rc<Front>,
        id: u64,
        ends: [SocketAddr; 2],
        visitor: Option<User>,
    ) -> Self {
        Self {
            front,
            id,
            ends,
            user: visitor.clone(),
            visitor,
            db: 0,
            protocol: Protocol::Resp2,
            names: Default::default(),
            is_closing: false,
            queued: None,
            watched: Vec::new(),
        }
    }

    /// Answers the first request, and perhaps some that follow it.
    pub(super) async fn answer(&mut self, requests: &mut VecDeque<Request>, out: &mut Vec<u8>) {
        let Some(request) = requests.pop_front() else {
            return;
        };
        let began = Instant::now();
        let step = match step_of(request) {
            Ok(step) => step,
            Err((stop, request)) => return self.refuse(stop, &request, (began, out)),
        };
        let (name, is_first) = (
            step.command.name,
            matches!(step.command.name, "auth" | "hello" | "quit" | "reset"),
        );
        let reply = match (&self.user, &mut self.queued) {
            (None, _) if !is_first => Reply::Error("NOAUTH Authentication required.".to_owned()),
            (Some(user), _) if !is_first && self.front.databases.blocks(user) => {
                self.is_closing = true;
                Reply::Error("NOPERM this user is blocked".to_owned())
            }
            (_, Some(queued))
                if !matches!(
                    name,
                    "exec" | "discard" | "multi" | "watch" | "quit" | "reset"
                ) =>
            {
                queued.push(step)
            }
            (Some(_), None) if !matches!(step.command.runner, Runner::Session) => {
                return self.run_pipeline(step, requests, (began, out)).await;
            }
            _ => Box::pin(self.run_own(&step))
                .await
                .unwrap_or_else(Reply::from),
        };
        self.reply(name, &reply, (began, out));
    }

    fn reply(&self, name: &'static str, reply: &Reply, (began, out): (Instant, &mut Vec<u8>)) {
        let error = match reply {
            Reply::Error(text) => Some(&text[..]),
            _ => None,
        };
        self.front
            .settings
            .report
            .lock()
            .count(name, error, began.elapsed());
        reply.write(self.protocol, out);
    }

    /// Answers a request that is no command.
    fn refuse(&mut self, stop: Stop, request: &[Bytes], to: (Instant, &mut Vec<u8>)) {
        // A page in a browser can post to this port, as the user who runs the browser.
        if ["post", "host:"]
            .iter()
            .any(|word| request[0].eq_ignore_ascii_case(word.as_bytes()))
        {
            self.front.logins.warn(self.ends[0], "it has sent HTTP");
            self.is_closing = true;
        }
        if let Some(queued) = &mut self.queued {
            queued.has_failed = true;
        }
        self.reply("unknown", &stop.into(), to);
    }

    async fn submit(&self, jobs: Vec<AtomicJob>) -> Results {
        let user = self.user.as_ref().expect("only logins run without a user");
        self.front.submit(user, jobs).await
    }

    /// Runs a command on data, with those behind it where that is faster.
    async fn run_pipeline(
        &mut self,
        first: Step,
        requests: &mut VecDeque<Request>,
        (began, out): (Instant, &mut Vec<u8>),
    ) {
        let native = Native::of(first.command, &first.request);
        let native = native.filter(|one| !self.front.queues.has(self.db, one.key()));
        let mut batch = Vec::from_iter(native.map(|one| (first.command, one)));
        if self.front.settings.batches_pipelines {
            extend_batch(&mut batch, requests);
        }
        if batch.is_empty() || (batch.len() == 1 && requests.len() + 1 >= LONG_PIPELINE) {
            return Box::pin(self.run_together(first, requests, (began, out))).await;
        }
        let (commands, batch): (Vec<&'static Command>, Vec<_>) = batch.into_iter().unzip();
        let user = self.user.as_ref().expect("only logins run without a user");
        let replies = self.front.run_natively(user, self.db, &batch).await;
        let requests = [first.request]
            .into_iter()
            .chain(requests.drain(..batch.len() - 1));
        for ((command, request), reply) in commands.into_iter().zip(requests).zip(replies) {
            match reply {
                Some(reply) => self.reply(command.name, &reply, (began, out)),
                None => {
                    Box::pin(self.run_together(
                        Step { command, request },
                        &mut VecDeque::new(),
                        (began, out),
                    ))
                    .await;
                }
            }
        }
    }

    /// Runs a command and those behind it as one transaction.
    async fn run_together(
        &mut self,
        first: Step,
        requests: &mut VecDeque<Request>,
        (began, out): (Instant, &mut Vec<u8>),
    ) {
        let (is_shared, mut bytes) = (shares(&first), first.size());
        let mut jobs = vec![AtomicJob::of(self.db, first)];
        while is_shared && bytes < GROUP_BYTES && jobs.len() < MAX_GROUP {
            let Some(next) = requests.pop_front() else {
                break;
            };
            match step_of(next) {
                Ok(step) if shares(&step) => {
                    bytes += step.size();
                    jobs.push(AtomicJob::of(self.db, step));
                }
                Ok(Step { request, .. }) | Err((_, request)) => {
                    requests.push_front(request);
                    break;
                }
            }
        }
        let names = Vec::from_iter(jobs.iter().map(|job| job.steps[0].command.name));
        let (results, rest) = self.submit(jobs).await;
        for step in rest.into_iter().rev().flat_map(|job| job.steps) {
            requests.push_front(step.request);
        }
        for (name, result) in names.into_iter().zip(results) {
            let reply = result.map(|done| {
                let replies;
                (replies, self.db) = done?;
                replies.into_iter().next()
            });
            self.reply(
                name,
                &reply.map_or_else(Reply::from, Reply::from),
                (began, out),
            );
        }
    }

    /// Runs a command of the connection.
    async fn run_own(&mut self, step: &Step) -> Ran {
        let (args, is_queueing) = (
            Args::new(step.command, &step.request),
            self.queued.is_some(),
        );
        match args.name {
            "multi" if is_queueing => return Err("MULTI calls can not be nested".into()),
            "watch" if is_queueing => return Err("WATCH inside MULTI is not allowed".into()),
            "exec" | "discard" if !is_queueing => {
                return Err(format!("{} without MULTI", args.name.to_uppercase()).into());
            }
            "multi" => self.queued = Some(Queued::default()),
            "discard" | "unwatch" => (self.queued, self.watched) = Default::default(),
            "watch" => return self.watch(args.rest).await,
            "exec" => return Box::pin(self.exec()).await,
            "quit" => self.is_closing = true,
            "reset" => {
                *self = Self::new(self.front, self.id, self.ends, self.visitor.take());
                return Ok(Reply::Status("RESET".into()));
            }
            "auth" => self.auth(args).await?,
            "hello" => return self.hello(args).await,
            "script" => return self.front.scripts.command(args),
            _ => return self.introspect(args),
        }
        Ok(Reply::OK)
    }

    async fn watch(&mut self, keys: &[Bytes]) -> Ran {
        if self.watched.len() + keys.len() > MAX_WATCHED {
            return Err(format!("a connection watches at most {MAX_WATCHED} keys").into());
        }
        let user = self.user.as_ref().expect("only logins run without a user");
        let watched = self.front.watch(user, self.db, keys).await;
        for (place, stamp) in watched.map_err(|fault| Stop::Error(fault.text()))? {
            if self.watched.iter().all(|(known, _)| *known != place) {
                self.watched.push((place, stamp));
            }
        }
        Ok(Reply::OK)
    }

    async fn exec(&mut self) -> Ran {
        let (
            Queued {
                steps, has_failed, ..
            },
            watched,
        ) = (
            self.queued.take().unwrap_or_default(),
            std::mem::take(&mut self.watched),
        );
        if has_failed {
            return Err(Stop::Error(
                "EXECABORT Transaction discarded because of previous errors.".to_owned(),
            ));
        }
        let is_own = |(_, step): &(usize, &Step)| matches!(step.command.runner, Runner::Session);
        let own = Vec::from_iter(
            steps
                .iter()
                .enumerate()
                .filter(is_own)
                .map(|(at, step)| (at, step.clone())),
        );
        let job = AtomicJob {
            db: self.db,
            steps,
            watched,
        };
        let done = self.submit(vec![job]).await.0.remove(0);
        let Some((mut replies, db)) = done.map_err(|fault| Stop::Error(fault.text()))? else {
            return Ok(Reply::NullArray);
        };
        self.db = db;
        for (at, step) in own {
            replies[at] = self.run_own(&step).await.unwrap_or_else(Reply::from);
        }
        Ok(Reply::Array(replies))
    }
}

impl Queued {
    fn push(&mut self, step: Step) -> Reply {
        self.bytes += step.size();
        if self.bytes > MAX_REQUEST {
            (self.steps, self.has_failed) = (Vec::new(), true);
            return Reply::Error(format!(
                "ERR the commands of a MULTI have at most {MAX_REQUEST} bytes"
            ));
        }
        self.steps.push(step);
        Reply::Status("QUEUED".into())
    }
}
