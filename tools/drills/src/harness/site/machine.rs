//! A machine that can lose its power: a mount namespace with a boot id and a disk of its own.
//!
//! The disk is ext4 on a loop device, whose image is a file in memory without a name. A write seal
//! on that file cuts the power: from that instant nothing reaches the image. A reboot mounts a copy
//! of the image, so all that was only in the page cache is gone.
//!
//! # Invariants
//! 1. The machine touches no device but its own loop device, and mounts nothing outside its
//!    namespace.
//! 2. Nothing outlives the drill, even a killed one. The namespace ends with its processes, the
//!    loop device with its mount, and `machine.sh` removes the rest.
//! 3. A reboot fails unless it has lost a write that was not synced, and kept one that was.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::num::NonZeroU64;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use paxos::rng::SplitMix;
use ramkeep_cluster::Planned;
use ramkeep_command_runtime::Failure;
use rustix::fs::{Advice, FallocateFlags, MemfdFlags, SealFlags, major, minor};

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// A file that yields a new random id on each read.
const RANDOM_ID: &str = "/proc/sys/kernel/random/uuid";
/// The controller that throttles disks, in version 1 of cgroups.
const CGROUPS_1: &str = "/sys/fs/cgroup/blkio";
const CGROUPS_2: &str = "/sys/fs/cgroup";
/// A file that shows what survives a reboot. It is synced, and later overwritten without a sync.
const CANARY: &str = "canary";
const SYNCED: &[u8] = b"synced";
const CACHED: &[u8] = b"cached";
/// Granularity of the random early writeback, in bytes.
const WRITTEN_PART: NonZeroU64 = NonZeroU64::new(128 << 10).expect("it is not 0");
/// Joins the cgroup `$0` if it exists, and runs the other arguments.
const JOIN: &str = r#"[ ! -d "$0" ] || echo $$ >"$0/cgroup.procs" && exec "$@""#;

/// The machine of one process.
#[derive(Debug)]
pub(crate) struct DrillMachine {
    /// Runs `machine.sh` in the namespace.
    keeper: Child,
    /// Where the disk is mounted in the namespace.
    directory: PathBuf,
    cgroup: PathBuf,
    image: File,
    /// The number of the loop device, while it is throttled.
    throttled: Option<String>,
}

impl DrillMachine {
    /// Boots a machine with an empty disk of `bytes`, and makes `planned` run on it. The process's
    /// directory must be in a temporary `ClusterDirectory`.
    pub(crate) fn make(planned: &mut Planned, bytes: u64) -> Result<Self, Failure> {
        let name = format!("ramkeep-drill-{:016x}", getrandom::u64()?);
        let cgroup = Path::new(if has_cgroups_1() { CGROUPS_1 } else { CGROUPS_2 }).join(name);
        let image = new_image()?;
        image.set_len(bytes)?;
        let machine = Self {
            keeper: start_keeper(&planned.directory, &cgroup)?,
            directory: planned.directory.clone(),
            cgroup,
            image,
            throttled: None,
        };
        let lazy = "nodiscard,lazy_itable_init=1,lazy_journal_init=1";
        let flags = ["-q", "-F", "-b", "4096", "-m", "0", "-E", lazy];
        machine.run("mkfs.ext4", &flags, &[&path_of(&machine.image)])?;
        machine.boot()?;
        let mut canary = File::create(machine.file(CANARY))?;
        canary.write_all(SYNCED)?;
        rustix::fs::syncfs(&canary).map_err(io::Error::from)?;
        machine.adopt(planned)?;
        Ok(machine)
    }

    /// Wraps the command to run on this machine. Each wrapper calls `exec`, so the pid stays.
    fn adopt(&self, planned: &mut Planned) -> io::Result<()> {
        // An error at the start names the process by its first argument.
        let mut name = OsString::from("process=");
        name.push(self.directory.file_name().unwrap_or_default());
        let mut chain = vec![name, "nsenter".into(), self.namespace().into()];
        chain.extend(["sh", "-c", JOIN].map(OsString::from));
        chain.extend([self.cgroup.clone(), std::env::current_exe()?].map(OsString::from));
        planned.arguments.splice(..0, chain);
        planned.program = Some("env".into());
        Ok(())
    }

    fn boot(&self) -> Result<(), Failure> {
        fs::write(self.inside(Path::new(BOOT_ID)), fs::read(RANDOM_ID)?)?;
        // `mount` makes a loop device that clears itself at the unmount.
        let options = "loop,lazytime,noinit_itable,errors=remount-ro";
        let flags = ["--no-canonicalize", "-t", "ext4", "-o", options];
        self.run("mount", &flags, &[&path_of(&self.image), &self.directory])
    }

    /// Makes the write that the next reboot must lose. It overwrites a block, so no commit of the
    /// file system's journal takes it along.
    pub(crate) fn write_canary(&self) -> io::Result<()> {
        let canary = OpenOptions::new().write(true).open(self.file(CANARY))?;
        canary.write_all_at(CACHED, 0)
    }

    /// Lets the kernel write random parts of the files, as it may do at any time.
    pub(crate) fn write_back_some(&self, random: &mut SplitMix) -> io::Result<()> {
        for entry in fs::read_dir(self.inside(&self.directory))? {
            // A file may have been renamed meanwhile.
            let Ok(file) = File::open(entry?.path()) else {
                continue;
            };
            let parts = 0..file.metadata()?.len().div_ceil(WRITTEN_PART.get());
            for part in parts.filter(|_| random.below(2) == 0) {
                // This advice starts the writeback of dirty pages.
                let at = part * WRITTEN_PART.get();
                rustix::fs::fadvise(&file, at, Some(WRITTEN_PART), Advice::DontNeed)?;
            }
        }
        Ok(())
    }

    /// From now on the device fails every write.
    pub(crate) fn cut_off_disk(&self) -> io::Result<()> {
        Ok(rustix::fs::fcntl_add_seals(&self.image, SealFlags::WRITE)?)
    }

    /// Boots again with what the disk had when it was cut off. The process must have ended.
    pub(crate) fn reboot(&mut self) -> Result<(), Failure> {
        self.run("umount", &[], &[&self.directory])?;
        let copy = new_image()?;
        let images = [path_of(&self.image), path_of(&copy)];
        self.run("cp", &["--sparse=always"], &[&images[0], &images[1]])?;
        self.image = copy;
        self.boot()?;
        match &fs::read(self.file(CANARY))?[..] {
            SYNCED => Ok(()),
            found => Err(Failure::new(format_args!(
                "the power failure proves nothing: a file should have only what was synced, but \
                 has \"{}\"; does another program sync all file systems?",
                found.escape_ascii()
            ))),
        }
    }

    /// Lets the process write this many bytes a second. `pid` is the process, if it runs already.
    pub(crate) fn throttle(&mut self, rate: u64, pid: Option<u32>) -> Result<(), Failure> {
        let device = fs::metadata(self.file(CANARY))?.dev();
        let device = format!("{}:{}", major(device), minor(device));
        let join = |pid: u32| fs::write(self.cgroup.join("cgroup.procs"), pid.to_string());
        fs::create_dir(&self.cgroup)
            .and_then(|()| self.limit(&device, Some(rate)))
            .and_then(|()| pid.map_or(Ok(()), join))
            .map_err(|error| {
                let cgroup = self.cgroup.display();
                Failure::new(format_args!(
                    "cannot throttle a disk with the cgroup {cgroup}, which needs the controller \
                     io or blkio: {error}"
                ))
            })?;
        self.throttled = Some(device);
        Ok(())
    }

    /// Ends the throttle, if there is one. A process that waits for its disk cannot end.
    pub(crate) fn unthrottle(&mut self) -> io::Result<()> {
        let device = self.throttled.take();
        device.map_or(Ok(()), |device| self.limit(&device, None))
    }

    fn limit(&self, device: &str, rate: Option<u64>) -> io::Result<()> {
        let (file, limit) = match (has_cgroups_1(), rate) {
            (true, _) => ("blkio.throttle.write_bps_device", rate.unwrap_or(0).to_string()),
            (false, Some(rate)) => ("io.max", format!("wbps={rate}")),
            (false, None) => ("io.max", "wbps=max".to_owned()),
        };
        fs::write(self.cgroup.join(file), format!("{device} {limit}"))
    }

    /// Gives all free space of the disk to another file.
    pub(crate) fn fill_disk(&self) -> io::Result<()> {
        let ballast = File::create(self.file("ballast"))?;
        let all = self.image.metadata()?.len();
        // ext4 keeps what it has allocated until the space ran out.
        match rustix::fs::fallocate(&ballast, FallocateFlags::empty(), 0, all) {
            Ok(()) | Err(rustix::io::Errno::NOSPC) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Undoes [`Self::fill_disk`].
    pub(crate) fn free_disk(&self) -> io::Result<()> {
        fs::remove_file(self.file("ballast"))
    }

    /// From now on the file system refuses every access, also to mapped pages.
    pub(crate) fn shut_down_disk(&self) -> Result<(), Failure> {
        self.run("xfs_io", &["-x", "-c", "shutdown"], &[&self.directory])
    }

    /// From now on every write to the file system waits.
    pub(crate) fn freeze_disk(&self) -> Result<(), Failure> {
        self.run("fsfreeze", &["--freeze"], &[&self.directory])
    }

    /// Undoes [`Self::freeze_disk`].
    pub(crate) fn thaw_disk(&self) -> Result<(), Failure> {
        self.run("fsfreeze", &["--unfreeze"], &[&self.directory])
    }

    /// The flag of `nsenter` for this machine.
    fn namespace(&self) -> String {
        format!("--mount=/proc/{}/ns/mnt", self.keeper.id())
    }

    /// The path by which the drill reaches an absolute path of the machine.
    fn inside(&self, path: &Path) -> PathBuf {
        let mut whole = OsString::from(format!("/proc/{}/root", self.keeper.id()));
        whole.push(path);
        whole.into()
    }

    fn file(&self, name: &str) -> PathBuf {
        self.inside(&self.directory.join(name))
    }

    /// Runs a tool on the machine.
    fn run(&self, tool: &str, flags: &[&str], paths: &[&Path]) -> Result<(), Failure> {
        let mut command = Command::new("nsenter");
        command.arg(self.namespace()).arg(tool).args(flags);
        let done = command.args(paths).stdin(Stdio::null()).output();
        let done = done.map_err(|error| Failure::new(error).within("nsenter"))?;
        if done.status.success() { Ok(()) } else { Err(refusal(tool, &done.stderr)) }
    }
}

impl Drop for DrillMachine {
    /// The process must have been told to end: the keeper waits for that.
    fn drop(&mut self) {
        // After a failure the process ends later, and the keeper tidies up all the same.
        let _ = self.unthrottle();
        if let Some(mut input) = self.keeper.stdin.take() {
            let _ = input.write_all(b"farewell\n");
        }
        let _ = self.keeper.wait();
    }
}

/// Starts `machine.sh` in a new mount namespace, and waits until it is ready.
fn start_keeper(directory: &Path, cgroup: &Path) -> Result<Child, Failure> {
    let script = include_str!("machine.sh");
    let mut keeper = Command::new("unshare")
        .args(["--mount", "--propagation", "private"])
        .args(["sh", "-c", script, "machine"])
        .args([directory, cgroup])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        // A signal for the drill's group must not end it before it has tidied up.
        .process_group(0)
        .spawn()
        .map_err(|error| Failure::new(error).within("unshare"))?;
    let mut output = keeper.stdout.take().expect("standard output is piped");
    match output.read_exact(&mut [0]) {
        Ok(()) => Ok(keeper),
        Err(_) => Err(refusal("unshare", &keeper.wait_with_output()?.stderr)),
    }
}

fn refusal(tool: &str, said: &[u8]) -> Failure {
    let said = String::from_utf8_lossy(said);
    Failure::new(format_args!("{tool} failed: {}", said.trim()))
}

fn has_cgroups_1() -> bool {
    Path::new(CGROUPS_1).is_dir()
}

fn new_image() -> io::Result<File> {
    let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
    Ok(rustix::fs::memfd_create("ramkeep-drill-disk", flags)?.into())
}

/// The path by which a tool opens a file of this process.
fn path_of(file: &File) -> PathBuf {
    format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()).into()
}
