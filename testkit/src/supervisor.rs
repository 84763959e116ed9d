//! The thread that owns a cluster: it starts the members, carries out requests, and stops them.
//!
//! # Invariants
//! 1. Dropping a [`Supervisor`] returns when all members have ended, also during their start.
//! 2. Nothing here depends on the caller's runtime.

use std::thread::{self, JoinHandle};
use std::time::Duration;

use ramkeep_client::{Client, Error};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, oneshot};

use crate::faults::Faults;
use crate::members::{Members, failed};

/// The sender for the result of a request.
type Replier<T> = oneshot::Sender<Result<T, Error>>;

/// The result of a request, once the thread has it.
pub(crate) struct Reply<T>(oneshot::Receiver<Result<T, Error>>);

impl<T: Send> Reply<T> {
    pub(crate) async fn get(self) -> Result<T, Error> {
        self.0.await.unwrap_or_else(|_| Err(panicked()))
    }

    pub(crate) fn get_blocking(self) -> Result<T, Error> {
        // tokio refuses to block a thread of a runtime, and a blocking fixture may run on one.
        let waited = thread::scope(|scope| scope.spawn(|| self.0.blocking_recv().ok()).join());
        waited.ok().flatten().unwrap_or_else(|| Err(panicked()))
    }
}

fn panicked() -> Error {
    failed("its thread")("it panicked")
}

/// What a test asks of the cluster.
pub(crate) enum ClusterRequest {
    CrashServer,
    AdvanceClock(Duration),
}

/// The handle of the thread.
pub(crate) struct Supervisor {
    /// The thread ends when this is dropped.
    requests: Option<mpsc::UnboundedSender<(ClusterRequest, Replier<()>)>>,
    thread: Option<JoinHandle<()>>,
}

impl Supervisor {
    /// Begins to start a cluster. The reply has its client, and the coordinator's address.
    pub(crate) fn start(
        memory: u64,
        faults: Faults,
    ) -> Result<(Self, Reply<(Client, String)>), Error> {
        let (started, reply) = oneshot::channel();
        let (requests, received) = mpsc::unbounded_channel();
        let work = move || match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => supervise(&runtime, memory, faults, started, received),
            Err(error) => drop(started.send(Err(failed("its runtime")(error)))),
        };
        let thread = thread::Builder::new().name("ramkeep-testkit".to_owned());
        let supervisor = Self {
            requests: Some(requests),
            thread: Some(thread.spawn(work).map_err(failed("its thread"))?),
        };
        Ok((supervisor, Reply(reply)))
    }

    pub(crate) fn request(&self, request: ClusterRequest) -> Reply<()> {
        let (done, reply) = oneshot::channel();
        if let Some(requests) = &self.requests {
            // If the thread is gone, the reply says so.
            let _ = requests.send((request, done));
        }
        Reply(reply)
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        // The channel must close first, or the join would wait for ever.
        self.requests = None;
        // A panic of the thread is already printed.
        drop(self.thread.take().map(JoinHandle::join));
    }
}

fn supervise(
    runtime: &Runtime,
    memory: u64,
    faults: Faults,
    started: Replier<(Client, String)>,
    mut requests: mpsc::UnboundedReceiver<(ClusterRequest, Replier<()>)>,
) {
    let mut members = match Members::begin(memory, faults) {
        Ok(members) => members,
        Err(error) => return drop(started.send(Err(error))),
    };
    runtime.block_on(async {
        // A caller may have stopped waiting for any reply.
        match members.start_servers().await {
            Ok(client) => {
                drop(started.send(Ok((client.clone(), members.coordinator()))));
                while let Some((request, done)) = requests.recv().await {
                    let result = match request {
                        ClusterRequest::CrashServer => members.crash_server(&client).await,
                        ClusterRequest::AdvanceClock(time) => {
                            members.advance_clock(time);
                            Ok(())
                        }
                    };
                    drop(done.send(result));
                }
            }
            Err(error) => drop(started.send(Err(error))),
        }
        members.stop().await;
    });
}
