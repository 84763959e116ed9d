//! The signals that a command passes on to a program that it runs.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use rustix::process::{Signal, getpid};
use tokio::signal::unix::{self, SignalKind};

use crate::signals::{SIGNAL_POLL_TIMEOUT, is_ignored};

/// The standard signals that would end this process, and that no fault of its own causes.
const RELAYED: [Signal; 11] = [
    Signal::HUP,
    Signal::INT,
    Signal::QUIT,
    Signal::TERM,
    Signal::USR1,
    Signal::USR2,
    Signal::ALARM,
    Signal::VTALARM,
    Signal::PROF,
    Signal::IO,
    Signal::POWER,
];

/// Receives the relayed signals. A signal that the parent ignores stays ignored, also in the child.
pub struct RelayedSignals(Vec<(Signal, unix::Signal)>);

impl RelayedSignals {
    /// Installs handlers, so that the signals no longer end the process.
    pub fn listen() -> io::Result<Self> {
        let listen =
            |signal: Signal| Ok((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?));
        // The handler stays, so a warning beyond `ulimit -f` does not end the process.
        drop(listen(Signal::XFSZ)?);
        let wanted = RELAYED.into_iter().filter(|signal| !is_ignored(*signal));
        wanted.map(listen).collect::<io::Result<_>>().map(Self)
    }

    /// Waits for one of the signals.
    pub async fn next(&mut self) -> Signal {
        poll_fn(|cx| {
            let mut streams = self.0.iter_mut();
            let received = streams
                .find_map(|(signal, stream)| stream.poll_recv(cx).is_ready().then_some(*signal));
            received.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// A signal that has arrived already.
    pub async fn pending(&mut self) -> Option<Signal> {
        tokio::time::timeout(SIGNAL_POLL_TIMEOUT, self.next()).await.ok()
    }
}

/// Detects whether a signal was sent to the parent of this process alone, or to their whole process group.
///
/// The kernel does not report this, so a child with one thread stays in the group and records its signals.
/// Linux signals the newest member of a group first, so the child has a signal before its parent can ask.
pub struct GroupSignals(BTreeMap<i32, Arc<AtomicBool>>);

impl GroupSignals {
    /// Installs handlers for the same signals as [`RelayedSignals::listen`].
    pub fn listen() -> io::Result<Self> {
        signal_hook::flag::register(Signal::XFSZ.as_raw(), Arc::default())?;
        let mut received = BTreeMap::<i32, Arc<AtomicBool>>::new();
        for signal in RELAYED.into_iter().filter(|signal| !is_ignored(*signal)).map(Signal::as_raw)
        {
            signal_hook::flag::register(signal, received.entry(signal).or_default().clone())?;
        }
        Ok(Self(received))
    }

    /// Whether the group has received this signal since the last call for it.
    pub fn take(&self, signal: Signal) -> bool {
        self.0.get(&signal.as_raw()).is_some_and(|flag| flag.swap(false, Ordering::SeqCst))
    }

    /// Whether no signal is left to take.
    pub fn is_empty(&self) -> bool {
        !self.0.values().any(|flag| flag.load(Ordering::SeqCst))
    }
}

/// Terminates this process with SIGINT, because exit code 130 would not break a shell loop. Returns
/// if this is a container's init process, which the signal cannot kill.
pub fn exit_by_sigint() {
    if !getpid().is_init() {
        let _ = signal_hook::low_level::emulate_default_handler(Signal::INT.as_raw());
    }
}
