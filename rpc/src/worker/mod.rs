//! Worker threads. Each runs one event loop for its connections, connections and timers
//! (`docs/design/017-event-loop.md`).

mod alarm;
mod event_loop;
mod inbox;
mod pool;
mod source;

pub use pool::{WorkerHandle, WorkerPool};
pub(crate) use source::{EventSource, NextTurn};
