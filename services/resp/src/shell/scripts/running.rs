//! Runs a script, and the commands that it calls, in an attempt of a transaction.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::ScriptCall;
use super::interpreter::{Interpreter, ScriptError, ScriptProgress};
use super::overruns::Overrun;
use crate::commands::{self, Command, KeyEffect, SessionCommand};
use crate::core::{Caller, CommandFault, JobAttempt};
use crate::data::{CommandResult, FixedLimit, Stop};
use crate::limits::{DISCONNECT_GRACE, TIME_SLICE, WORD_BYTES};
use crate::protocol::{Reply, Request};
use crate::shell::ClientHost;

/// Duration above which a finished script yields, because a pipeline may have many such scripts.
const SHORT_SCRIPT: Duration = TIME_SLICE.checked_div(4).expect("the divisor is not 0");
/// Margin added to a script's deadline, so that the attempt sees that the deadline has passed.
const ROUNDING: Duration = Duration::from_millis(1);
/// The groups of unsupported commands that Redis runs in a script. It answers the others with an error too.
const SCRIPTABLE_GROUPS: [&str; 2] = ["geospatial indexes", "serialized values"];

/// The first word of a script's request.
pub(super) fn command_name(request: &Request) -> CommandResult<&Bytes> {
    Ok(request.first().ok_or("Please specify at least one argument for this redis lib call")?)
}

/// The command that a script calls.
fn called(request: &Request, may_write: bool) -> CommandResult<&'static Command> {
    let name = command_name(request)?;
    let command = commands::of(request).map_err(|unknown| match commands::named(name) {
        Some(_) => "Wrong number of args calling Redis command from script".into(),
        None => match commands::unsupported(name) {
            Some(group) if SCRIPTABLE_GROUPS.contains(&group) => {
                FixedLimit::Unsupported(group).into()
            }
            Some(_) => unknown,
            None => "Unknown Redis command called from script".into(),
        },
    })?;
    if may_write || command.effect == KeyEffect::Reads {
        Ok(command)
    } else {
        Err("Write commands are not allowed from read-only scripts.".into())
    }
}

impl JobAttempt<'_, ClientHost> {
    /// Runs `EVAL` or one of its variants.
    pub(in crate::shell) async fn script(
        &mut self,
        command: &Command,
        request: &[Bytes],
    ) -> Result<Reply, CommandFault> {
        if self.slice_left().is_zero() {
            self.pause().await?;
        }
        if self.caller().is_some_and(|caller| caller.stopped_script.borrow()[..] == *request) {
            return Err(CommandFault::Abandoned);
        }
        let began = Instant::now();
        let scripts = &self.front.host.scripts;
        let call = match scripts.call_of(command, request) {
            Ok(call) => call,
            Err(limit @ Stop::Limit(_)) => return Err(limit.into()),
            Err(stop) => return Ok(stop.into()),
        };
        let interpreter = scripts
            .take_interpreter()
            .map_err(|error| CommandFault::Refused(format!("ERR cannot start Lua: {error}")))?;
        let db = self.keyspace.db;
        let limits = scripts.limits;
        let time_left = self.time_left().map(|left| left + ROUNDING);
        let mut charged = 0;
        let driven = self.drive(&interpreter, &call, &mut charged);
        let ran = interpreter.clock.measure(limits.time, time_left, driven).await;
        // A script's `SELECT` ends with the script.
        self.keyspace.db = db;
        self.keyspace.meter.release(charged);
        scripts.return_interpreter(interpreter);
        if let (Err(CommandFault::Abandoned), Some(caller)) = (&ran, self.caller()) {
            caller.stopped_script.replace(request.to_vec());
        }
        self.check_deadline()?;
        if began.elapsed() > SHORT_SCRIPT {
            tokio::task::yield_now().await;
        }
        let sha = &call.script.sha;
        let cause = match ran? {
            Ok(reply) => return Ok(reply),
            // As in Redis, a script that raises an error keeps its earlier changes.
            Err(ScriptError::Raised(text, line)) => {
                return Ok(Reply::Error(format!("{text} script: {sha}, on @user_script:{line}.")));
            }
            Err(ScriptError::Overran(Overrun::Time)) => {
                format!("it takes more than {:?}; see --script-time", limits.time)
            }
            Err(ScriptError::Overran(Overrun::Memory)) => {
                format!("it takes more than {} bytes; see --script-memory", limits.memory)
            }
            Err(ScriptError::Overran(Overrun::Fixed(limit))) => limit.to_string(),
        };
        Err(CommandFault::ScriptLimit(format!(
            "ERR script {sha} has changed nothing, because {cause}"
        )))
    }

    /// Stops a script that computes for long after its client has closed. Waits for the cluster do not count.
    fn check_client(&self, interpreter: &Interpreter) -> Result<(), CommandFault> {
        let spent =
            || self.front.host.scripts.limits.time.saturating_sub(interpreter.clock.cpu_left());
        if self.caller().is_some_and(Caller::has_closed) && spent() > DISCONNECT_GRACE {
            Err(CommandFault::Abandoned)
        } else {
            Ok(())
        }
    }

    /// Runs a script to its end. `charged` follows the bytes that the meter holds for the interpreter.
    async fn drive(
        &mut self,
        interpreter: &Interpreter,
        call: &ScriptCall<'_>,
        charged: &mut usize,
    ) -> Result<Result<Reply, ScriptError>, CommandFault> {
        let max_changed = self.keyspace.bytes().1 + self.front.host.scripts.limits.memory;
        let mut run = match interpreter.begin(&call.script, call.keys, call.arguments) {
            Ok(run) => run,
            Err(error) => return Ok(Err(error)),
        };
        let mut reply = None;
        loop {
            let progress = run.resume(reply.take(), Instant::now() + self.slice_left());
            let request = match progress {
                Ok(ScriptProgress::Calls(request)) => Some(request),
                Ok(ScriptProgress::ChecksRights(request)) => {
                    reply = Some(Box::pin(self.answer_acl_check(request)).await?);
                    None
                }
                Ok(ScriptProgress::Pauses) => None,
                Ok(ScriptProgress::Returns(reply)) => return Ok(Ok(reply)),
                Err(error) => return Ok(Err(error)),
            };
            self.check_client(interpreter)?;
            let words = request.iter().flatten().flatten();
            let bytes =
                interpreter.bytes() + words.map(|word| word.len() + WORD_BYTES).sum::<usize>();
            let more = bytes.saturating_sub(*charged);
            *charged += more;
            self.keyspace.meter.hold(more)?;
            let named = |request: Request| Ok((called(&request, call.may_write)?, request));
            match request.map(|request| request.and_then(named)) {
                Some(Ok((command, request)))
                    if command.in_session() == Some(SessionCommand::Info) =>
                {
                    let info = self.front.info(self.user, self.keyspace.db, &request[1..]);
                    reply = Some(Box::pin(info).await);
                    self.pause().await?;
                }
                Some(Ok((command, request))) => {
                    reply = Some(self.command(command, &request).await?);
                }
                Some(Err(Stop::Limit(limit))) => {
                    return Ok(Err(ScriptError::Overran(Overrun::Fixed(limit))));
                }
                Some(Err(stop)) => reply = Some(stop.into()),
                None => self.pause().await?,
            }
            if self.keyspace.bytes().1 > max_changed {
                return Ok(Err(ScriptError::Overran(Overrun::Memory)));
            }
        }
    }
}
