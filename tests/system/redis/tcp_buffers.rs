//! The kernel's buffers of stalled connections stay within the bound that `docs/sizing.md` gives.

use std::fs;
use std::io::Write;

use super::support::{Connection, connect, encode, front, shared_cluster};
use crate::harness::await_that;

const CLIENTS: usize = 12;
/// What one buffer holds at most without the budget.
const EACH_BUFFER: usize = 192 << 10;
/// A quarter of the front's work memory.
const BUDGET: usize = 8 << 20;

/// The bytes in the front's socket for this client: those to send, and those received.
fn queued(client: &Connection) -> [usize; 2] {
    let stream = client.0.get_ref();
    let [ours, theirs] = [stream.local_addr(), stream.peer_addr()]
        .map(|address| format!("0100007F:{:04X}", address.unwrap().port()));
    let sockets = fs::read_to_string("/proc/net/tcp").unwrap();
    let Some((_, rest)) = sockets.split_once(&format!("{theirs} {ours} ")) else {
        return [0, 0];
    };
    let queues = rest.split(' ').nth(1).unwrap().split_once(':').unwrap();
    [queues.0, queues.1].map(|hex| usize::from_str_radix(hex, 16).unwrap())
}

#[test]
#[ignore = "long"]
fn stalled_connections_hold_little_of_the_kernels_memory() {
    let (cluster, _) = shared_cluster();
    let small = front(&cluster, &["--work-memory", "32MiB"]);
    let clients = || [(); CLIENTS].map(|()| connect(&small.member.address));
    let mut redis = connect(&small.member.address);
    let value = "v".repeat(1_000_000);

    let mut subscribers = clients();
    for subscriber in &mut subscribers {
        subscriber.ask("SUBSCRIBE stalled");
    }
    for _ in 0..3 {
        assert_eq!(redis.call(&["PUBLISH", "stalled", &value]).1, CLIENTS.to_string());
    }
    await_that("the messages wait", || subscribers.iter().all(|client| queued(client)[0] > 0));
    for subscriber in subscribers {
        assert!(queued(&subscriber)[0] <= EACH_BUFFER, "{:?}", queued(&subscriber));
    }

    // Large requests enlarge the buffers. The front reads no request while a `WAIT` runs.
    let mut senders = clients();
    let pings = encode(&["PING"]).repeat(10_000);
    for sender in &mut senders {
        for _ in 0..4 {
            assert_eq!(sender.call(&["EXISTS", &value]).0, '-');
        }
        sender.begin("WAIT 9 0");
        let stream = sender.0.get_mut();
        stream.set_nonblocking(true).unwrap();
        while stream.write_all(&pings).is_ok() {}
    }

    assert_eq!(redis.call(&["SET", "stalled", &value]).1, "OK");
    let mut readers = clients();
    for reader in &mut readers {
        reader.begin("GET stalled");
        await_that("the reply waits", || queued(reader)[0] > 0);
    }
    let held = Vec::from_iter(senders.iter().chain(&readers).flat_map(queued));
    let beyond: usize = held.iter().map(|bytes| bytes.saturating_sub(EACH_BUFFER)).sum();
    assert!(beyond <= BUDGET, "{held:?}");
    for mut reader in readers {
        assert!(reader.reply() == value);
    }
}
