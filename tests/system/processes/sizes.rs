//! A server derives its settings from `--ram`, its directory and its cluster.

use std::path::Path;

use ramkeep_backup::shell::geometry;
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{Apart, CommandOutput, await_that, run, send};
use crate::support::exit_status;

const MIB: u64 = 1 << 20;

/// A coordinator, and the directory of its one server.
struct Site {
    coordinator: Apart,
    folder: TempDir,
}

impl Site {
    fn start(flags: &str) -> Self {
        let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let journal = folder.path().join("journal");
        let line = format!(
            "coordinator --new-cluster --listen=127.0.0.1:0 --data={} {flags}",
            journal.display()
        );
        Self { coordinator: Apart::start(&Vec::from_iter(line.split_whitespace())), folder }
    }

    fn server_line(&self, flags: &str) -> String {
        let address = &self.coordinator.member.address;
        let data = self.folder.path().join("frames");
        format!(
            "server --listen=127.0.0.1:0 --coordinators={address} --data={} {flags}",
            data.display()
        )
    }

    fn refusal(&self, flags: &str) -> CommandOutput {
        run(&Vec::from_iter(self.server_line(flags).split_whitespace()))
    }

    fn status(&self) -> Value {
        run(&["status", "--json", "--coordinators", &self.coordinator.member.address]).json()
    }

    /// Starts and stops the server. Returns its `--memory`, or that of one instance.
    fn memory_with(&self, flags: &str) -> u64 {
        let mut server = Apart::start(&Vec::from_iter(self.server_line(flags).split_whitespace()));
        let mut memory = None;
        await_that("the server has reported its memory", || {
            let status = self.status();
            let mut servers = status["servers"].as_array().unwrap().iter();
            let own = servers.find(|it| it["id"] == server.member.id);
            memory = own.and_then(|own| own["memory"]["limit"].as_u64());
            memory.is_some()
        });
        send(server.process.pid().cast_signed(), Signal::TERM);
        exit_status(&mut server.process);
        memory.unwrap()
    }

    fn frames(&self, below: &str) -> (u64, u64) {
        let found = geometry(&self.folder.path().join("frames").join(Path::new(below))).unwrap();
        (found.frames().into(), found.segment_size().into())
    }
}

#[test]
fn a_new_server_takes_the_settings_of_its_cluster_and_keeps_its_size() {
    let site = Site::start("--segment-size=4MiB --replicas=1");
    let memory = site.memory_with("--ram=2GiB");
    assert!((900 * MIB..1_000 * MIB).contains(&memory), "{memory}");
    assert_eq!(site.frames(""), (2 * memory / (4 * MIB), 4 * MIB));
    let ids = site.status()["servers"].as_array().unwrap().iter().map(|it| it["id"].as_u64()).max();
    assert!(ids <= Some(Some(1)), "only the start with the right sizes has enlisted");

    assert_eq!(site.memory_with(""), memory);
    assert_eq!(site.memory_with("--prefault"), memory);
    assert_eq!(site.memory_with("--ram=2GiB --memory=1000MiB"), 1_000 * MIB);
}

#[test]
fn a_directory_without_a_record_keeps_the_memory_of_its_frames() {
    let site = Site::start("");
    assert_eq!(site.memory_with("--memory=300MiB"), 300 * MIB);
    assert_eq!(site.memory_with(""), 300 * MIB);
    assert_eq!(site.frames(""), (600, 2 * MIB));
}

#[test]
fn a_directory_of_release_0_1_7_keeps_its_size_until_it_gets_another_ram() {
    let site = Site::start("");
    // That release has derived this memory, its frames and this record from `--ram 2GiB`.
    assert_eq!(site.memory_with("--memory=490MiB"), 490 * MIB);
    let record = site.folder.path().join("frames/size");
    let released = r#"{"ram":2147483648,"share_of":null,"replicas":2}"#;
    std::fs::write(&record, released).unwrap();
    for flags in ["", "--ram=2GiB"] {
        assert_eq!(site.memory_with(flags), 490 * MIB);
        assert_eq!(std::fs::read_to_string(&record).unwrap(), released);
    }

    let grown = site.memory_with("--ram=2047MiB");
    assert!(grown > 850 * MIB, "{grown}");
    // That release finds no record that it can read, and then takes the memory of the frames.
    assert!(!std::fs::read_to_string(&record).unwrap().contains(r#""ram""#));
    assert_eq!(site.frames(""), (4 * grown / (2 * MIB), 2 * MIB));
}

#[test]
fn too_little_ram_refuses_only_a_new_directory() {
    let site = Site::start("");
    site.refusal("--prefault").assert_failed(2, "give --ram SIZE or --memory");
    let refusal = site.refusal("--ram=100MiB");
    refusal.assert_failed(2, "but --ram is 100MiB");
    assert!(!site.folder.path().join("frames").exists());

    let text = refusal.stderr();
    let least = text.split_once("at least ").unwrap().1.split_once("MiB").unwrap().0;
    let least: u64 = least.parse().unwrap();
    site.refusal(&format!("--ram={}MiB", least - 1)).assert_failed(2, "at least");
    assert_eq!(site.memory_with(&format!("--ram={least}MiB")), 32 * MIB);
    assert_eq!(site.memory_with("--ram=100MiB"), 32 * MIB);
}

#[test]
fn frames_that_have_never_joined_bind_to_no_size() {
    let site = Site::start("");
    let refusal = site.refusal("--ram=4GiB --segment-size=4MiB");
    assert!(refusal.stderr().contains("with --segment-size 2097152"), "{refusal:?}");
    let memory = site.memory_with("--ram=1GiB");
    assert_eq!(site.frames(""), (4 * memory / (2 * MIB), 2 * MIB));
}

#[test]
fn a_killed_instance_starts_again_with_the_settings_that_it_has_learned() {
    let site = Site::start("--segment-size=8MiB --replicas=1");
    let line = site.server_line("--instances=2 --ram=1600MiB");
    let parent = Apart::start(&Vec::from_iter(line.split_whitespace()));
    parent.process.announcement().unwrap();
    parent.member.kill();
    assert!(parent.process.announcement().unwrap().id > 2);
}

#[test]
fn instances_share_the_ram_also_when_their_number_grows() {
    let site = Site::start("--segment-size=4MiB");
    let of_two = site.memory_with("--ram=4GiB --instances=2");
    assert_eq!(site.frames("instance-1").1, 4 * MIB);
    assert!((900 * MIB..1_000 * MIB).contains(&of_two), "{of_two}");
    assert!(site.memory_with("--instances=3") < of_two * 2 / 3);
}

#[test]
fn fewer_instances_divide_the_same_ram() {
    let site = Site::start("");
    let of_three = site.memory_with("--ram=4GiB --instances=3");
    std::fs::remove_dir_all(site.folder.path().join("frames/instance-3")).unwrap();
    assert!(site.memory_with("--instances=2") > of_three * 3 / 2);
}
