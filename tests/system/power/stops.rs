//! An orderly stop right after disks have failed.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::process::Command;

use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};

use super::DEVICES;
use crate::harness::await_that;
use crate::processes::stopping::{Place, fill, objects};
use crate::support::exit_status;

const DISK_BYTES: u64 = 1 << 30;

/// A file system on a loop device, until this is dropped.
struct LoopDisk {
    image: File,
    mounted: PathBuf,
}

impl LoopDisk {
    fn mount(at: PathBuf) -> Self {
        let image = File::from(memfd_create("disk", MemfdFlags::ALLOW_SEALING).unwrap());
        image.set_len(DISK_BYTES).unwrap();
        let path = format!("/proc/{}/fd/{}", std::process::id(), image.as_raw_fd());
        fs::create_dir_all(&at).unwrap();
        assert!(Command::new("mkfs.ext4").args(["-q", &path]).status().unwrap().success());
        let mut mount = Command::new("mount");
        assert!(
            mount.args(["--no-canonicalize", "-oloop", &path]).arg(&at).status().unwrap().success()
        );
        // `up` makes a new cluster only in empty directories.
        fs::remove_dir(at.join("lost+found")).unwrap();
        Self { image, mounted: at }
    }

    fn fail_writes(&self) {
        fcntl_add_seals(&self.image, SealFlags::WRITE).unwrap();
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.mounted).status();
    }
}

/// The backups have nothing to write, so an ordinary sync would succeed.
#[test]
#[ignore = "needs root and loop devices"]
fn shutdown_keeps_all_objects_if_two_idle_disks_have_just_failed() {
    let _shared = DEVICES.read();
    let place = Place::on_disk();
    let data = PathBuf::from(place.data());
    let disks = ["server-2", "server-3"].map(|name| LoopDisk::mount(data.join(name)));
    let mut cluster = place.up(&[]);
    let before = fill(&cluster);
    await_that("all is synced", || {
        let status = cluster.json(&["status"]);
        let mut processes = status["processes"].as_array().unwrap().iter();
        processes.all(|process| process["disk"].is_null() || process["disk"]["unwritten"] == 0)
    });
    disks.iter().for_each(LoopDisk::fail_writes);
    let done = cluster.run(&["shutdown"]);
    assert!(done.stderr().contains("saves its log"), "{done:?}");
    exit_status(&mut cluster.up.process);
    drop(disks);
    assert_eq!(objects(&place.up(&[])), before);
}
