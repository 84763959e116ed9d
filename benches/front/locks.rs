//! Processes contend for one lock, and write to a journal that they share. Servers and holders are killed, and
//! holders are paused until their lock is another's.
//!
//! The journal takes every write, and a fence is applied when it is read. So a write that the fence refuses
//! shows two holders at once, and only a pause may explain it.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::Duration;

use ramkeep_benches::{BenchResult, print_head};
use ramkeep_client::{Client, Table};
use ramkeep_cluster::blocking::Supervised;
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::sleep;

use crate::ramkeep::FrontedCluster;
use crate::store::KilledStore;

const CONTENDERS: usize = 50;
/// Each kills a server, pauses a holder and kills a holder.
const ROUNDS: usize = 10;
const TTL: Duration = Duration::from_secs(2);
/// The writes of one tenure, and the time between them.
const WRITES: usize = 3;
const WORK: Duration = Duration::from_millis(2);

async fn open(coordinators: &[String]) -> BenchResult<Table> {
    Ok(Client::connect(coordinators.to_vec()).await?.create_table("locks").await?)
}

/// Takes the lock again and again. It never looks whether it still has it.
pub(crate) async fn contend(coordinators: &[String]) -> BenchResult<()> {
    let table = open(coordinators).await?;
    let pid = std::process::id();
    loop {
        let guard = table.campaign("lock", pid.to_string(), TTL).await?;
        for _ in 0..WRITES {
            let place = table.increment("writes", 1).await?;
            table.write(place.to_string(), format!("{} {pid}", guard.token())).await?;
            sleep(WORK).await;
        }
        guard.release().await?;
    }
}

/// Stops the process that holds the lock. Returns its pid, and its token.
async fn stop_holder(table: &Table) -> BenchResult<(Pid, u64)> {
    loop {
        let Some(held) = table.read("lock").await? else { continue };
        let pid = held.counter().and_then(|pid| Pid::from_raw(pid as i32)).ok_or("no pid")?;
        kill_process(pid, Signal::STOP)?;
        sleep(10 * WORK).await;
        if table.read("lock").await?.is_some_and(|still| still.version == held.version) {
            return Ok((pid, held.version.0));
        }
        kill_process(pid, Signal::CONT)?;
    }
}

pub(crate) async fn run() -> BenchResult<()> {
    let store = FrontedCluster::start()?;
    let coordinators = &store.cluster.up.coordinators;
    let table = open(coordinators).await?;
    let start = || {
        Supervised::start(
            Command::new(std::env::current_exe()?).arg("contender").args(coordinators),
        )
    };
    let mut contenders = (0..CONTENDERS).map(|_| start()).collect::<Result<Vec<_>, _>>()?;
    let mut paused = BTreeSet::new();
    for _ in 0..ROUNDS {
        store.kill().await?;
        for signal in [Signal::CONT, Signal::KILL] {
            let (pid, token) = stop_holder(&table).await?;
            paused.insert(token);
            sleep(TTL * 3 / 2).await;
            kill_process(pid, signal)?;
        }
        contenders.push(start()?);
    }
    sleep(TTL).await;
    let writes = table.increment("writes", 0).await?;
    let processes = std::mem::take(&mut contenders).len();

    let mut holders = BTreeMap::new();
    let mut refused = 0;
    let mut unexplained = 0;
    for place in 1..=writes {
        let Some(write) = table.read(place.to_string()).await? else { continue };
        let (token, pid) = str::from_utf8(&write.value)?.split_once(' ').ok_or("a bad write")?;
        let token: u64 = token.parse()?;
        let is_late = holders.last_key_value().is_some_and(|(highest, _)| *highest > token);
        let is_shared = holders.insert(token, pid.to_owned()).is_some_and(|other| other != pid);
        refused += usize::from(is_late);
        unexplained += usize::from(is_shared || (is_late && !paused.contains(&token)));
    }
    let served = BTreeSet::from_iter(holders.values()).len();
    print_head(&[
        "tenures",
        "processes that got the lock",
        "writes",
        "refused by the fence",
        "of those, without a pause",
    ]);
    println!(
        "| {} | {served} of {processes} | {writes} | {refused} | {unexplained} |",
        holders.len()
    );
    Ok((unexplained == 0 && served == processes).then_some(()).ok_or("the lock has failed")?)
}
