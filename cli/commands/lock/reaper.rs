//! The *reaper*: a child of `ramkeep lock` that runs the command, and kills it when `lock` has died.
//!
//! ```text
//!   lock ──socket── reaper ── command ── its children
//! ```
//!
//! A process that gets SIGKILL cannot clean up. The kernel can kill its children then, but not theirs, so
//! the programs of a shell script would run on. The reaper adopts all orphans of the command, and notices the death of `lock` when its socket closes.
//!
//! The socket is the reaper's standard input. It carries the command's standard input, a line with a
//! [`Launch`], and then one byte for each signal to relay.
//!
//! # Invariants
//! 1. When the socket ends, the reaper kills the command and all its descendants.
//! 2. The reaper exits with the command's code. After a signal, it first waits for all descendants.

use std::ffi::OsString;
use std::io::{self, IoSlice, IoSliceMut, Write};
use std::mem::MaybeUninit;
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitCode};

use ramkeep_command_runtime::runtime::block_on;
use ramkeep_command_runtime::{Failure, GroupSignals, Printer};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};

use super::TOKEN_VARIABLE;
use super::process_tree::{ProcessTree, shell_code};

/// The name under which this program is a reaper. `pkill ramkeep` must not match it, or that signal would
/// seem to be the group's. Operators know it from `ps`, so it must not change.
const NAME: &str = "signal-witness";

/// What the reaper runs. As its arguments, these words would make `pkill -f COMMAND` hit the reaper too.
#[derive(Serialize, Deserialize)]
struct Launch {
    program: OsString,
    arguments: Vec<OsString>,
    is_json: bool,
}

/// The end of a reaper that `lock` holds. Dropping it kills the command.
pub(crate) struct Reaper {
    process: tokio::process::Child,
    socket: UnixStream,
}

impl Reaper {
    /// Starts a reaper, which runs `command` with the fencing `token`.
    pub(super) fn start(command: &[OsString], token: &str, output: Printer) -> io::Result<Self> {
        let (mut socket, other_end) = UnixStream::pair()?;
        let process = tokio::process::Command::new("/proc/self/exe")
            .arg0(NAME)
            .env(TOKEN_VARIABLE, token)
            .stdin(OwnedFd::from(other_end))
            .spawn()?;
        let launch = Launch {
            program: command[0].clone(),
            arguments: command[1..].to_vec(),
            is_json: output.is_json(),
        };
        send_file(&socket, io::stdin().as_fd())?;
        writeln!(socket, "{}", serde_json::to_string(&launch)?)?;
        Ok(Self { process, socket })
    }

    /// Passes a signal on to those of the command and its descendants that have not received it too.
    pub(super) fn relay(&mut self, signal: Signal) {
        // This fails only if the reaper has ended, which `wait` reports.
        let _ = self.socket.write_all(&[signal.as_raw() as u8]);
    }

    /// Kills the command and all its descendants.
    pub(super) fn kill(&mut self) {
        let _ = self.socket.shutdown(Shutdown::Write);
    }

    /// Waits for the command's exit code, as a shell gives it. Cancel safe.
    pub(super) async fn wait(&mut self) -> io::Result<u8> {
        let status = self.process.wait().await?;
        Ok(shell_code(status.code(), status.signal()))
    }

    /// Whether this process was started as a reaper.
    pub(crate) fn is_this_process() -> bool {
        std::env::args_os().eq([NAME])
    }

    /// The main function of a reaper.
    pub(crate) fn serve() -> ExitCode {
        let mut output = Printer::new(false);
        let ended = block_on(async {
            let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
            let input = receive_file(&socket)?;
            socket.set_nonblocking(true)?;
            let mut socket = BufReader::new(tokio::net::UnixStream::from_std(socket)?);
            let mut line = String::new();
            socket.read_line(&mut line).await?;
            let launch: Launch = serde_json::from_str(&line).map_err(io::Error::from)?;
            output = Printer::new(launch.is_json);
            let mut command = Command::new(launch.program);
            command.args(launch.arguments).stdin(input);
            reap(command, socket, output).await
        });
        ended.map_or_else(|failure| failure.report(output), ExitCode::from)
    }
}

/// Runs the command to its end, and returns its exit code.
async fn reap(
    command: Command,
    mut socket: impl AsyncRead + Unpin,
    output: Printer,
) -> Result<u8, Failure> {
    let group = GroupSignals::listen()?;
    let mut tree = ProcessTree::start(command, output)?;
    let mut is_signalled = false;
    loop {
        tokio::select! {
            biased;
            byte = socket.read_u8() => {
                match byte.ok().and_then(|byte| Signal::from_named_raw(byte.into())) {
                    Some(signal) => tree.relay(signal, group.take(signal)),
                    None => return Ok(tree.kill().await),
                }
            }
            code = tree.wait(is_signalled) => {
                // A signal to the group can end the command before `lock` has relayed it.
                if is_signalled || group.is_empty() {
                    return Ok(code);
                }
            }
        }
        is_signalled = true;
    }
}

fn send_file(socket: &UnixStream, file: BorrowedFd<'_>) -> io::Result<()> {
    let files = [file];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&files));
    sendmsg(socket, &[IoSlice::new(&[0])], &mut control, SendFlags::empty())?;
    Ok(())
}

fn receive_file(socket: &UnixStream) -> io::Result<OwnedFd> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(socket, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let file = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut files) => files.next(),
        _ => None,
    });
    file.ok_or_else(|| io::Error::other("`ramkeep lock` has ended before its command began"))
}
