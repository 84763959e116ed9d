//! Servers without any setting of size follow the limits of their cgroups.

use rustix::process::Signal;

use super::*;
use crate::harness::send;
use crate::support::exit_status;

impl LimitedCluster {
    /// Stops the servers, and starts three in cgroups with this limit. Returns their `--memory`.
    fn start_under(&mut self, limit: u64) -> u64 {
        self.servers.iter().for_each(|server| send(server.member.pid, Signal::POWER));
        for mut server in self.servers.drain(..) {
            assert!(exit_status(&mut server.process).success());
        }
        self.cgroups = Vec::from_iter((0..3).map(|_| Cgroup::new(limit).unwrap()));
        self.servers = thread::scope(|scope| {
            let cluster = &*self;
            let start = |number| scope.spawn(move || cluster.start_without_size(number));
            [0, 1, 2].map(start).map(|started| started.join().unwrap()).into()
        });
        let memories = self.memories();
        assert_eq!(memories, [memories[0]; 3]);
        let doctor = CommandOutput(self.spawn("doctor").wait_with_output().unwrap());
        assert!(!doctor.stdout().contains("cgroup allows"), "{doctor:?}");
        memories[0]
    }
}

#[test]
#[ignore = "needs root, for cgroups that limit memory"]
fn a_server_has_its_cgroup_alone_and_shrinks_only_while_its_bound_does_not_fit() {
    const KEYS: u64 = 2_000;
    let mut cluster = LimitedCluster::start(&[]);
    let first = cluster.start_under(1_024 * MIB);
    fill(&cluster.client().create_spread_table("kept").unwrap(), KEYS);
    for flags in [&[][..], &["--ram=auto"]] {
        let second = CommandOutput(cluster.without_size(0, "second").args(flags).output().unwrap());
        assert!(second.stderr().contains("give each server its --ram SIZE"), "{second:?}");
    }
    assert!(!cluster.data.path().join("second").exists());

    assert_eq!(cluster.start_under(994 * MIB), first);
    assert!(cluster.start_under(640 * MIB) < first);
    assert_eq!(cluster.start_under(2_048 * MIB), first);
    let kept = cluster.client().open_table("kept").unwrap();
    for key in 0..KEYS {
        assert!(kept.read(key.to_string()).unwrap().unwrap().value[..] == value_of(key));
    }
    assert_eq!(cluster.kills(), 0);
}

#[test]
#[ignore = "needs root, for cgroups that limit memory"]
fn a_directory_that_grows_within_its_recorded_ram_gets_a_new_record() {
    let mut cluster = LimitedCluster::start(&[]);
    cluster.cgroups.push(Cgroup::new(1_024 * MIB).unwrap());
    let record = cluster.data.path().join("0/size");
    drop(start_member(cluster.without_size(0, "0").arg("--memory=212MiB")));
    std::fs::write(&record, r#"{"ram":1073741824,"share_of":1073741824,"replicas":2}"#).unwrap();
    let _grown = start_member(cluster.without_size(0, "0").arg("--ram=auto"));
    // Release 0.1.7 would derive 212MiB from the old record again.
    assert!(std::fs::read_to_string(&record).unwrap().starts_with(r#"{"planned_ram":1073741824,"#));
}
