//! Worker threads. Each runs one event loop for its accepted connections, outbound connections and
//! timers (`docs/design/network.md`).

mod alarm;
mod event_loop;
mod inbox;
mod pool;

use ramkeep_wire::Micros;

use crate::net::transport::socket::Socket;
use crate::protocol::service::PrefetchStep;

pub use pool::{WorkerHandle, WorkerPool};

/// An accepted or outbound connection, or a timer. Its turn has these steps, none of which may
/// block. The loop takes each step for a group of sources before it begins the next.
pub(crate) trait EventSource: Send {
    /// The socket that the loop watches; always the same.
    fn socket(&self) -> Option<&Socket> {
        None
    }

    /// Whether this is a client's connection. Other sources go first under overload.
    fn is_client(&self) -> bool {
        false
    }

    /// Called when the socket has become writable. The turn may come much later.
    fn handle_writable(&mut self) {}

    /// Called when the socket has failed, so that nothing more can be delivered.
    fn handle_socket_error(&mut self) {}

    /// Reads ahead of [`Self::handle`]. Returns the number of bytes, or 0 at the end of the stream.
    fn receive(&mut self) -> Option<usize> {
        None
    }

    /// Prefetches the memory that the next turn needs ([`crate::Session::prefetch`]).
    fn prefetch(&mut self, _step: PrefetchStep) {}

    /// Does the work. `now` was read after [`Self::receive`].
    fn handle(&mut self, now: Micros, is_woken: bool);

    /// The work of a client's turn: see [`crate::Session::take_work`].
    fn take_work(&mut self) -> u64 {
        0
    }

    /// Sends, and returns when the next turn is due. A wake always gives a turn.
    fn finish(&mut self, now: Micros) -> NextTurn;

    /// The time of a further turn, in addition to those that [`Self::finish`] has asked for. Unlike
    /// [`NextTurn::At`], it is not rounded up.
    fn deadline(&self) -> Option<Micros> {
        None
    }

    /// Called after [`NextTurn::Never`], when the loop no longer watches the socket.
    fn leave(self: Box<Self>) {}
}

/// When a source wants its next turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextTurn {
    /// After the other sources that are ready.
    Soon,
    /// When the socket is readable (if `bytes`) or writable (if `writable`).
    When { bytes: bool, writable: bool },
    /// At this time, or within the millisecond after it.
    At(Micros),
    /// The source has ended.
    Never,
}

/// A function that returns when to call it again.
struct RepeatedCall<F> {
    call: F,
    due: Option<Micros>,
}

impl<F: FnMut() -> Option<Micros> + Send> EventSource for RepeatedCall<F> {
    fn handle(&mut self, _: Micros, _: bool) {
        self.due = (self.call)();
    }

    fn finish(&mut self, _: Micros) -> NextTurn {
        self.due.map_or(NextTurn::Never, NextTurn::At)
    }
}
