//! Servers without any setting of size hold as much as `docs/sizing.md` says, in cgroups with slow disk reads.
//!
//! `.ci/run` has the smallest case. `.ci/soak full` runs all, with the optimised binary and with `RAM_BOUND_MIB` as the
//! size of each cgroup.

use std::time::Instant;

use ramkeep_cluster::blocking::eventually_within;

use super::*;

/// The reads of a cloud's cheap disk, in bytes and in requests a second.
const READ_BYTES: u64 = 125_000_000;
const READ_REQUESTS: u64 = 3_000;
/// What an object takes beside its value: its key of 20 bytes, and the 40 bytes of the manual.
const BESIDE_VALUE: u64 = 60;
/// The bytes that one call writes.
const CALL_BYTES: u64 = 256 << 10;
const WRITERS: u64 = 4;
/// For each generation of the values, the distance between keys that are written one after the other. The later ones
/// are primes above the number of keys, so each key is written once, in an order that scatters the dead entries.
const STRIDES: [u64; 3] = [1, 2_654_435_761, 1_000_000_007];
const REPAIR_TIMEOUT: Duration = Duration::from_mins(10);

/// A cluster whose servers would be 80 % full after the loss of one.
struct FullCluster {
    table: BlockingTable,
    cluster: LimitedCluster,
    keys: u64,
    value_bytes: u64,
    generation: usize,
}

fn key_of(number: u64) -> String {
    format!("user{number:016}")
}

impl FullCluster {
    fn start(servers: usize, value_bytes: u64, has_tls: bool) -> Self {
        let limit = chosen_memory().unwrap_or(1_024 * MIB);
        let mut cluster = LimitedCluster::start_with(&[], has_tls);
        for number in 0..servers {
            let cgroup = cluster.cgroups.push_mut(Cgroup::new(limit).unwrap());
            cgroup.slow_reads(cluster.data.path(), READ_BYTES, READ_REQUESTS).unwrap();
            cluster.servers.push(cluster.start_without_size(number));
        }
        let memory = cluster.memories()[0];
        let shape = ServerShape { has_tls, ..ServerShape::usual(2 * MIB) };
        assert_eq!(memory, shape.within(limit).memory);
        let data = shape.data_that_survives(limit, servers as u64);
        let keys = data / (BESIDE_VALUE + value_bytes);
        println!(
            "{servers} masters of {} MiB hold {} MiB in {keys} objects",
            memory / MIB,
            data / MIB
        );
        let table = cluster.client().create_spread_table("kept").unwrap();
        let full = Self { table, cluster, keys, value_bytes, generation: 0 };
        full.write_all();
        full
    }

    fn value_of(&self, number: u64) -> Vec<u8> {
        let pattern = (number * STRIDES.len() as u64 + self.generation as u64) as u32;
        pattern.to_le_bytes().repeat(self.value_bytes as usize / size_of::<u32>())
    }

    fn write_all(&self) {
        let began = Instant::now();
        let per_call = CALL_BYTES / (BESIDE_VALUE + self.value_bytes);
        let write = |first: u64| {
            let places = first..self.keys.min(first + per_call);
            let numbers = places.map(|place| place * STRIDES[self.generation] % self.keys);
            let items =
                Vec::from_iter(numbers.map(|number| (key_of(number), self.value_of(number))));
            assert_eq!(self.table.multi_write(&items).into_iter().find_map(Result::err), None);
        };
        thread::scope(|scope| {
            for writer in 0..WRITERS {
                let firsts = (writer * per_call..self.keys).step_by((WRITERS * per_call) as usize);
                scope.spawn(move || firsts.for_each(write));
            }
        });
        println!("generation {} took {:.1?}", self.generation, began.elapsed());
    }

    fn overwrite_twice(&mut self) {
        for generation in [1, 2] {
            self.generation = generation;
            self.write_all();
        }
    }

    /// Kills the first server, and returns how long keys of all masters took to be read.
    fn fail_over(&self) -> Duration {
        let victim = &self.cluster.servers[0].member;
        self.cluster.await_standby(victim);
        let keys = Vec::from_iter((0..BATCH).map(key_of));
        let began = Instant::now();
        victim.kill();
        // Until the signal has reached its threads, the victim still answers.
        thread::sleep(Duration::from_millis(50));
        assert!(self.table.multi_read(&keys).unwrap().iter().all(Option::is_some));
        let outage = began.elapsed();
        assert_eq!(self.cluster.json("status")["adoptions"][0]["master"], victim.id);
        outage
    }

    fn assert_unharmed(&self) {
        let began = Instant::now();
        eventually_within(REPAIR_TIMEOUT, "all is recovered", || {
            thread::sleep(Duration::from_millis(500));
            let status = self.cluster.json("status");
            let is_served =
                status["tablets"].as_array().unwrap().iter().all(|it| it["state"] == "normal");
            (is_served && status["adoptions"].as_array().unwrap().is_empty()).then_some(())
        })
        .unwrap();
        println!("the repair took {:.1?}", began.elapsed());
        let mut is_found = vec![false; self.keys as usize];
        for entry in self.table.scan() {
            let (key, object) = entry.unwrap();
            let number: u64 = str::from_utf8(&key["user".len()..]).unwrap().parse().unwrap();
            assert!(object.value == self.value_of(number), "{number}");
            is_found[number as usize] = true;
        }
        assert_eq!(is_found.iter().position(|is_found| !is_found), None);
        assert_eq!(self.cluster.kills(), 0);
    }
}

fn go_through_overwrites_a_snapshot_and_a_kill(servers: usize, value_bytes: u64) {
    let mut full = FullCluster::start(servers, value_bytes, true);
    full.overwrite_twice();
    let snapshot = full.cluster.data.path().join("snapshot");
    full.cluster.json(&format!("snapshot create {}", snapshot.display()));
    println!("the standby served after {:.2?}", full.fail_over());
    full.assert_unharmed();
    let status = full.cluster.json("status");
    let up = status["servers"].as_array().unwrap().iter().filter(|it| it["state"] == "up");
    assert!(up.map(|it| it["id"].as_u64().unwrap()).eq(2..=servers as u64), "{status}");
}

#[test]
#[ignore = "needs root, for cgroups that limit memory"]
fn smallest_three_servers_with_large_values() {
    go_through_overwrites_a_snapshot_and_a_kill(3, 8_000);
}

#[test]
#[ignore = "needs root, for cgroups that limit memory"]
fn larger_three_servers_with_small_values() {
    go_through_overwrites_a_snapshot_and_a_kill(3, 100);
}

#[test]
#[ignore = "needs root, for cgroups that limit memory"]
fn larger_four_servers_with_large_values() {
    go_through_overwrites_a_snapshot_and_a_kill(4, 8_000);
}

#[test]
#[ignore = "needs root, for cgroups that limit memory"]
fn larger_four_servers_with_small_values() {
    go_through_overwrites_a_snapshot_and_a_kill(4, 100);
}

/// The crowd's connections cannot speak TLS. Without it, the servers take the RAM of its buffers for data.
#[test]
#[ignore = "needs root, for cgroups that limit memory"]
fn larger_crowds_and_the_loss_of_a_master_with_its_standby() {
    ramkeep_command_runtime::machine::raise_file_limit().unwrap();
    let mut full = FullCluster::start(4, 8_000, false);
    full.overwrite_twice();
    let cluster = &mut full.cluster;
    let large = cluster.client().create_table("large").unwrap();
    cluster.json("balance off");
    cluster.bench("--table large --keys 8 --value-size 500000 --seconds 1");
    large.write("big", vec![7; MAX_VALUE]).unwrap();
    cluster.bench(&format!("{} {LARGE_READS} --transport tcp", cluster.burst()));
    cluster.bench(&format!("{} {LARGE_WRITES} --transport shm", cluster.burst()));
    cluster.burst_beside_a_crowd(large.id());
    cluster.json("balance on");

    let standby = cluster.await_standby(&cluster.servers[0].member);
    let standby = cluster.servers.iter().position(|server| server.member.id == standby).unwrap();
    for victim in [0, standby] {
        cluster.servers[victim].member.kill();
    }
    // Two servers have no room for the data of four.
    for victim in [0, standby] {
        cluster.servers[victim] = cluster.start_without_size(victim);
    }
    full.assert_unharmed();
}
