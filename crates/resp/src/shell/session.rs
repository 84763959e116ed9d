//! The state of a connection, and the commands that change it.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Instant;

use bytes::Bytes;

use super::Front;
use super::multi::{Queued, WatchedKeys};
use crate::commands::{Args, Runner};
use crate::core::{Caller, Pipeline, Step, User};
use crate::data::{Ran, Stop};
use crate::protocol::{Protocol, Reply, Request};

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
    pub(super) caller: Rc<Caller>,
    pub(super) queued: Option<Queued>,
    pub(super) watched: WatchedKeys,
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
            watched: WatchedKeys::default(),
            caller: Rc::default(),
        }
    }

    /// Answers the first request, and perhaps some that follow it.
    pub(super) async fn answer(&mut self, requests: &mut VecDeque<Request>, out: &mut Vec<u8>) {
        let Some(request) = requests.pop_front() else {
            return;
        };
        let began = Instant::now();
        let step = match Step::of(request) {
            Ok(step) => step,
            Err((stop, request)) => return self.refuse(stop, &request, (began, out)),
        };
        let name = step.command.name;
        let is_first = matches!(step.command.name, "auth" | "hello" | "quit" | "reset");
        let reply = match (&self.user, &mut self.queued) {
            (None, _) if !is_first => Reply::Error("NOAUTH Authentication required.".to_owned()),
            (Some(user), _) if !is_first && self.front.core.databases.blocks(user) => {
                self.is_closing = true;
                Reply::Error("NOPERM this user is blocked".to_owned())
            }
            (_, Some(queued))
                if !matches!(name, "exec" | "discard" | "multi" | "watch" | "quit" | "reset") =>
            {
                queued.push(step)
            }
            (Some(_), None) if !matches!(step.command.runner, Runner::Session) => {
                return self.run_pipeline(step, requests, (began, out)).await;
            }
            _ => match self.charge_replies([&step].into_iter()) {
                Ok(_charge) => Box::pin(self.run_own(&step)).await.unwrap_or_else(Reply::from),
                Err(stop) => stop.into(),
            },
        };
        self.reply(name, &reply, (began, out));
    }

    fn reply(&self, name: &'static str, reply: &Reply, (began, out): (Instant, &mut Vec<u8>)) {
        self.front.count(name, reply, began);
        reply.write(self.protocol, out);
    }

    /// Answers a request that is no command.
    fn refuse(&mut self, stop: Stop, request: &[Bytes], to: (Instant, &mut Vec<u8>)) {
        // A page in a browser can post to this port, as the user who runs the browser.
        if ["post", "host:"].iter().any(|word| request[0].eq_ignore_ascii_case(word.as_bytes())) {
            self.front.logins.warn(self.ends[0], "it has sent HTTP");
            self.is_closing = true;
        }
        if let Some(queued) = &mut self.queued {
            queued.fail();
        }
        self.reply("unknown", &stop.into(), to);
    }

    /// Runs a command on data, with those behind it where that is faster.
    async fn run_pipeline(
        &mut self,
        first: Step,
        requests: &mut VecDeque<Request>,
        (began, out): (Instant, &mut Vec<u8>),
    ) {
        let front = self.front;
        let protocol = self.protocol;
        let mut pipeline = Pipeline {
            front: &front.core,
            user: self.user.as_ref().expect("only logins run without a user"),
            caller: &self.caller,
            db: &mut self.db,
            is_unordered: front.settings.batches_pipelines,
            answer: |name, reply: Reply| {
                front.count(name, &reply, began);
                reply.write(protocol, out);
            },
        };
        pipeline.run(first, requests).await;
    }

    /// Runs a command of the connection.
    pub(super) async fn run_own(&mut self, step: &Step) -> Ran {
        let args = Args::new(step.command, &step.request);
        let is_queueing = self.queued.is_some();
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
                *self = Self {
                    caller: self.caller.clone(),
                    ..Self::new(self.front, self.id, self.ends, self.visitor.take())
                };
                return Ok(Reply::Status("RESET".into()));
            }
            "auth" => self.auth(args).await?,
            "hello" => return self.hello(args).await,
            "script" => return self.front.core.host.scripts.command(args),
            _ => return self.introspect(args),
        }
        Ok(Reply::OK)
    }
}
