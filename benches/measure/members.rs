//! A group of 1,000 members with 50 watchers. Members die in a quiet cluster, during a move, and together with a
//! server. No living member may disappear, and each dead one must within its time to live and a second.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::{Duration, Instant};

use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::{BenchResult, print_head};
use ramkeep_client::{Client, Group};
use ramkeep_cluster::ProcessRole;
use ramkeep_cluster::blocking::Supervised;
use rustix::process::{Pid, Signal, kill_process};
use tokio::sync::watch;
use tokio::task::JoinSet;

const PROCESSES: u8 = 10;
const MEMBERS_EACH: usize = 100;
const WATCHERS: usize = 50;
const TTL: Duration = Duration::from_secs(5);
const TOLERANCE: Duration = Duration::from_secs(1);
const PATIENCE: Duration = Duration::from_mins(1);

/// What one watcher has seen.
#[derive(Clone, Debug, Default)]
struct GroupSighting {
    /// The members of each process in the last list, and when that came.
    counts: BTreeMap<u8, usize>,
    at: Option<Instant>,
    /// The processes that have ever lost a member.
    shrunk: BTreeSet<u8>,
}

#[tokio::main(worker_threads = 1)]
pub(crate) async fn run(process: Option<u8>) -> BenchResult<()> {
    match process {
        Some(number) => be_members(number).await,
        None => measure().await,
    }
}

async fn group_of(client: Client) -> BenchResult<Group> {
    Ok(client.create_table("services").await?.group("workers"))
}

async fn be_members(number: u8) -> BenchResult<()> {
    let group = group_of(Client::from_env().await?).await?;
    let mut members = JoinSet::new();
    for group in vec![group; MEMBERS_EACH] {
        members.spawn(async move {
            group.join([number], TTL).await?.lost().await;
            Err("a living member has lost its place".into())
        });
    }
    members.join_next().await.ok_or("no members")??
}

async fn follow(group: Group, seen: watch::Sender<GroupSighting>) {
    let mut lists = group.watch();
    while let Some(Ok(members)) = lists.next().await {
        let mut counts = BTreeMap::new();
        members.iter().for_each(|member| *counts.entry(member.value[0]).or_default() += 1);
        seen.send_modify(|seen| {
            for (process, before) in std::mem::replace(&mut seen.counts, counts) {
                if seen.counts.get(&process) < Some(&before) {
                    seen.shrunk.insert(process);
                }
            }
            seen.at = Some(Instant::now());
        });
    }
}

/// Waits until all watchers list exactly the members of the first `living` processes. Returns when the last did.
async fn await_lists(
    watchers: &mut [watch::Receiver<GroupSighting>],
    living: u8,
) -> BenchResult<Instant> {
    let expected = BTreeMap::from_iter((0..living).map(|process| (process, MEMBERS_EACH)));
    let mut last = None;
    for watcher in watchers {
        let has_lost = |seen: &GroupSighting| seen.shrunk.range(..living).next().is_some();
        let listed = watcher.wait_for(|seen| seen.counts == expected || has_lost(seen));
        let seen = tokio::time::timeout(PATIENCE, listed).await??;
        if has_lost(&seen) {
            return Err("a living member has disappeared".into());
        }
        last = last.max(seen.at);
    }
    Ok(last.ok_or("no watchers")?)
}

async fn measure() -> BenchResult<()> {
    let cluster = BenchCluster::start("--servers 3 --transport tcp")?;
    // On one master, the table would lie on server 1 already, and nothing would move there.
    Client::connect(&cluster.up.coordinators).await?.create_spread_table("services").await?;
    let mut watchers = Vec::new();
    for _ in 0..WATCHERS {
        let (seen, watcher) = watch::channel(GroupSighting::default());
        let client = Client::connect(&cluster.up.coordinators).await?;
        tokio::spawn(follow(group_of(client).await?, seen));
        watchers.push(watcher);
    }
    let mut processes = Vec::new();
    for number in 0..PROCESSES {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("members").env("RAMKEEP_COORDINATORS", cluster.up.coordinators.join(","));
        processes.push(Supervised::start(command.arg(number.to_string()))?);
    }
    await_lists(&mut watchers, PROCESSES).await?;
    let server = cluster.up.of_role(ProcessRole::Server).find(|server| server.id == 1);
    let server = server.and_then(|it| Pid::from_raw(it.pid as i32)).ok_or("no server 1")?;
    let faults: [(&str, &dyn Fn() -> BenchResult<()>); 3] = [
        ("in a quiet cluster", &|| Ok(())),
        ("and their table moves", &|| cluster.run("move services --range 0-f --to 1").map(drop)),
        ("and their server is killed", &|| Ok(kill_process(server, Signal::KILL)?)),
    ];
    let mut longest = Duration::ZERO;
    for (name, fault) in faults {
        let died = Instant::now();
        processes.pop().ok_or("no process is left")?.end(Signal::KILL)?;
        // The fault comes when the dead are about to expire.
        tokio::time::sleep(TTL * 4 / 5).await;
        fault()?;
        let time = await_lists(&mut watchers, processes.len() as u8).await? - died;
        longest = longest.max(time);
        if time > TTL + TOLERANCE {
            return Err(format!("members that die {name} are listed for {time:.1?}").into());
        }
        tokio::time::sleep(TTL).await;
        await_lists(&mut watchers, processes.len() as u8).await?;
    }
    print_head("time to live, s | until all watchers know, s");
    println!("| {} | {:.1} |", TTL.as_secs(), longest.as_secs_f64());
    Ok(())
}
