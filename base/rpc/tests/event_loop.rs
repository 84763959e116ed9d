//! A worker loses no event, whether it sleeps, polls or is busy.

// A test fails by panicking, in its helpers too.
#![allow(clippy::unwrap_used)]

mod common;

use std::io::Write;
use std::net::Shutdown;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use common::{Echo, Raw, Server, TIMEOUT, TRANSPORTS, Way, enveloped};
use ramkeep_rpc::outbound::{OutboundAction, OutboundEnd, OutboundId};
use ramkeep_rpc::{
    Batch, OutboundDriver, OutboundHandler, Peer, PollMode, Router, Session, Wake, WorkerPool,
    clock,
};
use ramkeep_wire::envelope::{Envelope, Kind};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::limits::MAX_UNSENT;
use ramkeep_wire::{ClusterId, Micros, Party};

const MODES: [PollMode; 3] = [PollMode::Never, PollMode::Adaptive, PollMode::Always];

/// Keeps the worker busy until the result is dropped, so that events pile up.
fn occupy(pool: &WorkerPool) -> Sender<()> {
    let (began, begun) = channel();
    let (release, released) = channel::<()>();
    pool.first_worker().repeat(Wake::new(), move || {
        began.send(()).unwrap();
        released.recv().unwrap_err();
        None
    });
    begun.recv_timeout(TIMEOUT).unwrap();
    release
}

fn ask(raw: &mut Raw, payload: &[u8]) {
    raw.0.write_all(&enveloped(Kind::StatusRequest, payload)).unwrap();
}

fn echo(raw: &mut Raw, times: u32) {
    for number in 0..times {
        ask(raw, &number.to_le_bytes());
        assert_eq!(raw.receive().unwrap().1, number.to_le_bytes());
    }
}

#[test]
fn many_peers_whose_request_and_end_are_one_event_each_get_their_own_answer_and_the_end() {
    let server = Server::start(PollMode::Never);
    // More than one check of epoll reports.
    let mut peers: Vec<_> = (0..300).map(|_| Raw::open(&server.address)).collect();
    peers.iter_mut().for_each(|raw| echo(raw, 1));
    let busy = occupy(&server.pool);
    for (number, raw) in peers.iter_mut().enumerate() {
        ask(raw, &number.to_le_bytes());
        raw.0.shutdown(Shutdown::Write).unwrap();
    }
    drop(busy);
    for (number, raw) in peers.iter_mut().enumerate() {
        assert_eq!(raw.receive().unwrap().1, number.to_le_bytes());
        assert!(raw.receive().is_none());
    }
}

#[test]
fn sockets_take_turns_at_being_alone_and_end_while_they_are() {
    for server in MODES.into_iter().map(Server::start) {
        let mut staying = Raw::open(&server.address);
        for _ in 0..5 {
            let mut leaving = Raw::open(&server.address);
            echo(&mut staying, 40);
            echo(&mut leaving, 40);
            leaving.0.shutdown(Shutdown::Write).unwrap();
            assert!(leaving.receive().is_none());
        }
    }
}

#[test]
fn a_call_that_is_always_due_starves_neither_connections_nor_timers() {
    for is_busy in [false, true] {
        let server = Server::start(PollMode::Never);
        let worker = server.pool.first_worker();
        worker.repeat(Wake::new(), move || is_busy.then_some(Micros(0)));
        let (tell, called) = channel();
        for gap in [7, 3].map(Duration::from_millis) {
            let tell = tell.clone();
            let mut due = Micros(0);
            let mut left = 4;
            worker.repeat(Wake::new(), move || {
                tell.send(clock::now() >= due).unwrap();
                due = clock::now() + gap;
                left -= 1;
                (left > 0).then_some(due)
            });
        }
        (0..8).for_each(|_| assert_eq!(called.recv_timeout(TIMEOUT), Ok(true)));
        echo(&mut Raw::open(&server.address), 40);
    }
}

#[test]
fn each_wake_of_another_thread_gives_a_turn() {
    let pool = WorkerPool::start(1, PollMode::Never).unwrap();
    let wake = Wake::new();
    let (tell, called) = channel();
    let call = move || tell.send(()).ok().map(|()| Micros(u64::MAX));
    pool.first_worker().repeat(wake.clone(), call);
    for _ in 0..5_000 {
        called.recv_timeout(TIMEOUT).unwrap();
        wake.wake();
    }
}

/// An empty payload when a connection is up, then the payloads, then `None`.
type ReceivedEvent = Option<Vec<u8>>;

struct Payloads(Sender<ReceivedEvent>);

impl OutboundHandler for Payloads {
    fn up(&self, _: OutboundId, _: Party, _: Party, _: ClusterId) {
        self.0.send(Some(Vec::new())).unwrap();
    }

    fn received(&self, _: OutboundId, envelope: &Envelope<'_>) {
        drop(self.0.send(Some(envelope.payload.to_vec())));
    }

    fn down(&self, _: OutboundId, _: OutboundEnd) {
        drop(self.0.send(None));
    }
}

/// A connection on a worker of `pool`: a function that sends a request, and what its handler hears.
fn connection_to(
    server: &Server,
    pool: &WorkerPool,
    way: Way,
) -> (impl Fn(&[u8]) + use<>, Receiver<ReceivedEvent>) {
    let driver = OutboundDriver::on_worker(server.peer_identity(way), &pool.first_worker());
    let (tell, heard) = channel();
    let handler = Arc::new(Payloads(tell));
    let connection = OutboundId { space: 1, number: 1 };
    let addresses = vec![server.address.to_string()];
    let to = Party::NONE;
    driver.perform(OutboundAction::Connect { connection, addresses, to }, &handler);
    assert_eq!(heard.recv_timeout(TIMEOUT), Ok(Some(Vec::new())));
    let send = move |payload: &[u8]| {
        let bytes = enveloped(Kind::StatusRequest, payload);
        driver.perform(OutboundAction::Send { connection, bytes }, &handler);
    };
    (send, heard)
}

#[test]
fn a_connection_on_a_worker_outlasts_many_sleeps_and_full_streams_and_ends_with_its_peer() {
    for (transport, encrypted) in TRANSPORTS.into_iter().flat_map(|by| [(by, false), (by, true)]) {
        let way = Way { mode: PollMode::Never, encrypted, transport };
        let server = Server::start(way);
        let pool = WorkerPool::start(1, way.mode).unwrap();
        let (send, heard) = connection_to(&server, &pool, way);
        let next = || heard.recv_timeout(TIMEOUT).unwrap();
        // More doorbells than a socket holds.
        for number in 0..1_000_u32 {
            send(&number.to_le_bytes());
            assert_eq!(next().unwrap(), number.to_le_bytes(), "{way:?}");
        }
        let busy = occupy(&server.pool);
        (0..4).for_each(|byte| send(&vec![byte; 1_000_000]));
        drop(busy);
        (0..4).for_each(|byte| assert!(next() == Some(vec![byte; 1_000_000]), "{way:?}"));
        drop(server);
        assert_eq!(next(), None, "{way:?}");
    }
}

#[tokio::test]
async fn a_peer_that_dies_while_its_replies_wait_for_room_leaves_no_session() {
    for transport in TRANSPORTS {
        let way = Way { transport, ..PollMode::Never.into() };
        let largest = Arc::new(AtomicUsize::new(0));
        let weak = Arc::downgrade(&largest);
        let open = move |_: &Peer, _: Wake| -> Box<dyn Session> {
            Box::new(Echo { largest_out: weak.upgrade().unwrap() })
        };
        let server =
            Server::routed(way, Router::new().route(&[Kind::StatusRequest], Arc::new(open)));
        let link = server.link(way).await;
        let request = enveloped(Kind::StatusRequest, &vec![0; 1 << 20]);
        let poll_delay = || tokio::time::sleep(Duration::from_millis(1));
        let story = async {
            while largest.load(Ordering::Relaxed) <= MAX_UNSENT {
                let _full = link.send(|out| out.extend_from_slice(&request));
                poll_delay().await;
            }
            drop(link);
            while Arc::strong_count(&largest) > 1 {
                poll_delay().await;
            }
        };
        tokio::time::timeout(TIMEOUT, story).await.unwrap();
    }
}

/// Answers each request at a deadline, and never wakes its connection.
#[derive(Default)]
struct LateEcho {
    held: Vec<u8>,
    until: Option<Micros>,
}

impl Session for LateEcho {
    fn handle_batch(
        &mut self,
        now: Micros,
        batch: &mut Batch<'_>,
        _: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        self.until = Some(now + Duration::from_micros(300));
        Echo { largest_out: Arc::default() }.handle_batch(now, batch, &mut self.held)
    }

    fn poll(&mut self, now: Micros, out: &mut Vec<u8>) -> bool {
        self.until.take_if(|until| *until <= now).map(|_| out.append(&mut self.held)).is_some()
    }

    fn holds(&self) -> bool {
        self.until.is_some()
    }

    fn deadline(&self) -> Option<Micros> {
        self.until
    }
}

#[test]
fn each_session_is_polled_at_its_deadline() {
    for mode in MODES {
        let open = |_: &Peer, _: Wake| -> Box<dyn Session> { Box::<LateEcho>::default() };
        let server =
            Server::routed(mode, Router::new().route(&[Kind::StatusRequest], Arc::new(open)));
        let mut peers: Vec<_> = (0..30).map(|_| Raw::open(&server.address)).collect();
        echo(&mut peers[0], 40);
        peers.iter_mut().for_each(|raw| ask(raw, b"all at once"));
        peers.iter_mut().for_each(|raw| assert_eq!(raw.receive().unwrap().1, b"all at once"));
    }
}
