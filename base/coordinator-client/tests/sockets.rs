//! Calls to coordinators played by this process: redirects, and silence.
#![cfg(feature = "shell")]

use std::sync::Arc;
use std::time::Duration;

use ramkeep_coordinator_client::shell::{Coordinators, Direct};
use ramkeep_rpc::{Address, Identity, PollMode, Serving, WorkerPool};
use ramkeep_wire::coordinator::{Answer, Refused, Request};
use ramkeep_wire::{Ballot, ClusterId, ListVersion, Party, PeerId};

const REQUEST: Request = Request::Servers { known: ListVersion(0) };

/// How a coordinator behaves; every answer is under the ballot of this round.
#[derive(Clone)]
enum Behaviour {
    Leads(u64),
    Names(Option<String>),
    Silent,
}

/// A coordinator that plays this part on every connection.
fn play(pool: &WorkerPool, behaviour: Behaviour) -> (Serving, Address) {
    let (round, answer) = match behaviour {
        Behaviour::Silent => (0, None),
        Behaviour::Leads(round) => (round, Some(Answer::Servers(None))),
        Behaviour::Names(leader) => {
            let refused = Refused::NotLeader { leader, coordinators: Vec::new(), why: None };
            (0, Some(Answer::Refused(refused)))
        }
    };
    let router = crate::fake_leader::router(Ballot { round, peer: PeerId(1) }, move || {
        let answer = answer.clone();
        move |_| answer.clone()
    });
    let identity = Identity::new(None)
        .with_cluster(ClusterId([1; 16]))
        .with_party(Party::coordinator(PeerId(1)));
    let anywhere = "127.0.0.1:0".parse().unwrap();
    let serving = pool.serve(&anywhere, &identity, router).unwrap();
    let address = serving.address().to_string().parse().unwrap();
    (serving, address)
}

fn coordinators(known: &[Address]) -> Coordinators {
    Coordinators::new(known, Identity::new(None))
}

#[tokio::test]
async fn the_leader_that_a_follower_names_is_asked() {
    let pool = WorkerPool::start(1, PollMode::Never).unwrap();
    let (_first, leader) = play(&pool, Behaviour::Leads(1));
    let (_second, follower) = play(&pool, Behaviour::Names(Some(leader.to_string())));
    let response =
        coordinators(&[follower]).call_within(&REQUEST, Duration::from_secs(1)).await.unwrap();
    assert_eq!(response.answer, Answer::Servers(None));
}

#[tokio::test]
async fn a_silent_one_and_one_that_is_gone_are_left() {
    let pool = WorkerPool::start(1, PollMode::Never).unwrap();
    let (_first, leader) = play(&pool, Behaviour::Leads(1));
    let (_second, silent) = play(&pool, Behaviour::Silent);
    let gone = "127.0.0.1:1".parse().unwrap();
    let long = Duration::from_secs(60);
    let all = coordinators(&[gone, silent, leader]);
    assert!(all.call_within(&REQUEST, long).await.is_ok());
}

#[tokio::test]
async fn an_election_is_waited_for_and_then_each_one_is_named() {
    let pool = WorkerPool::start(1, PollMode::Never).unwrap();
    let (_first, follower) = play(&pool, Behaviour::Names(None));
    let gone: Address = "127.0.0.1:1".parse().unwrap();
    let all = coordinators(&[follower.clone(), gone.clone()]);
    let timeout = Duration::from_millis(50);
    let error = all.call_within(&REQUEST, timeout).await.unwrap_err();
    let error = error.why();
    assert!(error.contains(&format!("{follower}: it does not lead")), "{error}");
    assert!(error.contains(&gone.to_string()), "{error}");
}

#[tokio::test]
async fn an_answer_under_an_older_ballot_is_not_taken() {
    let pool = WorkerPool::start(1, PollMode::Never).unwrap();
    let (new, leader) = play(&pool, Behaviour::Leads(2));
    let (_second, old) = play(&pool, Behaviour::Leads(1));
    let all = coordinators(&[leader, old]);
    assert!(all.call_within(&REQUEST, Duration::from_secs(1)).await.is_ok());
    new.stop(Duration::ZERO).await;
    let timeout = Duration::from_millis(50);
    let error = all.call_within(&REQUEST, timeout).await.unwrap_err();
    assert!(error.why().contains("a leader that was replaced"), "{error}");
}

#[tokio::test]
async fn many_ask_at_a_time_and_some_give_up() {
    let pool = WorkerPool::start(1, PollMode::Never).unwrap();
    let (_first, silent) = play(&pool, Behaviour::Silent);
    let (_second, leader) = play(&pool, Behaviour::Leads(1));
    let all = Arc::new(coordinators(&[silent, leader]));
    let mut asked = tokio::task::JoinSet::new();
    for number in 0..40 {
        let all = all.clone();
        asked.spawn(async move {
            let timeout = Duration::from_millis(if number % 2 == 0 { 20 } else { 60_000 });
            let call = all.call_within(&REQUEST, Duration::from_secs(60));
            tokio::time::timeout(timeout, call).await
        });
    }
    let ended = asked.join_all().await;
    let answered = ended.iter().filter(|call| matches!(call, Ok(Ok(_))));
    assert_eq!(answered.count(), 20);
}

#[tokio::test]
async fn one_coordinator_is_asked_whether_or_not_it_leads() {
    let pool = WorkerPool::start(1, PollMode::Never).unwrap();
    let (serving, follower) = play(&pool, Behaviour::Names(None));
    let mut direct = Direct::new(follower, Identity::new(None));
    let response = direct.ask(&REQUEST).await.unwrap();
    assert!(matches!(response.answer, Answer::Refused(Refused::NotLeader { .. })));
    serving.stop(Duration::ZERO).await;
    assert!(direct.ask(&REQUEST).await.is_err());
}
