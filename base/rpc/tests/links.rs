//! Many tasks on one link, and many links on one worker.

use std::sync::Arc;
use std::time::Duration;

use ramkeep_rpc::{
    Batch, CallError, Caller, Link, Peer, PollMode, Router, SendError, Session, Wake,
};
use ramkeep_wire::Micros;
use ramkeep_wire::envelope::{self, Kind};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::limits::MAX_UNSENT;

use crate::common::{Server, TIMEOUT, TRANSPORTS, Way};

/// In plain and encrypted, over each transport.
fn ways() -> impl Iterator<Item = Way> {
    let modes = [PollMode::Adaptive, PollMode::Always, PollMode::Never];
    let encrypted = |mode| [false, true].map(|encrypted| (mode, encrypted));
    let carried =
        |(mode, encrypted)| TRANSPORTS.map(|transport| Way { mode, encrypted, transport });
    modes.into_iter().flat_map(encrypted).flat_map(carried)
}

async fn calls(caller: Caller, task: u32, calls: u32) {
    for number in 0..calls {
        let payload = [task.to_le_bytes(), number.to_le_bytes()].concat();
        let answer = caller.call(Kind::StatusRequest, &payload, TIMEOUT).await;
        assert_eq!(answer, Ok(payload));
    }
}

async fn many_tasks_share_a_link(way: Way) {
    let server = Server::start(way);
    let caller = Caller::new(server.link(way).await);
    let tasks: Vec<_> =
        (0..64).map(|task| tokio::spawn(calls(caller.clone(), task, 100))).collect();
    for task in tasks {
        task.await.unwrap();
    }
    assert_eq!(caller.unmatched(), 0);
}

#[tokio::test]
#[ignore = "long"]
async fn tasks_of_one_thread_share_a_link() {
    for way in ways() {
        many_tasks_share_a_link(way).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
#[ignore = "long"]
async fn tasks_of_several_threads_share_a_link() {
    for way in ways() {
        many_tasks_share_a_link(way).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn many_links_of_one_worker_are_all_served() {
    for way in ways() {
        let server = Server::start(way);
        let mut tasks = Vec::new();
        for task in 0..24 {
            let caller = Caller::new(server.link(way).await);
            tasks.push(tokio::spawn(calls(caller, task, 50)));
        }
        for task in tasks {
            task.await.unwrap();
        }
    }
}

/// Never answers what begins with a zero; answers all else with what it was asked.
struct SelectiveEcho;

impl Session for SelectiveEcho {
    fn handle_batch(
        &mut self,
        _now: Micros,
        batch: &mut Batch<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        for request in batch.filter(|request| request.payload.first() != Some(&0)) {
            let header = request.header.reply(Kind::StatusResponse);
            envelope::append(out, header, request.payload);
        }
        Ok(())
    }
}

fn selective_echo(way: Way) -> Server {
    let open = |_: &Peer, _: Wake| -> Box<dyn Session> { Box::new(SelectiveEcho) };
    Server::routed(way, Router::new().route(&[Kind::StatusRequest], Arc::new(open)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn waits_given_up_leave_the_others_waiting_well() {
    for way in ways() {
        let server = selective_echo(way);
        let caller = Caller::new(server.link(way).await);
        let mut hopeless = Vec::new();
        for _ in 0..8 {
            let caller = caller.clone();
            hopeless.push(tokio::spawn(async move {
                caller.call(Kind::StatusRequest, &[0], TIMEOUT).await
            }));
        }
        let mut served = Vec::new();
        for task in 1..9_u8 {
            let caller = caller.clone();
            served.push(tokio::spawn(async move {
                for number in 0..70_u8 {
                    // Some waits are given up before they could end, polling or not.
                    let short = Duration::from_micros(u64::from(number % 7) * 20);
                    let given_up = caller.call(Kind::StatusRequest, &[0, task], short).await;
                    assert_eq!(given_up, Err(CallError::Deadline));
                    let answer = caller.call(Kind::StatusRequest, &[task, number], TIMEOUT).await;
                    assert_eq!(answer, Ok(vec![task, number]));
                }
            }));
        }
        for (index, task) in served.into_iter().enumerate() {
            // Tasks that poll are cut off as well.
            hopeless[index].abort();
            task.await.unwrap();
        }
    }
}

#[tokio::test]
async fn an_answer_after_the_deadline_is_dropped_and_counted() {
    let server = Server::start(PollMode::Adaptive);
    let caller = Caller::new(server.link(PollMode::Adaptive).await);
    let late = caller.call(Kind::StatusRequest, b"late", Duration::ZERO).await;
    let answer = caller.call(Kind::StatusRequest, b"in time", TIMEOUT).await;
    assert_eq!(answer.as_deref(), Ok(b"in time".as_slice()));
    let lost = u64::from(late == Err(CallError::Deadline));
    assert_eq!(caller.unmatched(), lost);
}

#[tokio::test]
async fn a_closed_link_tells_all_who_wait() {
    for way in ways() {
        let server = selective_echo(way);
        let caller = Caller::new(server.link(way).await);
        let waiting: Vec<_> = (0..8)
            .map(|_| {
                let caller = caller.clone();
                tokio::spawn(async move { caller.call(Kind::StatusRequest, &[0], TIMEOUT).await })
            })
            .collect();
        // One that is answered comes after those that wait.
        caller.call(Kind::StatusRequest, &[1], TIMEOUT).await.unwrap();
        server.pool.shutdown();
        for task in waiting {
            assert!(matches!(task.await.unwrap(), Err(CallError::Closed(_))));
        }
        assert!(caller.link().is_closed());
        let refused = caller.call(Kind::StatusRequest, &[1], TIMEOUT).await;
        assert!(matches!(refused, Err(CallError::Closed(_))));
    }
}

#[tokio::test]
async fn a_link_outgrown_by_its_sender_is_full_until_the_peer_reads() {
    for way in ways() {
        let server = Server::start(way);
        let link = server.link(way).await;
        let payload = vec![1; 1 << 20];
        let mut sent = 0;
        let refused = loop {
            let header = link.header(Kind::StatusRequest, sent);
            // Nobody receives the answers, so that at some point the server reads no more.
            let mut bytes = Vec::new();
            envelope::append(&mut bytes, header, &payload);
            let (front, back) = bytes.split_at(99);
            match link.send_parts(front, back) {
                Ok(()) => sent += 1,
                Err(error) => break error,
            }
            assert!(sent < 200, "the link takes requests without end");
        };
        assert_eq!(refused, SendError::Full);
        assert!(link.unsent() <= MAX_UNSENT + payload.len() + envelope::HEADER_LEN);

        let mut received = 0;
        while received < sent {
            link.ready().await;
            let mut in_order = |envelope: envelope::Envelope<'_>| {
                assert_eq!(envelope.header.correlation, received);
                received += 1;
            };
            link.try_receive(&mut in_order);
            assert_eq!(link.closed_reason(), None);
        }
        assert_eq!(link.unsent(), 0);
    }
}

/// Answers each request with [`reply_payload`], which bypasses the send queue if it may.
struct DirectReplier;

/// The lengths lie around those of a TLS record, and of the pieces that are encrypted at once.
fn reply_payload(correlation: u64) -> Vec<u8> {
    let lengths = [1, 16_384, 100_000, 131_072, 131_073, 700_000];
    vec![correlation as u8; lengths[correlation as usize % lengths.len()]]
}

impl Session for DirectReplier {
    fn handle_batch(
        &mut self,
        _now: Micros,
        batch: &mut Batch<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        let direct = batch.direct();
        for request in batch {
            let payload = reply_payload(request.header.correlation);
            envelope::append(out, request.header.reply(Kind::StatusResponse), &payload);
            if let Some(direct) = direct {
                out.truncate(out.len() - payload.len());
                direct.send(out, &payload);
            }
        }
        Ok(())
    }
}

#[tokio::test]
async fn replies_that_bypass_the_queue_arrive_whole_although_the_socket_fills() {
    const REPLIES: u64 = 48;
    for way in ways().filter(|way| way.mode == PollMode::Never) {
        let service = Arc::new(|_: &Peer, _: Wake| -> Box<dyn Session> { Box::new(DirectReplier) });
        let server = Server::routed(way, Router::new().route(&[Kind::StatusRequest], service));
        let link = server.link(way).await;
        let ask = |out: &mut Vec<u8>| {
            for correlation in 0..REPLIES {
                envelope::append(out, link.header(Kind::StatusRequest, correlation), &[]);
            }
        };
        link.send(ask).unwrap();
        // The socket fills meanwhile, in the middle of a reply.
        tokio::time::sleep(Duration::from_millis(50)).await;
        let mut received = 0;
        while received < REPLIES {
            tokio::time::timeout(TIMEOUT, link.ready()).await.unwrap();
            link.try_receive(&mut |reply| {
                assert!(reply.payload == reply_payload(received), "reply {received}, {way:?}");
                received += 1;
            });
            assert_eq!(link.closed_reason(), None);
        }
    }
}

#[test]
fn a_link_is_used_from_another_runtime_than_its_own() {
    let server = Server::start(PollMode::Never);
    let home =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let link: Link = home.block_on(server.link(PollMode::Never));
    let away = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    away.block_on(calls(Caller::new(link), 1, 100));
}
