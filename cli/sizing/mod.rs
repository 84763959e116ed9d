//! Decides how much RAM a server and its instances take (`docs/sizing.md`).
//!
//! | flags | directory | size |
//! |---|---|---|
//! | `--memory` alone | any | that memory |
//! | `--ram SIZE` | any | that RAM |
//! | `--ram auto` | any | its share of the cgroup or the machine |
//! | none | new | the same |
//! | none | has a record | the recorded RAM, or less if the limit has fallen |
//! | none | used, without a record | the memory for which its frames were made, within the limit |
//!
//! # Invariants
//! 1. A used directory is never refused for its size, because other servers may need its replicas.
//! 2. A lower limit does not change the record, so the server regains its size when the limit is raised.

pub(crate) mod claims;
pub(crate) mod record;

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use ramkeep_backup::layout::FRAME_FILE;
use ramkeep_command_runtime::sizing::{FRAMES_PER_SEGMENT, ServerShape, ServerSizes};
use ramkeep_command_runtime::{DEFAULT_REPLICAS, Failure, Size, SizeOrAuto, machine};
use ramkeep_wire::ram::coordinator_bound;
use serde::{Deserialize, Serialize};

use self::claims::{Claimant, HeldName, Supply};
use self::record::SizeRecord;
use crate::instances::directories::has_frames;

const MIB: u64 = 1 << 20;
/// The target of the line that says what a server has chosen. It is logged by default.
const LOG_TARGET: &str = "ramkeep::size";
/// The `--memory` of a used directory without a record, unless its frames were made for more.
const UNRECORDED_MEMORY: u64 = 256 * MIB;
/// Servers that start within this time of each other get equal shares.
const START_WINDOW: Duration = Duration::from_millis(300);

/// What a process knows when it chooses its size.
pub(crate) struct SizeRequest<'a> {
    pub(crate) data: &'a Path,
    pub(crate) ram: Option<SizeOrAuto>,
    pub(crate) memory: Option<Size>,
    pub(crate) prefault: bool,
    /// The directory and the shape of each instance.
    pub(crate) servers: Vec<(PathBuf, ServerShape)>,
}

/// The size of all instances together. Their parent decides it, and passes it on as JSON.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Budget {
    count: u64,
    /// At least one of these two is set.
    ram: Option<u64>,
    memory: Option<u64>,
    /// As in the [`SizeRecord`].
    share_of: Option<u64>,
    /// The limit on the bound, for a size that the directory has kept.
    highest_bound: Option<u64>,
    /// The cluster's replicas, if a record has them.
    pub(crate) replicas: Option<u8>,
    /// Whether nobody has given this size. All of it may then be far more than the data will ever need.
    pub(crate) is_default: bool,
    is_used: bool,
}

impl FromStr for Budget {
    type Err = serde_json::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        serde_json::from_str(text)
    }
}

impl Budget {
    /// Decides the size, and claims its RAM for as long as the second result lives.
    pub(crate) fn decide(request: &SizeRequest<'_>) -> Result<(Self, HeldName), Failure> {
        let used = Vec::from_iter(request.servers.iter().filter(|(data, _)| has_frames(data)));
        let recorded = used.iter().find_map(|(data, _)| record::read(data));
        let mut budget = Self {
            count: request.servers.len() as u64,
            ram: None,
            memory: request.memory.map(|size| size.0),
            share_of: None,
            highest_bound: None,
            replicas: recorded.map(|record| record.replicas),
            is_default: false,
            is_used: !used.is_empty(),
        };
        let mut _lock = None;
        match (request.ram, request.memory, recorded) {
            (Some(SizeOrAuto::Size(ram)), ..) => budget.ram = Some(ram.0),
            (None, Some(_), _) => {}
            (None, None, Some(record)) => budget.keep_size(record, &request.supply()?),
            (None, None, None) if budget.is_used => {
                budget.memory = Some(memory_of_frames(&used));
                budget.highest_bound = Some(request.supply()?.highest_bound());
            }
            (None | Some(SizeOrAuto::Auto), ..) => {
                budget.is_default = request.memory.is_none();
                if request.prefault && budget.is_default && !budget.is_used {
                    return Err(Failure::usage(
                        "--prefault takes all of a server's memory at once, so it needs a size: give --ram SIZE or --memory",
                    ));
                }
                let _starting = claims::claim(Claimant::Starting, 0, 0, request.data);
                warn_of_earlier_servers(&request.supply()?);
                std::thread::sleep(START_WINDOW);
                _lock = Some(claims::lock());
                budget.take_share(request, &request.supply()?);
            }
        }
        Ok((budget, budget.claim(request)))
    }

    fn claim(&self, request: &SizeRequest<'_>) -> HeldName {
        let [mut bound, mut frames] = [0_u64; 2];
        for (data, shape) in &request.servers {
            let (shape, sizes) = self.fit(shape);
            bound = bound.saturating_add(shape.bound(&sizes));
            if claims::device_of(data) == claims::device_of(request.data) {
                frames = frames.saturating_add(shape.frame_bytes(&sizes));
            }
        }
        claims::claim(
            Claimant::Server,
            self.present_ram().unwrap_or(0).max(bound),
            frames,
            request.data,
        )
    }

    /// The RAM, or the limit if that has become lower.
    fn present_ram(&self) -> Option<u64> {
        Some(self.ram?.min(self.highest_bound.unwrap_or(u64::MAX)))
    }

    /// Adds what one instance's directory tells. The instance may have joined its cluster since its parent has started.
    pub(crate) fn with_directory(self, data: &Path) -> Self {
        if !has_frames(data) {
            return self;
        }
        let replicas = self.replicas.or_else(|| Some(record::read(data)?.replicas));
        Self { replicas, is_used: true, ..self }
    }

    fn keep_size(&mut self, record: SizeRecord, supply: &Supply) {
        let share = record.share_within(supply.lowest_limit()).unwrap_or(u64::MAX);
        self.highest_bound = Some(supply.highest_bound().min(share));
        self.ram = Some(record.ram);
        self.share_of = record.share_of;
        self.is_default = true;
    }

    /// Takes this process's share of the RAM, or only as much as its disks have frames for.
    fn take_share(&mut self, request: &SizeRequest<'_>, supply: &Supply) {
        let mut least = 0;
        let mut useful = u64::MAX;
        for (data, shape) in &request.servers {
            let shape = self.with_replicas(shape);
            let disk = request.disk_for(data, supply);
            // A directory keeps the frames that it has, so those always fit.
            let fits = |sizes: &ServerSizes| {
                sizes.frames <= shape.stored_frames || shape.frame_bytes(sizes) <= disk
            };
            let given = self.memory.map(|memory| shape.with_memory(memory / self.count));
            least = least.max(shape.need(&shape.least()));
            useful = useful.min(shape.need(&given.unwrap_or_else(|| shape.largest(fits))));
        }
        // Claims are in whole MiB.
        let [least, useful] =
            [least, useful.max(least)].map(|ram| ram.next_multiple_of(MIB) * self.count);
        let share = supply.share(least) / MIB * MIB;
        self.ram = Some(share.min(useful));
        self.share_of = (share <= useful).then(|| supply.lowest_limit());
    }

    /// The shape with the replicas that the sizes depend on. Those of `--memory` alone suit most clusters.
    fn with_replicas(&self, shape: &ServerShape) -> ServerShape {
        let replicas = shape.replicas.or(self.replicas).unwrap_or(DEFAULT_REPLICAS);
        let is_derived = self.ram.is_some() || self.memory.is_none();
        ServerShape { replicas: is_derived.then_some(replicas), ..*shape }
    }

    /// The sizes of one instance, whatever the present limit is. Its shape must have its replicas.
    fn wanted(&self, shape: &ServerShape) -> ServerSizes {
        let memory = self.memory.map(|memory| memory / self.count);
        match self.ram {
            Some(ram) => shape.within(ram / self.count, memory),
            None => shape.with_memory(memory.expect("a budget has a size")),
        }
    }

    /// The complete shape of one instance, and its sizes.
    fn fit(&self, shape: &ServerShape) -> (ServerShape, ServerSizes) {
        let shape = self.with_replicas(shape);
        let wanted = self.wanted(&shape);
        let kept = if self.ram.is_none() { UNRECORDED_MEMORY / self.count } else { 0 };
        // The kernel takes copies out of RAM by itself. So the memory falls only as far as the bound demands,
        // and as much data as possible still fits.
        let fits = |sizes: &ServerSizes| {
            sizes.memory <= kept
                || self.highest_bound.is_none_or(|most| shape.bound(sizes) <= most / self.count)
        };
        (shape, if fits(&wanted) { wanted } else { shape.largest(fits) })
    }

    /// The same. Refuses a new directory for which the RAM is too little.
    pub(crate) fn size(&self, shape: &ServerShape) -> Result<(ServerShape, ServerSizes), Failure> {
        let (shape, sizes) = self.fit(shape);
        let least = shape.need(&sizes).div_ceil(MIB).saturating_mul(self.count);
        let Some(ram) = self.ram.filter(|ram| shape.need(&sizes) > ram / self.count) else {
            return Ok((shape, sizes));
        };
        let ram = ram >> 20;
        let has = match self.is_default {
            true => format!("its limit and the other processes here leave it {ram}MiB"),
            false => format!("--ram is {ram}MiB"),
        };
        let why = format!(
            "with these settings and segments of {}, a server needs at least {least}MiB of RAM, but {has}",
            Size(shape.segment_size)
        );
        if self.is_used {
            tracing::warn!(
                "{why}: it starts anyway, because other servers may need its replicas, and may exceed that RAM"
            );
            return Ok((shape, sizes));
        }
        Err(Failure::usage(format_args!(
            "{why}: give it more, or give each server here a smaller --ram. With --memory alone, a server starts anyway"
        )))
    }

    /// Says what was chosen for one instance.
    pub(crate) fn log(&self, shape: &ServerShape, sizes: &ServerSizes) {
        let [memory, wanted] = [sizes.memory, self.wanted(shape).memory].map(|bytes| bytes >> 20);
        if memory < wanted {
            tracing::warn!(
                "this directory was sized for --memory {wanted}MiB, but its limit of RAM allows only {memory}MiB. \
                 Data that does not fit stays down until the limit is raised again"
            );
        }
        let Some(share) = self.present_ram().map(|ram| ram / self.count / MIB) else { return };
        let mut flags = format!("--memory {memory}MiB --frames {}", sizes.frames);
        if let Some(limit) = sizes.replica_memory {
            flags += &format!(" --replica-memory {}MiB", limit >> 20);
        }
        let segment = Size(shape.segment_size);
        tracing::info!(target: LOG_TARGET, "sized for {share}MiB of RAM and segments of {segment}: {flags}");
    }

    /// What a directory records. After a start with `--memory`, an earlier record would be too old.
    pub(crate) fn record(&self, shape: &ServerShape) -> Option<SizeRecord> {
        let record =
            SizeRecord { ram: self.ram?, share_of: self.share_of, replicas: shape.replicas? };
        self.memory.is_none().then_some(record)
    }
}

fn warn_of_earlier_servers(supply: &Supply) {
    if supply.claimed_by_servers() > 0 {
        tracing::warn!(
            "other servers here have claimed {} of the RAM, so this one takes a part of the rest. For sizes \
             that do not depend on the order of their starts, give each --ram, or use --instances",
            Size(supply.claimed_by_servers())
        );
    }
}

/// The `--memory` of all instances, for which the frames of these directories were made. An instance keeps its
/// frames when further ones join it, so the smallest directory counts.
fn memory_of_frames(used: &[&(PathBuf, ServerShape)]) -> u64 {
    let memories = used.iter().map(|(_, shape)| match shape.frames {
        None => shape.stored_frames / FRAMES_PER_SEGMENT * shape.segment_size,
        Some(_) => 0,
    });
    (memories.min().unwrap_or(0) * used.len() as u64).max(UNRECORDED_MEMORY)
}

impl SizeRequest<'_> {
    fn supply(&self) -> Result<Supply, Failure> {
        let has_tls = self.servers.iter().any(|(_, shape)| shape.has_tls);
        Supply::read(self.data, coordinator_bound(has_tls)).map_err(|error| {
            Failure::new(format_args!(
                "cannot read in /proc how much RAM is left: {error}; give --ram SIZE"
            ))
        })
    }

    /// The bytes that the frames in one instance's directory may take. Instances may have disks of their own.
    fn disk_for(&self, data: &Path, supply: &Supply) -> u64 {
        let device = claims::device_of(data);
        let sharing =
            self.servers.iter().filter(|(other, _)| claims::device_of(other) == device).count();
        let free =
            machine::free_space(machine::nearest_existing(data)).map_or(u64::MAX, |free| free.0);
        let allocated = data.join(FRAME_FILE).metadata().map_or(0, |file| file.blocks() * 512);
        let share = supply.disk_share(device, free) / sharing as u64;
        share.saturating_add(allocated).min(machine::file_limit().map_or(u64::MAX, |limit| limit.0))
    }
}
