//! Servers whose cgroups allow just their bound of RAM go through bursts, a takeover and a snapshot.
//!
//! `RAM_BOUND_MIB=2048` runs this with larger servers, and with the optimised binary.

mod derived;
mod front;
mod full;
mod indexes;

use std::io::Write;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use ramkeep_client::blocking::{BlockingClient, BlockingTable};
use ramkeep_client::{Client, Error};
use ramkeep_cluster::{Binary, Cgroup};
use ramkeep_command_runtime::sizing::{ServerShape, coordinator_bound};
use ramkeep_wire::envelope::Kind;
use ramkeep_wire::limits::{MAX_PAYLOAD, MAX_VALUE};
use ramkeep_wire::{ClientId, Party, TableId};
use serde_json::Value;
use tempfile::TempDir;

use super::{enveloped, greedy, greeted};
use crate::harness::{
    Apart, CommandOutput, Member, await_that, binary, is_gone, release_binary, spawn, suspend,
};
use crate::support::StopOnDrop;

const MIB: u64 = 1 << 20;
const SERVERS: usize = 4;
/// Keys that one call writes.
const BATCH: u64 = 64;
/// The flags of `ramkeep bench` for bursts of large values.
const LARGE: &str = "--table large --keys 8 --value-size 500000 --seconds 2";
/// The clients of a burst. An unoptimised server cannot answer more of them within their deadline.
const CLIENTS: u32 = 200;
const UNOPTIMISED_CLIENTS: u32 = 40;
const LARGE_READS: &str = "--no-fill --workload read --depth 16";
const LARGE_WRITES: &str = "--no-fill --workload write --depth 2";
/// The connections to one server that stay idle, that never finish a request, and that never read.
const IDLE: usize = 2_500;
const UNFINISHED: usize = 100;
const DEAF: usize = 400;

/// The fields are dropped in their order.
struct LimitedCluster {
    servers: Vec<Apart>,
    coordinator: Apart,
    cgroups: Vec<Cgroup>,
    data: TempDir,
    binary: Binary,
    clients: u32,
    has_tls: bool,
}

fn member_command(binary: &Binary, line: &str, directory: &Path) -> Command {
    let mut command = binary.command();
    command.args(line.split(' ')).args(["--json", "--listen=127.0.0.1:0", "--data"]).arg(directory);
    command
}

fn start_member(command: &mut Command) -> Apart {
    Apart::launch(command, Stdio::piped())
}

impl LimitedCluster {
    /// A cluster without servers, whose coordinator gets `flags`.
    fn start(flags: &[&str]) -> Self {
        Self::start_with(flags, false)
    }

    fn start_with(flags: &[&str], has_tls: bool) -> Self {
        let is_optimised = chosen_memory().is_some();
        let mut binary = if is_optimised { release_binary() } else { binary() };
        let clients = if is_optimised { CLIENTS } else { UNOPTIMISED_CLIENTS };
        let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let directory = data.path().join("coordinator");
        let mut command = member_command(&binary, "coordinator --new-cluster", &directory);
        if is_optimised {
            // The default, which the tests' binary overrides for slow machines.
            command.arg("--suspect-after=500ms");
        }
        if has_tls {
            let servers = (0..SERVERS).map(|number| format!("server s{number}"));
            for line in ["init", "coordinator c1", "operator olga"]
                .map(String::from)
                .into_iter()
                .chain(servers)
            {
                let mut cert = binary.command();
                cert.current_dir(&data).arg("cert").args(line.split(' '));
                assert!(cert.output().unwrap().status.success(), "{line}");
            }
            command.args(["--encrypt", "--certificate"]).arg(data.path().join("c1"));
            let operator = data.path().join("olga");
            binary = binary
                .with("RAMKEEP_ENCRYPT", "true")
                .with("RAMKEEP_CERTIFICATE", operator.to_str().unwrap());
        }
        let coordinator = start_member(command.args(flags));
        Self {
            servers: Vec::new(),
            coordinator,
            cgroups: Vec::new(),
            data,
            binary,
            clients,
            has_tls,
        }
    }

    /// The command of a server without any setting of size, in the cgroup with its number.
    fn without_size(&self, number: usize, directory: &str) -> Command {
        let address = &self.coordinator.member.address;
        let line = format!("server --coordinators {address} --domain m{number}");
        let mut command = member_command(&self.binary, &line, &self.data.path().join(directory));
        if self.has_tls {
            command.arg("--certificate").arg(self.data.path().join(format!("s{number}")));
        }
        self.cgroups[number].run(&command)
    }

    fn start_without_size(&self, number: usize) -> Apart {
        start_member(&mut self.without_size(number, &number.to_string()))
    }

    /// The `--memory` of each server, once the cluster is whole.
    fn memories(&self) -> Vec<u64> {
        let status = self.json(&format!("status --wait-whole --servers {}", self.servers.len()));
        let servers = status["servers"].as_array().unwrap().iter();
        servers.filter_map(|server| server["memory"]["limit"].as_u64()).collect()
    }

    fn client(&self) -> BlockingClient {
        let mut builder = Client::builder().coordinators([&self.coordinator.member.address]);
        if self.has_tls {
            builder = builder.certificate(self.data.path().join("olga")).encrypt_everywhere(true);
        }
        BlockingClient::connect_with(builder.deadline(Duration::from_secs(60))).unwrap()
    }

    /// The processes that the system has killed for lack of memory.
    fn kills(&self) -> u64 {
        self.cgroups.iter().map(|cgroup| cgroup.kills().unwrap()).sum()
    }

    /// The standby of a master, once it is ready.
    fn await_standby(&self, master: &Member) -> u64 {
        let mut standby = None;
        await_that("its standby is ready", || {
            let status = self.json("status");
            let mut standbys = status["standbys"].as_array().unwrap().iter();
            let ready = standbys.find(|it| it["master"] == master.id && it["state"] == "ready");
            standby = ready.and_then(|it| it["standby"].as_u64());
            standby.is_some()
        });
        standby.unwrap()
    }

    /// Starts a server in a cgroup that allows just its bound.
    fn add_server(&mut self) {
        let address = &self.coordinator.member.address;
        let line = format!("server --coordinators {address} --memory {}", memory());
        let directory = self.data.path().join(self.servers.len().to_string());
        let command = member_command(&self.binary, &line, &directory);
        let cgroup = self.cgroups.push_mut(Cgroup::new(server_bound()).unwrap());
        self.servers.push(start_member(&mut cgroup.run(&command)));
    }

    fn spawn(&self, line: &str) -> Child {
        let mut command = self.binary.command();
        command.args(line.split(' ')).args(["--json", "--deadline=60s", "--coordinators"]);
        spawn(
            command
                .arg(&self.coordinator.member.address)
                .stdout(Stdio::piped())
                .stderr(Stdio::piped()),
        )
    }

    fn json(&self, line: &str) -> Value {
        CommandOutput(self.spawn(line).wait_with_output().unwrap()).json()
    }

    /// Runs a load in which no operation may fail.
    fn bench(&self, flags: &str) {
        let report = self.json(&format!("bench {flags}"));
        println!("{flags}: {} op/s", report["throughput_per_s"]);
        assert_eq!(report["errors"], 0, "{flags}: {report}");
    }

    fn owner_of(&self, table: &str) -> &Member {
        let listed = self.json("table list");
        let listed = listed["tables"].as_array().unwrap().iter().find(|it| it["name"] == table);
        let mut servers = self.servers.iter().map(|server| &server.member);
        servers.find(|server| listed.unwrap()["servers"][0] == server.id).unwrap()
    }

    fn burst(&self) -> String {
        format!("{LARGE} --clients {}", self.clients)
    }

    /// Bursts of clients that work, beside thousands of connections that do not.
    fn burst_beside_a_crowd(&self, large: TableId) {
        let burst = self.burst();
        let server = self.owner_of("large");
        let from = Party::client(ClientId(900));
        let unfinished = enveloped(Kind::DataRequest, server.party(), from, &vec![0; MAX_PAYLOAD]);
        let requests = [
            (IDLE, Vec::new()),
            (UNFINISHED, unfinished[..20_000].to_vec()),
            (DEAF, greedy(server.party(), from, large, 1).repeat(16)),
        ];
        let mut crowd = Vec::new();
        for (count, request) in &requests {
            crowd.extend((0..*count).map(|_| greeted(server, from)));
            crowd.iter().rev().take(*count).for_each(|mut it| it.write_all(request).unwrap());
        }
        // This program stops reading from its rings.
        let mut deaf = self.spawn(&format!("bench {burst} {LARGE_READS} --warm-up 60s"));
        self.bench(&format!("{burst} {LARGE_READS} --transport unix"));
        suspend(deaf.id().cast_signed());
        self.bench(&format!("{burst} {LARGE_WRITES} --transport tcp"));
        deaf.kill().unwrap();
        deaf.wait().unwrap();
    }

    fn go_through_bursts(&self, overwrites: &str, large: TableId) {
        let burst = self.burst();
        self.bench(&format!("{burst} {LARGE_READS} --transport tcp"));
        self.bench(&format!("{burst} {LARGE_WRITES} --transport shm"));
        thread::scope(|scope| {
            scope.spawn(|| self.bench(&format!("{overwrites} --no-fill")));
            self.json(&format!("snapshot create {}", self.data.path().join("snapshot").display()));
        });
        let victim = self.owner_of("large");
        self.await_standby(victim);
        victim.kill();
        await_that("it has taken over", || self.owner_of("large").id != victim.id);
        self.burst_beside_a_crowd(large);
    }
}

/// The bound of a server with `--memory` alone.
fn bound_of(memory: u64, segment_size: u64, has_tls: bool) -> u64 {
    let shape = ServerShape { replicas: None, has_tls, ..ServerShape::usual(segment_size) };
    shape.bound(&shape.with_memory(memory))
}

/// The `--memory` that `RAM_BOUND_MIB` asks for.
fn chosen_memory() -> Option<u64> {
    std::env::var("RAM_BOUND_MIB").ok().map(|it| it.parse::<u64>().unwrap() * MIB)
}

/// The `--memory` of each server.
fn memory() -> u64 {
    chosen_memory().unwrap_or(128 * MIB)
}

/// The bound of a server of a [`LimitedCluster`].
fn server_bound() -> u64 {
    bound_of(memory(), 2 * MIB, false).next_multiple_of(MIB)
}

fn value_of(key: u64) -> Vec<u8> {
    key.to_le_bytes().repeat(1_000)
}

fn fill(table: &BlockingTable, keys: u64) {
    for batch in Vec::from_iter(0..keys).chunks(BATCH as usize) {
        let items = Vec::from_iter(batch.iter().map(|key| (key.to_string(), value_of(*key))));
        assert!(table.multi_write(&items).iter().all(Result::is_ok));
    }
}

/// Writes the keys from 0 on until the master is full. Returns how many keys were tried.
fn fill_up(table: &BlockingTable, value_of: impl Fn(u64) -> Vec<u8>) -> u64 {
    let mut keys = 0;
    loop {
        let items =
            Vec::from_iter((keys..keys + BATCH).map(|key| (key.to_string(), value_of(key))));
        keys += BATCH;
        if let Some(error) = table.multi_write(&items).into_iter().find_map(Result::err) {
            assert_eq!(error, Error::OutOfMemory);
            return keys;
        }
    }
}

#[test]
fn the_manual_and_the_manifests_have_the_bound() {
    let manual = include_str!("../../../docs/sizing.md").replace(',', "");
    for (memory, segment_size) in [(64, 2), (256, 2), (1_024, 2), (16_384, 8)] {
        let [plain, tls] =
            [false, true].map(|it| bound_of(memory * MIB, segment_size * MIB, it).div_ceil(MIB));
        assert!(
            manual.contains(&format!("iB | {segment_size}MiB | {plain} | {tls} |")),
            "{plain} {tls}"
        );
    }
    let [plain, tls] = [false, true].map(|has_tls| coordinator_bound(has_tls) / MIB);
    assert!(manual.contains(&format!("| {plain} MiB; {tls} MiB with TLS |")), "{plain} {tls}");
    let manifest = include_str!("../../../packaging/kubernetes/cluster.yaml");
    assert!(manifest.contains(&format!("memory: {}Mi", tls.next_multiple_of(64))));
}

#[test]
#[ignore = "needs root, for cgroups that limit memory"]
fn no_burst_takes_a_server_beyond_its_bound_of_ram() {
    let bound = server_bound();
    ramkeep_command_runtime::machine::raise_file_limit().unwrap();
    let mut cluster = LimitedCluster::start(&[]);
    (0..SERVERS).for_each(|_| cluster.add_server());
    cluster.json(&format!("status --wait-whole --servers {SERVERS}"));
    let doctor = cluster.spawn("doctor").wait_with_output().unwrap();
    assert!(!CommandOutput(doctor).stdout().contains("the cgroup allows"));

    // Two tables fill the masters to about half.
    let keys = (memory() - 16 * MIB) * 7 / 8 / 8_000;
    let client = cluster.client();
    let kept = client.create_spread_table("kept").unwrap();
    fill(&kept, keys);
    let overwrites =
        format!("--spread --keys {keys} --value-size 8000 --workload write --depth 32 --seconds 3");
    cluster.bench(&overwrites);
    let large = client.create_table("large").unwrap();
    // So all bursts hit one server.
    cluster.json("balance off");
    cluster.bench("--table large --keys 8 --value-size 500000 --seconds 1");
    large.write("big", vec![7; MAX_VALUE]).unwrap();

    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = StopOnDrop(&is_over);
        let cgroups = &cluster.cgroups;
        scope.spawn(|| {
            let mut peak = 0;
            while !is_over.load(Relaxed) {
                peak = cgroups.iter().map(|it| it.pinned().unwrap()).fold(peak, u64::max);
                thread::sleep(Duration::from_millis(10));
            }
            println!("a server pinned {} MiB, and its bound is {} MiB", peak / MIB, bound / MIB);
        });
        cluster.go_through_bursts(&overwrites, large.id());
    });

    assert_eq!(cluster.kills(), 0);
    let gone = cluster.servers.iter().filter(|server| is_gone(server.member.pid)).count();
    let status = cluster.json("status");
    let up = status["servers"].as_array().unwrap().iter().filter(|it| it["state"] == "up");
    let first_ids = up.filter(|it| it["id"].as_u64() <= Some(SERVERS as u64));
    assert_eq!((gone, first_ids.count()), (1, SERVERS - 1), "{status}");
    for key in 0..keys {
        assert!(kept.read(key.to_string()).unwrap().unwrap().value[..] == value_of(key));
    }
}

#[test]
#[ignore = "needs root, for cgroups that limit memory"]
fn no_overwrites_take_a_full_server_beyond_its_bound_of_ram() {
    let mut cluster = LimitedCluster::start(&[]);
    (0..SERVERS).for_each(|_| cluster.add_server());
    cluster.json(&format!("status --wait-whole --servers {SERVERS}"));
    cluster.json("balance off");
    cluster.bench("--table large --keys 8 --value-size 500000 --seconds 1 --spread");
    let keys = memory() * SERVERS as u64 / 2 / 8_000;
    let overwrites =
        format!("--spread --keys {keys} --value-size 8000 --workload write --depth 64");
    cluster.bench(&format!("{overwrites} --seconds 1"));
    let kept = cluster.client().create_spread_table("kept").unwrap();
    let kept_keys = fill_up(&kept, value_of) - BATCH;
    let status = cluster.json("status");
    let percent = |server: &Value| {
        let figure = |name: &str| server["memory"][name].as_u64().unwrap();
        (figure("live") + figure("index")) * 100 / figure("limit")
    };
    let full = Vec::from_iter(status["servers"].as_array().unwrap().iter().map(percent));
    println!("the masters are {full:?} % full");
    assert!(full.iter().all(|percent| *percent >= 70), "{full:?}");

    thread::scope(|scope| {
        scope.spawn(|| cluster.bench(&format!("{overwrites} --no-fill --seconds 5")));
        cluster
            .json(&format!("snapshot create {}", cluster.data.path().join("snapshot").display()));
    });
    cluster.bench(&format!("{} {LARGE_WRITES} --transport tcp", cluster.burst()));

    assert_eq!(cluster.kills(), 0);
    for key in 0..kept_keys {
        assert!(kept.read(key.to_string()).unwrap().unwrap().value[..] == value_of(key));
    }
}
