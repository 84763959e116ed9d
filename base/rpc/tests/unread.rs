//! Replies that clients leave unread: which client is evicted for them, and which is not.
//!
//! The clients use Unix sockets. Over TCP, the kernel closes a connection that reads nothing for
//! three seconds, and these tests would pass without any eviction.

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Barrier};
use std::time::{Duration, Instant};

use ramkeep_rpc::{Batch, Peer, PollMode, Router, Session, Wake};
use ramkeep_wire::Micros;
use ramkeep_wire::envelope::{self, HEADER_LEN, Kind};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::ram::RamLimits;

use crate::common::{Raw, Server, TIMEOUT, enveloped};

const MIB: usize = 1 << 20;
/// MiB of replies that exceed two thirds of the listener's limit, whatever the sockets take.
const TOO_MANY: u8 = (RamLimits::LARGEST.replies / 3 * 2 / MIB + 32) as u8;
/// Longer than a client may read nothing at that point.
const STALL: Duration = Duration::from_millis(2_100);

/// Answers a request `[n]` with n MiB. The request `[0]` keeps the worker until the barrier is
/// passed twice.
struct BulkReplier(Arc<Barrier>);

impl Session for BulkReplier {
    fn handle_batch(
        &mut self,
        _now: Micros,
        batch: &mut Batch<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        for request in batch {
            let header = request.header.reply(Kind::StatusResponse);
            for _ in 0..request.payload[0] {
                envelope::append(out, header, &vec![0; MIB]);
            }
            if request.payload == [0] {
                self.0.wait();
                self.0.wait();
            }
        }
        Ok(())
    }
}

fn bulk_server(barrier: &Arc<Barrier>) -> Server {
    let shared = barrier.clone();
    let service = Arc::new(move |_: &Peer, _: Wake| -> Box<dyn Session> {
        Box::new(BulkReplier(shared.clone()))
    });
    let router = Router::new().route(&[Kind::StatusRequest], service);
    Server::routed(PollMode::Never, router)
}

fn connect(server: &Server) -> Raw<UnixStream> {
    let stream = UnixStream::connect_addr(&server.local_name("unix")).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    Raw(stream).greet()
}

fn ask(client: &mut Raw<UnixStream>, mebibytes: u8) {
    let request = enveloped(Kind::StatusRequest, &[mebibytes]);
    client.0.write_all(&request).unwrap();
}

/// Reads up to `max_bytes` bytes, until the connection ends or is silent for `silence`.
fn read(client: &mut Raw<UnixStream>, max_bytes: u64, silence: Duration) -> u64 {
    client.0.set_read_timeout(Some(silence)).unwrap();
    let mut rest = (&client.0).take(max_bytes);
    drop(io::copy(&mut rest, &mut io::sink()));
    max_bytes - rest.limit()
}

/// A client asks for too much. Then the worker is busy for long, and another client asks for more.
/// Returns whether the first client gets all its replies.
fn gets_all_after_a_long_round(reads_meanwhile: bool) -> bool {
    let barrier = Arc::new(Barrier::new(2));
    let server = bulk_server(&barrier);
    let [mut first, mut slow, mut second] = [(); 3].map(|()| {
        let mut client = connect(&server);
        ask(&mut client, 1);
        client.receive().unwrap();
        client
    });
    // Each session holds the barrier until its connection closes.
    let holders = Arc::strong_count(&barrier);
    let mut left = u64::from(TOO_MANY) * (HEADER_LEN + MIB) as u64;
    ask(&mut first, TOO_MANY);
    left -= read(&mut first, 1, TIMEOUT);
    ask(&mut slow, 0);
    barrier.wait();
    ask(&mut second, 16);
    // The round lasts until the first client has read nothing for a whole stall.
    match reads_meanwhile {
        true => left -= read(&mut first, left, STALL),
        false => std::thread::sleep(STALL),
    }
    barrier.wait();
    // The turn that sends this answer is the one that evicts.
    second.receive().unwrap();
    // The last flush of an evicted connection would go on for as long as a fast reader keeps up.
    let began = Instant::now();
    while !reads_meanwhile && Arc::strong_count(&barrier) == holders {
        assert!(began.elapsed() < TIMEOUT, "no client is evicted");
        std::thread::sleep(Duration::from_millis(1));
    }
    read(&mut first, left, TIMEOUT) == left
}

#[test]
#[ignore = "long"]
fn a_client_that_reads_is_not_evicted_while_it_waits_for_its_turn() {
    assert!(gets_all_after_a_long_round(true));
}

#[test]
#[ignore = "long"]
fn a_client_that_reads_nothing_is_evicted_when_another_needs_the_memory() {
    assert!(!gets_all_after_a_long_round(false));
}

#[test]
fn requests_that_wait_for_memory_are_answered_when_a_deaf_client_is_evicted() {
    let server = bulk_server(&Arc::new(Barrier::new(2)));
    let mut deaf = connect(&server);
    let mut others = [(); 8].map(|()| connect(&server));
    let asked = RamLimits::LARGEST.replies + 32 * MIB;
    ask(&mut deaf, (asked / MIB) as u8);
    assert_eq!(read(&mut deaf, 1, TIMEOUT), 1);
    // The second round shows that their sockets are read again after the wait.
    for _ in 0..2 {
        others.iter_mut().for_each(|client| ask(client, 1));
        for client in &mut others {
            client.receive().unwrap();
        }
    }
    assert!(read(&mut deaf, asked as u64, TIMEOUT) < asked as u64);
}
