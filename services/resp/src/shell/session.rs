//! The state of a connection, and the commands that change it.

use std::collections::VecDeque;
use std::rc::Rc;
use std::slice;
use std::time::{Duration, Instant};

use super::clients::{ClientActivity, ClientRecord};
use super::introspection;
use super::multi::{QueuedCommands, WatchedKeys};
use super::pipelined_multi::answer_transactions;
use super::{ClientHost, Front};
use crate::commands::{CommandName, SessionCommand};
use crate::core::{InvalidRequest, ParsedRequest, Pipeline, Step, Subscriptions, User};
use crate::data::{CommandResult, Stop};
use crate::protocol::{Protocol, Reply};

const EXEC_WITH_ARGUMENTS: &str =
    "EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command";

/// The mode that `CLIENT REPLY` has set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReplyMode {
    On,
    Off,
    SkipsNext,
    /// The running command gets no reply.
    Skips,
}

/// The state of a connection between requests.
pub(super) struct RespSession<'f> {
    pub(super) front: &'f Rc<Front>,
    pub(super) record: &'f ClientRecord,
    /// The authenticated user, or `None` before a login.
    pub(super) user: Option<User>,
    /// The user that the connection has without a password.
    pub(super) initial_user: Option<User>,
    pub(super) db: u8,
    pub(super) protocol: Protocol,
    pub(super) replies: ReplyMode,
    /// The subscriptions, if there are any.
    pub(super) subscriptions: Option<Rc<Subscriptions<ClientHost>>>,
    pub(super) queued: Option<QueuedCommands>,
    pub(super) watched: WatchedKeys,
}

impl<'f> RespSession<'f> {
    pub(super) fn new(
        front: &'f Rc<Front>,
        record: &'f ClientRecord,
        initial_user: Option<User>,
    ) -> Self {
        record.activity.borrow_mut().user.clone_from(&initial_user);
        Self {
            front,
            record,
            user: initial_user.clone(),
            initial_user,
            db: 0,
            protocol: Protocol::Resp2,
            replies: ReplyMode::On,
            subscriptions: None,
            queued: None,
            watched: WatchedKeys::default(),
        }
    }

    pub(super) fn user(&self) -> &User {
        self.user.as_ref().expect("only logins run without a user")
    }

    /// Answers the first request, and perhaps some that follow it.
    pub(super) async fn answer(
        &mut self,
        requests: &mut VecDeque<ParsedRequest>,
        out: &mut Vec<u8>,
    ) {
        if self.begins_plain_multi(requests)
            && Box::pin(answer_transactions(self, requests, out)).await
        {
            return;
        }
        let Some(parsed) = requests.pop_front() else {
            return;
        };
        let own = parsed.as_ref().ok().and_then(|step| step.command.in_session());
        let written = out.len();
        let mut alone = VecDeque::new();
        if self.replies == ReplyMode::SkipsNext {
            self.replies = ReplyMode::Skips;
        }
        // Only one reply is skipped, so this command must not be grouped with the next.
        let waiting = if self.replies == ReplyMode::Skips { &mut alone } else { requests };
        self.run(parsed, waiting, out).await;
        if self.replies != ReplyMode::On && !own.is_some_and(SessionCommand::changes_subscriptions)
        {
            out.truncate(written);
        }
        if self.replies == ReplyMode::Skips {
            self.replies = ReplyMode::On;
        }
        self.record.activity.replace(ClientActivity {
            user: self.user.clone(),
            db: self.db,
            protocol: self.protocol,
            queued: self.queued.as_ref().map(QueuedCommands::len),
            subscriptions: self.subscriptions.as_deref().map_or([0; 3], Subscriptions::counts),
        });
    }

    /// Whether the next request is a `MULTI` on which no state of this connection has an effect.
    fn begins_plain_multi(&self, requests: &VecDeque<ParsedRequest>) -> bool {
        let next = requests.front().and_then(|parsed| parsed.as_ref().ok()?.command.in_session());
        matches!(next, Some(SessionCommand::Multi))
            && self.queued.is_none()
            && self.watched.is_empty()
            && self.subscriptions.is_none()
            && self.replies == ReplyMode::On
            && self.user.as_ref().is_some_and(|user| !self.front.core.databases.blocks(user))
    }

    async fn run(
        &mut self,
        parsed: ParsedRequest,
        requests: &mut VecDeque<ParsedRequest>,
        out: &mut Vec<u8>,
    ) {
        let began = Instant::now();
        let step = match parsed {
            Ok(step) => step,
            Err(invalid) => return self.refuse(&invalid, began, out),
        };
        let name = step.command.name;
        self.record.latest.set(Some((name, began)));
        let own = step.command.in_session();
        let reply = if !own.is_some_and(SessionCommand::is_no_auth)
            && let Err(refusal) = self.check_user()
        {
            refusal
        } else if let Some(reply) = self.reply_to_subscriber(&step) {
            reply
        } else if !own.is_some_and(SessionCommand::skips_queue)
            && let Some(queued) = &mut self.queued
        {
            queued.push(step)
        } else if let Some(command) = own.filter(|own| own.changes_subscriptions()) {
            match Box::pin(self.change_subscriptions(command, step.args().rest, out)).await {
                Ok(()) => return self.front.count(name, &Reply::OK, began.elapsed()),
                Err(fault) => fault.into(),
            }
        } else if matches!(own, Some(SessionCommand::Wait)) {
            Box::pin(self.wait(step.args(), true)).await.unwrap_or_else(Reply::from)
        } else if let Some(command) = own {
            match self.charge_replies(slice::from_ref(&step)) {
                Ok(_charge) => {
                    Box::pin(self.run_in_session(command, &step)).await.unwrap_or_else(Reply::from)
                }
                Err(stop) => stop.into(),
            }
        } else {
            return self.run_pipeline(step, requests, began, out).await;
        };
        self.reply(name, &reply, began, out);
    }

    /// Checks that the client has logged in. If its user is blocked, the connection will close.
    fn check_user(&mut self) -> Result<(), Reply> {
        let Some(user) = &self.user else {
            return Err(Reply::Error("NOAUTH Authentication required.".to_owned()));
        };
        if self.front.core.databases.blocks(user) {
            self.record.caller.request_close();
            return Err(Reply::Error("NOPERM this user is blocked".to_owned()));
        }
        Ok(())
    }

    pub(super) fn reply(
        &self,
        name: CommandName,
        reply: &Reply,
        began: Instant,
        out: &mut Vec<u8>,
    ) {
        self.front.count(name, reply, began.elapsed());
        reply.write(self.protocol, out);
    }

    /// Answers an invalid request.
    fn refuse(&mut self, request: &InvalidRequest, began: Instant, out: &mut Vec<u8>) {
        let word = request.first_word();
        // A page in a browser can post to this port, as the user who runs the browser.
        if word.eq_ignore_ascii_case(b"post") || word.eq_ignore_ascii_case(b"host:") {
            self.front.logins.warn(self.record.ends[0], "it has sent HTTP");
            self.record.caller.request_close();
        }
        let mut error = request.error();
        if word.eq_ignore_ascii_case(b"exec") {
            // The client regards its transaction as over, so its next commands must not be queued.
            self.queued = None;
            self.unwatch();
            error = Stop::Error(EXEC_WITH_ARGUMENTS.to_owned());
        } else if let Some(queued) = &mut self.queued {
            queued.fail();
        }
        self.reply(CommandName::UNKNOWN, &error.into(), began, out);
    }

    /// Runs a data command, grouped with the following ones where that is faster.
    async fn run_pipeline(
        &mut self,
        first: Step,
        requests: &mut VecDeque<ParsedRequest>,
        began: Instant,
        out: &mut Vec<u8>,
    ) {
        let front = self.front;
        let protocol = self.protocol;
        // The commands of a group end together, and blocked time does not count as latency.
        let mut took = first.command.blocks.map(|_| Duration::ZERO);
        let mut pipeline = Pipeline {
            front: &front.core,
            user: self.user.as_ref().expect("only logins run without a user"),
            caller: &self.record.caller,
            db: &mut self.db,
            is_unordered: front.settings.batches_pipelines,
            answer: |name, reply: Reply| {
                front.count(name, &reply, *took.get_or_insert_with(|| began.elapsed()));
                reply.write(protocol, out);
            },
        };
        pipeline.run_group(first, requests).await;
    }

    /// Runs a command of the connection.
    pub(super) async fn run_in_session(
        &mut self,
        command: SessionCommand,
        step: &Step,
    ) -> CommandResult {
        let args = step.args();
        match command {
            SessionCommand::Multi => self.multi(),
            SessionCommand::Exec => Box::pin(self.exec()).await,
            SessionCommand::Discard => self.discard(),
            SessionCommand::Watch => self.watch(args.rest).await,
            SessionCommand::Unwatch => Ok(self.unwatch()),
            SessionCommand::Scripts => self.front.core.host.scripts.command(args),
            SessionCommand::Hello => self.hello(args).await,
            SessionCommand::Auth => self.auth(args).await.map(|()| Reply::OK),
            SessionCommand::Quit => Ok(self.quit()),
            SessionCommand::Reset => Ok(self.reset()),
            SessionCommand::Client => self.client(args),
            SessionCommand::Commands => introspection::command(args),
            SessionCommand::Config => self.config(args).await,
            SessionCommand::Info => Ok(self.front.core.info(self.user(), self.db, args.rest).await),
            SessionCommand::Wait => self.wait(args, false).await,
            SessionCommand::Functions => introspection::function(args),
            SessionCommand::NoOp => Ok(Reply::OK),
            SessionCommand::Subscribe(_) | SessionCommand::Unsubscribe(_) => {
                Err("Ramkeep does not change subscriptions inside MULTI".into())
            }
        }
    }

    fn quit(&mut self) -> Reply {
        self.record.caller.request_close();
        Reply::OK
    }

    fn reset(&mut self) -> Reply {
        self.record.names.take();
        *self = Self::new(self.front, self.record, self.initial_user.take());
        Reply::Status("RESET".into())
    }
}
