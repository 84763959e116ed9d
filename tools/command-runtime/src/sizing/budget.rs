//! Decides how much RAM a server and its instances take.
//!
//! | flags | directory | size |
//! |---|---|---|
//! | `--memory` alone | any | that memory |
//! | `--ram auto` | any | its share of the cgroup or the machine, as far as the disk has room for frames |
//! | none | new | the same |
//! | none, or `--ram` as recorded | has a record | the memory for which its frames were made, within that RAM |
//! | any other `--ram SIZE` | any | that RAM |
//! | none | used, without a record | the memory for which its frames were made |
//!
//! If another server has that share, a new directory is refused, and a used one keeps its size.
//! Without flags, a used directory gets less only if its bound would exceed the limit of its cgroup or machine.
//!
//! # Invariants
//! 1. A used directory is never refused for its size, because other servers may need its replicas.
//! 2. A lower limit does not change the record, so the server regains its size when the limit is raised.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use ramkeep_backup::ServerRam;
use ramkeep_backup::layout::FRAME_FILE;
use ramkeep_wire::limits::SEGMENT_SIZE;
use ramkeep_wire::ram::{is_worth_other_segments, usable_memory};
use serde::{Deserialize, Serialize};

use super::record::{self, SizeRecord};
use super::shape::{ServerShape, ServerSizes};
use super::shares::{RamSupply, ShareClaim};
use crate::{DEFAULT_REPLICAS, Failure, Size, SizeOrAuto, machine};

const MIB: u64 = 1 << 20;
/// The target of the line that says what a server has chosen. It is logged by default.
const LOG_TARGET: &str = "ramkeep::size";
/// The `--memory` of a used directory without a record, unless its frames were made for more.
const UNRECORDED_MEMORY: u64 = 256 * MIB;
/// The frames of a server that sizes itself leave `1 / FREE_DISK_DIVISOR` of the disk's free space.
const FREE_DISK_DIVISOR: u64 = 4;

/// What a process knows when it chooses its size.
pub struct SizeRequest {
    pub ram: Option<SizeOrAuto>,
    pub memory: Option<Size>,
    pub prefault: bool,
    /// The directory and the shape of each instance. A directory is *used* if its shape has stored frames.
    pub servers: Vec<(PathBuf, ServerShape)>,
}

/// The size of all instances together. Their parent decides it, and passes it on as JSON.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Budget {
    count: u64,
    /// At least one of these two is set.
    ram: Option<u64>,
    memory: Option<u64>,
    /// The `--memory` that the directories keep, although `ram` may have room for more.
    kept_memory: Option<u64>,
    /// The bytes of disk that the frames of each instance may take.
    disk: Option<u64>,
    /// The limit on the bound, for a size that the directory has kept.
    highest_bound: Option<u64>,
    /// The cluster's replicas, if a record has them.
    pub replicas: Option<u8>,
    /// Whether nobody has given this size. All of it may then be far more than the data will ever need.
    pub is_default: bool,
    is_used: bool,
    /// Whether this size is the one that the record stands for.
    is_recorded: bool,
}

impl FromStr for Budget {
    type Err = serde_json::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        serde_json::from_str(text)
    }
}

impl Budget {
    /// Decides the size. Keep the second result while the server runs.
    pub fn decide(request: &SizeRequest) -> Result<(Self, Option<ShareClaim>), Failure> {
        let recorded = request.used().find_map(|(data, _)| record::read(data));
        let mut budget = Self {
            count: request.servers.len() as u64,
            memory: request.memory.map(|size| size.0),
            replicas: recorded.map(|record| record.replicas),
            is_used: request.used().next().is_some(),
            ..Self::default()
        };
        let has_no_size = request.ram.is_none() && request.memory.is_none();
        if request.ram == Some(SizeOrAuto::Auto) || (has_no_size && !budget.is_used) {
            let claim = budget.take_share(request)?;
            if budget.ram.is_some() {
                return Ok((budget, claim));
            }
        }
        let mut claim = None;
        match (request.ram, request.memory, recorded) {
            (Some(SizeOrAuto::Size(ram)), ..) => {
                budget.ram = Some(ram.0);
                if let Some(record) = recorded.filter(|record| record.ram == ram.0) {
                    budget.keep_size(request, record);
                }
            }
            (_, Some(_), _) => {}
            (_, None, Some(record)) => {
                let supply = RamSupply::read()?;
                budget.keep_size(request, record);
                budget.highest_bound = Some(supply.limit());
                budget.is_default = true;
                claim = supply.claim_server_share().ok();
            }
            (_, None, None) => {
                let of_frames = request.memory_of_frames(None).unwrap_or(0);
                budget.memory = Some(of_frames.max(UNRECORDED_MEMORY));
                budget.highest_bound = Some(RamSupply::read()?.limit());
            }
        }
        Ok((budget, claim))
    }

    /// Takes the recorded RAM. Fewer instances than before divide it anew.
    fn keep_size(&mut self, request: &SizeRequest, record: SizeRecord) {
        self.ram = Some(record.ram);
        self.is_recorded = record.instances <= self.count;
        if self.is_recorded {
            self.kept_memory = request.memory_of_frames(Some(record.replicas));
        }
    }

    /// Takes this process's share of the RAM. If another server has it, a used directory gets no RAM from this.
    fn take_share(&mut self, request: &SizeRequest) -> Result<Option<ShareClaim>, Failure> {
        if request.prefault && request.memory.is_none() && !self.is_used {
            return Err(Failure::usage(
                "--prefault takes all of a server's memory at once, so it needs a size: give --ram SIZE or --memory",
            ));
        }
        let supply = RamSupply::read()?;
        let claim =
            machine::retry_until_released(|| supply.claim_server_share(), machine::is_taken);
        if claim.as_ref().is_err_and(machine::is_taken) {
            let why = format!(
                "another server here has sized itself for the same {} of RAM",
                Size(supply.limit())
            );
            let remedy = "give each server its --ram SIZE, or run one server with --instances";
            if !self.is_used {
                return Err(Failure::usage(format_args!("{why}: {remedy}")));
            }
            tracing::warn!("{why}, so this one keeps its size: {remedy}");
            return Ok(None);
        }
        self.ram = Some(supply.server_share());
        self.disk = request.servers.iter().map(|(data, _)| request.disk_for(data)).min();
        self.is_default = request.memory.is_none();
        Ok(claim.ok())
    }

    /// The RAM of one instance, or its part of the limit if that has become lower.
    fn present_ram(&self) -> Option<u64> {
        Some(self.ram?.min(self.highest_bound.unwrap_or(u64::MAX)) / self.count)
    }

    /// Adds what one instance's directory tells. The instance may have joined its cluster since its parent has started.
    pub fn with_directory(self, data: &Path, shape: &ServerShape) -> Self {
        if shape.stored_frames == 0 {
            return self;
        }
        let replicas = self.replicas.or_else(|| Some(record::read(data)?.replicas));
        Self { replicas, is_used: true, ..self }
    }

    /// The shape with the replicas that the sizes depend on. Those of `--memory` alone suit most clusters.
    fn with_replicas(&self, shape: &ServerShape) -> ServerShape {
        let replicas = shape.replicas.or(self.replicas).unwrap_or(DEFAULT_REPLICAS);
        ServerShape { replicas: self.ram.map(|_| replicas), ..*shape }
    }

    /// The sizes of one instance, whatever the present limit is. Its shape must have its replicas.
    fn wanted(&self, shape: &ServerShape) -> ServerSizes {
        let own = |total: Option<u64>| total.map(|bytes| bytes / self.count);
        let Some(ram) = own(self.ram) else {
            return shape.with_memory(own(self.memory).expect("a budget has a size"));
        };
        if let Some(memory) = own(self.memory) {
            return shape.around(memory, ram);
        }
        let most = own(self.kept_memory).unwrap_or(shape.largest_with_standby());
        // A directory keeps the frames that it has, so those always fit.
        let fits_disk = |sizes: &ServerSizes| {
            sizes.frames <= shape.stored_frames
                || self.disk.is_none_or(|disk| shape.frame_bytes(sizes) <= disk)
        };
        shape.largest(|sizes| {
            sizes.memory <= most && self.need(shape, sizes) <= ram && fits_disk(sizes)
        })
    }

    /// The complete shape of one instance, and its sizes. Refuses a new directory for which the RAM is too little.
    pub fn size(&self, shape: &ServerShape) -> Result<(ServerShape, ServerSizes), Failure> {
        let shape = self.with_replicas(shape);
        let wanted = self.wanted(&shape);
        let kept = if self.ram.is_none() { UNRECORDED_MEMORY / self.count } else { 0 };
        // Replicas give way. So the memory falls only as far as the bound demands, and as much data as possible
        // still fits.
        let fits = |sizes: &ServerSizes| {
            sizes.memory <= kept
                || self.highest_bound.is_none_or(|most| shape.bound(sizes) <= most / self.count)
        };
        let sizes = if fits(&wanted) { wanted } else { shape.largest(fits) };
        self.check_ram(&shape, &sizes).map(|()| (shape, sizes))
    }

    /// The RAM that these sizes must have. Replicas give way to a `--memory` that is given, or that a directory keeps.
    fn need(&self, shape: &ServerShape, sizes: &ServerSizes) -> u64 {
        let is_fixed = self.memory.is_some() || self.kept_memory.is_some();
        if is_fixed { shape.bound(sizes) } else { shape.need(sizes) }
    }

    fn check_ram(&self, shape: &ServerShape, sizes: &ServerSizes) -> Result<(), Failure> {
        let need = self.need(shape, sizes);
        let Some(ram) = self.ram.filter(|ram| need > ram / self.count) else {
            return Ok(());
        };
        let least = need.div_ceil(MIB).saturating_mul(self.count);
        let has = match self.is_default {
            true => format!("its share of the machine or the cgroup is {}MiB", ram / MIB),
            false => format!("--ram is {}MiB", ram / MIB),
        };
        let why = format!(
            "with these settings and segments of {}, a server needs at least {least}MiB of RAM, but {has}",
            Size(shape.segment_size)
        );
        if self.is_used {
            tracing::warn!(
                "{why}: it starts anyway, because other servers may need its replicas, and may exceed that RAM"
            );
            return Ok(());
        }
        Err(Failure::usage(format_args!(
            "{why}: give it more. With --memory alone, a server starts anyway"
        )))
    }

    /// What the backup of one instance needs to know of its RAM.
    pub fn server_ram(&self, shape: &ServerShape, sizes: &ServerSizes) -> Option<ServerRam> {
        let bound = shape.bound(sizes);
        let total = self.present_ram()?.max(bound);
        Some(ServerRam { total, beyond_bound: total - bound })
    }

    /// The planned log of one instance.
    pub fn planned_log(&self, shape: &ServerShape, sizes: &ServerSizes) -> Option<u64> {
        shape.planned_log(sizes, self.present_ram()?)
    }

    /// Says what was chosen for one instance.
    pub fn log(&self, shape: &ServerShape, sizes: &ServerSizes) {
        let [memory, wanted] = [sizes.memory, self.wanted(shape).memory].map(|bytes| bytes / MIB);
        if memory < wanted {
            tracing::warn!(
                "this directory was sized for --memory {wanted}MiB, but its limit of RAM allows only {memory}MiB. \
                 Data that does not fit stays down until the limit is raised again"
            );
        }
        let Some(ram) = self.present_ram() else { return };
        let mut flags = format!("--memory {memory}MiB --frames {}", sizes.frames);
        if let Some(limit) = sizes.replica_memory {
            flags += &format!(" --replica-memory {}MiB", limit / MIB);
        }
        let segment = Size(shape.segment_size);
        tracing::info!(target: LOG_TARGET, "sized for {}MiB of RAM and segments of {segment}: {flags}", ram / MIB);
        if self.memory.is_none() {
            self.log_unused_ram(shape, sizes, ram);
        }
    }

    /// Says why one instance has less `--memory` than its `ram` has room for.
    fn log_unused_ram(&self, shape: &ServerShape, sizes: &ServerSizes, ram: u64) {
        let possible = shape.within(ram);
        if sizes.memory < possible.memory && self.kept_memory.is_some() {
            tracing::info!(
                target: LOG_TARGET,
                "this directory keeps its size, although its RAM has room for --memory {}MiB. One start with \
                 --ram auto, or with another --ram, sizes it anew",
                possible.memory / MIB
            );
        } else if sizes.memory < possible.memory {
            let frames = shape.frame_bytes(&possible) * self.count;
            tracing::warn!(
                "the disk of --data is too small for this RAM, which has room for --memory {}MiB: give the disk {} \
                 of free space, and start once with --ram auto",
                possible.memory / MIB,
                Size(frames + frames / (FREE_DISK_DIVISOR - 1))
            );
        }
        if shape.within(u64::MAX) == possible && shape.has_master {
            warn_of_longest_log(shape, possible.memory, ram);
        }
    }

    /// Records the size in one instance's directory, whose lock the caller has. After a start with `--memory`, an
    /// earlier record would be too old.
    pub fn record(&self, data: &Path, shape: &ServerShape) {
        let ram = self.ram.filter(|_| self.memory.is_none());
        let record = ram.zip(shape.replicas).map(|(ram, replicas)| SizeRecord {
            ram,
            replicas,
            instances: self.count,
        });
        // A record of release 0.1.7 stays while it holds, so that the release derives the same size from it again.
        if !(self.is_recorded && record.is_some() && record::read(data).is_some()) {
            record::keep(data, record);
        }
    }
}

/// Says what to do about a server whose `memory` is limited by the length of a log, and not by its `ram`.
fn warn_of_longest_log(shape: &ServerShape, memory: u64, ram: u64) {
    let largest = ServerShape { segment_size: SEGMENT_SIZE as u64, stored_frames: 0, ..*shape };
    let [present, best] = [(shape, memory), (&largest, largest.within(ram).memory)]
        .map(|(shape, memory)| usable_memory(memory, shape.segment_size));
    let mut remedy = "use --instances".to_owned();
    if is_worth_other_segments(present, best) {
        remedy += &format!(
            ", or make a new cluster with --segment-size {}, in which this server holds {} instead of {}",
            Size(largest.segment_size),
            Size(best),
            Size(present)
        );
    }
    tracing::warn!(
        "segments of {} limit a server to --memory {}MiB. To fill its RAM, {remedy}",
        Size(shape.segment_size),
        memory / MIB
    );
}

impl SizeRequest {
    fn used(&self) -> impl Iterator<Item = &(PathBuf, ServerShape)> {
        self.servers.iter().filter(|(_, shape)| shape.stored_frames > 0)
    }

    /// The `--memory` of all instances, for which the frames of the used directories were made. An instance keeps its
    /// frames when further ones join it, so the smallest directory counts.
    fn memory_of_frames(&self, replicas: Option<u8>) -> Option<u64> {
        let each =
            self.used().map(|(_, shape)| ServerShape { replicas, ..*shape }.memory_of_frames());
        Some(each.min()?? * self.used().count() as u64)
    }

    /// The bytes that the frames in one instance's directory may take. Instances may have disks of their own.
    fn disk_for(&self, data: &Path) -> u64 {
        let device = |directory: &Path| {
            machine::nearest_existing(directory).metadata().map_or(0, |found| found.dev())
        };
        let sharing =
            self.servers.iter().filter(|(other, _)| device(other) == device(data)).count();
        let free =
            machine::free_space(machine::nearest_existing(data)).map_or(u64::MAX, |free| free.0);
        let allocated = data.join(FRAME_FILE).metadata().map_or(0, |file| file.blocks() * 512);
        let share = (free - free / FREE_DISK_DIVISOR) / sharing as u64;
        share.saturating_add(allocated).min(machine::file_limit().map_or(u64::MAX, |limit| limit.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    /// The `--memory` in MiB of a server with this record and these frames, under a limit.
    fn kept(ram: u64, segments: u64, limit: u64) -> u64 {
        let shape = ServerShape { stored_frames: 4 * segments, ..ServerShape::usual(2 * MIB) };
        let budget = Budget {
            count: 1,
            ram: Some(ram),
            kept_memory: shape.memory_of_frames(),
            highest_bound: Some(limit),
            is_used: true,
            ..Budget::default()
        };
        budget.size(&shape).unwrap().1.memory / MIB
    }

    #[test]
    fn a_directory_keeps_its_memory_until_its_bound_exceeds_the_limit() {
        // Release 0.1.7 has derived these, and the second leaves no standby possible.
        assert_eq!(kept(GIB, 84, GIB), 168);
        assert_eq!(kept(96 * GIB, 15_000, 128 * GIB), 30_000);
        let large = ServerShape { stored_frames: 60_000, ..ServerShape::usual(2 * MIB) };
        assert_eq!(large.within(115 * GIB).memory, 30_000 * MIB, "also when it is sized anew");
        for ram in [GIB, 4 * GIB, 24 * GIB] {
            let memory = ServerShape::usual(2 * MIB).within(ram).memory / MIB;
            assert_eq!(
                [ram, ram - 30 * MIB].map(|limit| kept(ram, memory / 2, limit)),
                [memory; 2]
            );
            assert!(kept(ram, memory / 2, ram / 2) < memory);
        }
    }
}
