//! Commands run once while servers and fronts die.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;

use super::support::{cluster, connect, front};
use crate::harness::{Cluster, await_that};
use crate::support::StopOnDrop;

#[test]
fn a_killed_front_loses_nothing_that_it_has_acknowledged() {
    let (cluster, address) = cluster();
    let other = front(&cluster, &[]);
    assert_eq!(connect(&address).ask("SET a 1; RPUSH jobs x y"), "+OK; :2");
    cluster.of_role("resp")[0].kill();
    assert_eq!(connect(&other.member.address).ask("INCR a; LLEN jobs"), ":2; :2");
}

#[test]
#[ignore = "long"]
fn increments_transfers_and_pops_run_once_through_two_fronts_while_servers_die() {
    let cluster = Cluster::start(&["--coordinators", "1", "--servers", "5", "--poll", "never"]);
    let fronts = [(); 2].map(|()| front(&cluster, &["--deadline", "25s"]));
    let addresses = fronts.each_ref().map(|front| &front.member.address);
    let rounds = AtomicU64::new(0);
    let is_over = AtomicBool::new(false);
    let work = |at: usize| {
        let mut redis = connect(addresses[at % 2]);
        let mut popped = Vec::new();
        while !is_over.load(Relaxed) {
            let round = rounds.fetch_add(1, Relaxed);
            let [counter, from, to] = [round, round * 3, round * 5 + 1].map(|number| number % 8);
            let replies = [
                redis.ask(&format!("INCR counter{counter}")),
                redis.ask(&format!("MULTI; DECR account{from}; INCR account{to}; EXEC")),
                redis.ask(&format!("RPUSH queue{counter} {round:0300}")),
            ];
            assert!(
                replies.iter().all(|reply| !reply.starts_with('-') && !reply.contains("; -")),
                "{replies:?}"
            );
            popped.extend(redis.ask(&format!("LPOP queue{}", round % 5)).parse::<u64>());
        }
        popped
    };
    let mut popped = thread::scope(|scope| {
        let workers = Vec::from_iter((0..6).map(|at| scope.spawn(move || work(at))));
        let stop = StopOnDrop(&is_over);
        for kills in [false, true, true] {
            if kills {
                cluster.owners_of("db0")[0].kill();
            }
            let goal = rounds.load(Relaxed) + 150;
            await_that("the clients go on", || rounds.load(Relaxed) > goal);
        }
        drop(stop);
        Vec::from_iter(workers.into_iter().flat_map(|worker| worker.join().unwrap()))
    });
    let mut redis = connect(&fronts[0].member.address);
    let mut sum = |name| {
        (0..8).map(|at| redis.ask(&format!("GET {name}{at}")).parse::<i64>().unwrap()).sum::<i64>()
    };
    assert_eq!([sum("counter"), sum("account")], [rounds.load(Relaxed) as i64, 0]);
    for at in 0..8 {
        let rest = redis.call(&["LRANGE", &format!("queue{at}"), "0", "-1"]).2;
        popped.extend(rest.iter().map(|item| item.1.parse::<u64>().unwrap()));
    }
    popped.sort_unstable();
    assert_eq!(popped, Vec::from_iter(0..rounds.load(Relaxed)));
}
