//! What the drills with disks need of their machine, and that they leave it as it was.

use std::fs;
use std::path::PathBuf;

use ramkeep_cluster::blocking::{Supervised, eventually};
use rustix::process::Signal;

use super::{DEVICES, drill};

#[test]
fn a_drill_says_what_it_lacks() {
    for name in ["power", "disk"] {
        let done = drill(name).env("PATH", "/nowhere").output().unwrap();
        let said = String::from_utf8_lossy(&done.stderr);
        assert_eq!(done.status.code(), Some(1), "{said}");
        assert!(said.contains("needs root") && said.contains("unshare"), "{said}");
    }
}

#[test]
fn a_stagger_that_no_server_outwaits_is_wrong_usage() {
    let done = drill("power --stagger 1m").output().unwrap();
    let said = String::from_utf8_lossy(&done.stderr);
    assert_eq!(done.status.code(), Some(2), "{said}");
    assert!(said.contains("--stagger"), "{said}");
}

#[test]
#[ignore = "needs root, loop devices and a cgroup that throttles"]
fn a_killed_drill_leaves_nothing_behind() {
    let _alone = DEVICES.write();
    for (kind, cgroups) in [("frozen", 0), ("slow", 1)] {
        let mut running = Supervised::start(&mut drill(&format!("disk --kind {kind}"))).unwrap();
        while !running.line().unwrap().contains("is bad") {}
        let mut things = things_of(running.pid());
        assert_eq!(things.len(), 2 * 7 + cgroups, "{things:?}");
        running.end(Signal::KILL).unwrap();
        let gone = eventually("the end of all that the drill made", || {
            things.retain(|path| path.exists());
            things.is_empty().then_some(())
        });
        assert!(gone.is_ok(), "{things:?}");
    }
}

/// The loop devices, cgroups and parent directories of a drill's machines.
fn things_of(drill: u32) -> Vec<PathBuf> {
    let read = |path: String| fs::read_to_string(path).unwrap_or_default();
    let mut things: Vec<PathBuf> = Vec::new();
    for child in read(format!("/proc/{drill}/task/{drill}/children")).split_whitespace() {
        let command = read(format!("/proc/{child}/cmdline"));
        let words: Vec<&str> = command.split_terminator('\0').collect();
        let ["sh", .., "machine", directory, cgroup] = words[..] else {
            continue;
        };
        things.push(cgroup.into());
        things.push(directory.rsplit_once('/').unwrap().0.into());
        for mount in read(format!("/proc/{child}/mounts")).lines() {
            if let Some((device, _)) = mount.split_once(&format!(" {directory} ext4")) {
                // This folder exists while the device has an image.
                things.push((device.replace("/dev/", "/sys/block/") + "/loop").into());
            }
        }
    }
    things.retain(|path| path.exists());
    things
}
