//! Clients and libraries of other languages run unchanged. Their programs are in `applications/`.

use std::process::Command;

use ramkeep_cluster::blocking::is_gone;

use super::support::{cluster, front};
use crate::harness::Cluster;
use crate::manual::page;

/// Runs a program against a new front. It gets the port as its last argument, and `REDIS_URL`.
fn passes(program: &str, arguments: &[&str]) -> String {
    let (cluster, _) = cluster();
    let lenient_front = front(&cluster, &["--deadline", "60s"]);
    let address = &lenient_front.member.address;
    let port = address.split_once(':').unwrap().1;
    printed(Command::new(program).args(arguments).arg(port), address)
}

/// Runs a program that also uses a second front at `OTHER_URL`, and kills the server `VICTIM`.
fn survives(program: &str, arguments: &[&str]) {
    let cluster = Cluster::start(&["--coordinators", "1", "--poll", "never"]);
    let [near, far] = [(); 2].map(|()| front(&cluster, &["--deadline", "60s"]));
    let victim = cluster.of_role("server")[0].pid;
    let mut command = Command::new(program);
    command.args(arguments).env("VICTIM", victim.to_string()).env("PYTHONDONTWRITEBYTECODE", "1");
    command.env("OTHER_URL", format!("redis://{}", far.member.address));
    assert_eq!(printed(&mut command, &near.member.address), "passed\n");
    assert!(is_gone(victim));
}

fn printed(command: &mut Command, address: &str) -> String {
    command.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/redis/applications"));
    let done = command.env("REDIS_URL", format!("redis://{address}")).output().unwrap();
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    String::from_utf8(done.stdout).unwrap()
}

#[test]
#[ignore = "needs Python with the packages of applications/requirements.txt"]
fn celery_runs_each_job_once_through_two_fronts_and_a_kill() {
    survives("python3", &["queues.py", "celery"]);
}

#[test]
#[ignore = "needs Python with the packages of applications/requirements.txt"]
fn rq_runs_each_job_once_through_two_fronts_and_a_kill() {
    survives("python3", &["queues.py", "rq"]);
}

#[test]
#[ignore = "needs Ruby with sidekiq"]
fn sidekiq_runs_each_job_once_through_two_fronts_and_a_kill() {
    survives("ruby", &["jobs.rb"]);
}

#[test]
#[ignore = "needs Node.js, and `npm ci` in applications/"]
fn bullmq_runs_each_job_once_through_two_fronts_and_a_kill() {
    survives("node", &["bull.js"]);
}

#[test]
#[ignore = "needs Node.js, and `npm ci` in applications/"]
fn socket_io_misses_no_message_through_two_fronts_and_a_kill() {
    survives("node", &["sockets.js"]);
}

#[test]
#[ignore = "needs Python with the packages of applications/requirements.txt"]
fn redis_py_with_its_lock_and_the_cache_of_django_run() {
    assert_eq!(passes("python3", &["python.py"]), "passed\n");
}

#[test]
#[ignore = "needs Node.js, and `npm ci` in applications/"]
fn ioredis_and_node_redis_run() {
    assert_eq!(passes("node", &["node.js"]), "passed\n");
}

#[test]
#[ignore = "needs Node.js, and `npm ci` in applications/"]
fn keyv_and_connect_redis_run() {
    assert_eq!(passes("node", &["stores.js"]), "passed\n");
}

#[test]
#[ignore = "needs Ruby with activesupport and redis"]
fn the_cache_of_rails_runs() {
    assert_eq!(passes("ruby", &["rails.rb"]), "passed\n");
}

#[test]
#[ignore = "needs Python and Node.js, with the packages of applications/"]
fn the_examples_of_the_manual_run() {
    let manual = page::read("redis");
    let example = |language| page::blocks(&manual, language).next().unwrap();
    assert_eq!(passes("python3", &["-c", example("python")]), "on time\n");
    assert_eq!(passes("node", &["--input-type=module", "--eval", example("js")]), "A26\n");
}

#[test]
#[ignore = "needs redis-cli"]
fn redis_cli_runs() {
    let script = "redis-cli -p $0 rpush list a b && printf 'SET a 1\\r\\n' | redis-cli -p $0 --pipe && redis-cli -3 -p $0 --bigkeys && redis-cli -p $0 --memkeys";
    let printed = passes("sh", &["-c", script]);
    assert!(
        printed.contains("errors: 0, replies: 1") && printed.contains("has 2 items"),
        "{printed}"
    );
}
