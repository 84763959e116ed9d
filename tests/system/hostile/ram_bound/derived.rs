//! Servers without any setting of size stay within their cgroups.
//!
//! `RAM_BOUND_MIB=5120` gives each server a cgroup of that size, and uses the optimised binary.

use ramkeep_wire::ram::usable_memory;
use rustix::process::Signal;

use super::*;
use crate::harness::send;
use crate::support::exit_status;

const VALUE_BYTES: u64 = 8_000;

impl LimitedCluster {
    fn start_without_size(&self, number: usize, cgroup: &Cgroup) -> Apart {
        let line = format!("server --coordinators {}", self.coordinator.member.address);
        let directory = self.data.path().join(number.to_string());
        start_member(&mut cgroup.run(&member_command(&self.binary, &line, &directory)))
    }

    /// Starts three servers at once, in the first cgroup.
    fn start_together(&mut self) {
        self.servers = thread::scope(|scope| {
            let cluster = &*self;
            let start = |number| {
                scope.spawn(move || cluster.start_without_size(number, &cluster.cgroups[0]))
            };
            [0, 1, 2].map(start).map(|started| started.join().unwrap()).into()
        });
    }

    /// The `--memory` of each server, once the cluster is whole.
    fn memories(&self) -> Vec<u64> {
        let status = self.json("status --wait-whole --servers 3");
        let servers = status["servers"].as_array().unwrap().iter();
        servers.filter_map(|server| server["memory"]["limit"].as_u64()).collect()
    }

    fn table(&self) -> BlockingTable {
        let client = BlockingClient::connect([&self.coordinator.member.address]).unwrap();
        client.with_deadline(Duration::from_secs(60)).create_spread_table("kept").unwrap()
    }

    fn assert_unharmed(&self, keys: u64) {
        let mut found = 0;
        for entry in self.table().scan() {
            let (key, object) = entry.unwrap();
            assert!(object.value == value_of(str::from_utf8(&key).unwrap().parse().unwrap()));
            found += 1;
        }
        assert_eq!(found, keys);
        assert_eq!(self.cgroups.iter().map(Cgroup::kills).sum::<u64>(), 0);
    }
}

#[test]
#[ignore = "needs root, for cgroups that limit memory"]
fn servers_fill_their_cgroups_as_advised_and_a_standby_takes_over() {
    let limit = chosen_memory().unwrap_or(0).max(1_024 * MIB);
    let mut cluster = LimitedCluster::start(&[]);
    for number in 0..3 {
        cluster.cgroups.push(Cgroup::new(limit));
        cluster.servers.push(cluster.start_without_size(number, &cluster.cgroups[number]));
    }
    let memory = cluster.memories()[0];
    assert!((limit / 6..limit / 3).contains(&memory), "{memory}");

    // The two that remain are 80 % full.
    let keys = 2 * usable_memory(memory, 2 * MIB) * 8 / 10 / (VALUE_BYTES + 50);
    let table = cluster.table();
    fill(&table, keys);
    fill(&table, keys / 2);
    let victim = &cluster.servers[0].member;
    await_that("its standby is ready", || {
        let status = cluster.json("status");
        let mut standbys = status["standbys"].as_array().unwrap().iter();
        standbys.any(|it| it["master"] == victim.id && it["state"] == "ready")
    });
    println!("{} MiB of data in masters of {} MiB", keys * VALUE_BYTES / MIB, memory / MIB);
    victim.kill();
    await_that("a standby has taken over", || {
        cluster.json("status")["adoptions"][0]["master"] == victim.id
    });
    fill(&table, keys / 10);
    cluster.assert_unharmed(keys);
}

#[test]
#[ignore = "needs root, for cgroups that limit memory"]
fn servers_share_one_cgroup_and_start_again_under_a_lower_limit() {
    const KEYS: u64 = 2_000;
    let mut cluster = LimitedCluster::start(&[]);
    cluster.cgroups.push(Cgroup::new(3_072 * MIB));
    cluster.start_together();
    let before = cluster.memories();
    assert!(before.iter().all(|memory| *memory == before[0]), "{before:?}");
    fill(&cluster.table(), KEYS);

    for (limit, is_lower) in [(1_600 * MIB, true), (3_072 * MIB, false)] {
        cluster.servers.iter().for_each(|server| send(server.member.pid, Signal::POWER));
        for mut server in cluster.servers.drain(..) {
            assert!(exit_status(&mut server.process).success());
        }
        cluster.cgroups = vec![Cgroup::new(limit)];
        cluster.start_together();
        let after = cluster.memories();
        assert!(after.iter().all(|memory| *memory == after[0]), "{after:?}");
        assert_eq!(after != before, is_lower, "{before:?} {after:?}");
        let doctor = CommandOutput(cluster.spawn("doctor").wait_with_output().unwrap());
        assert!(!doctor.stdout().contains("cgroup allows"), "{doctor:?}");
        cluster.assert_unharmed(KEYS);
    }
}
