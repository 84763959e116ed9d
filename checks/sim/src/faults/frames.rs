//! Faults of frames: flipped bits, old pages, lent pages that fail between two reads, and damage to all
//! but one replica of each segment of a dead master.
//!
//! # Invariants
//! 1. A machine with damaged frames counts as lost from then on.
//! 2. A master with only one good replica of each segment loses no more until it is recovered.

use std::collections::BTreeMap;

use ramkeep_backup::layout::HEADER;
use ramkeep_backup::{Area, FailedPage, FrameStore, PageFailure};
use ramkeep_wire::backup::ReplicaInfo;
use ramkeep_wire::{SegmentId, ServerId};

use super::Faults;
use crate::inspect::is_master;
use crate::rng::Rng;
use crate::world::{Death, Disk, World};
use crate::{inspect, promise};

/// Bounds of the reads before a lent page fails. A lookup makes two, and a segment takes dozens.
const EARLIER_READS: [u64; 4] = [2, 8, 40, 200];

impl Faults {
    /// Plans the failure of a page of the replicas that a standby has adopted, or else of those that it
    /// follows. The draws come from `rng`.
    pub(crate) fn fail_lent_page(
        &self,
        world: &mut World,
        rng: &mut Rng,
        machine: usize,
    ) -> Option<()> {
        // Beyond the promise, no intact replica may be left.
        let standby = world.master(machine).filter(|_| !self.beyond)?;
        let master = if let Some((crashed, _)) = standby.store().absorbing() {
            crashed
        } else {
            let (followed, _) = rng.pick(&standby.standby_claims())?;
            // A living master frees the damaged replica, so that copy is lost.
            self.may_damage_frame(world, machine).then(|| world.damaged.insert(machine))?;
            followed
        };
        let most = *rng.choose(&EARLIER_READS);
        let earlier_reads = rng.below(0..most);
        let failure = PageFailure { master, earlier_reads, byte: rng.bits() as usize };
        world.backup(machine)?.store().fail_lent_page(failure);
        Some(())
    }

    /// Returns whether a lent page of a machine has failed. A loan is a copy here, so its frame loses the
    /// page too, if the promise allows. Otherwise the repair may read that frame.
    pub(crate) fn observe_failed_page(&self, world: &mut World, machine: usize) -> bool {
        let failed = world.backup(machine).and_then(|backup| backup.store().take_failed_page());
        let Some(page) = failed else {
            return false;
        };
        let address = world.machines[machine].address.clone();
        world.log(format_args!("-- a lent page of {address} has become zeros: {page:?}"));
        if self.may_damage_frame(world, machine) {
            world.damaged.insert(machine);
            erase(world, machine, &page);
        }
        true
    }

    /// In a run with disks, only the plan of power failures takes copies.
    fn may_damage_frame(&self, world: &World, machine: usize) -> bool {
        world.frame_disks.is_empty() && self.may_damage(world, machine)
    }

    /// Flips bits in one backup's frames. Beyond the promise, certificates are spared: the previous
    /// certificate is valid too, so the last replica of a head would get shorter undetectably (seed
    /// 3523).
    pub(super) fn damage(&mut self, world: &mut World) -> Option<()> {
        let machine = self.pick(world, |world, m| world.backup(m).is_some())?;
        if !self.may_damage(world, machine) {
            return None;
        }
        world.damaged.insert(machine);
        let flips = self.rng.below(1..40);
        let beyond = self.beyond;
        let rng = &mut self.rng;
        world.with_server(machine, |node, _| {
            let Some(mut backup) = node.backup() else {
                return;
            };
            let geometry = backup.store().geometry();
            let used = (backup.stats().used + 2).min(geometry.frames());
            for _ in 0..flips {
                let frame = Area::Frame(rng.below(0..u64::from(used)) as u32);
                let mut offset = rng.index(geometry.frame_len());
                if beyond && offset < HEADER {
                    offset += HEADER;
                }
                let bit = rng.below(0..8) as u8;
                backup.store_mut().flip(frame, offset, bit);
            }
        })?;
        let address = world.machines[machine].address.clone();
        world.log(format_args!("-- {flips} bits of {address}'s frames flip"));
        Some(())
    }

    /// A backup is killed and comes back, in the same boot, with some frames as they were earlier.
    pub(super) fn old_pages(&mut self, world: &mut World) -> Option<()> {
        let machine = self.pick(world, World::has_frames)?;
        let boot = world.boot(machine);
        let known = self.older.get(&machine).is_some_and(|(of, _)| *of == boot);
        if !known || self.rng.percent(30) {
            let store = world.copy_frames(machine)?;
            self.older.insert(machine, (boot, store));
            return None;
        }
        if !self.may_lose(world, &[machine]) || !self.may_damage(world, machine) {
            return None;
        }
        world.damaged.insert(machine);
        self.kill_and_restart(world, machine, Death::Kill)?;
        let (_, older) = self.older.get(&machine)?;
        let Disk::Frames(frames) = &mut world.machines[machine].disk else {
            return None;
        };
        let all = (0..frames.geometry().frames()).map(Area::Frame);
        let changed: Vec<Area> =
            all.filter(|area| frames.bytes(*area) != older.bytes(*area)).collect();
        let percent = *self.rng.choose(&[5, 30, 100]);
        let mut count = 0;
        for area in changed {
            if self.rng.percent(percent) {
                frames.bring_back(older, area);
                count += 1;
            }
        }
        let address = world.machines[machine].address.clone();
        world.log(format_args!("-- {count} frames of {address} are as they were"));
        Some(())
    }

    /// The next master that is declared crashed keeps one copy of each segment.
    pub(super) fn spoil_next(&mut self, world: &mut World) -> Option<()> {
        self.spoils = true;
        let machine = self.pick(world, is_master)?;
        if !self.may_lose(world, &[machine]) || !self.may_kill_masters(1) {
            return None;
        }
        self.kill_and_restart(world, machine, Death::Kill)
    }

    /// Damages the replicas of a master that was just declared crashed, if that fault is pending.
    pub fn crash_decided(&mut self, world: &mut World, master: ServerId) {
        let Some(state) = inspect::recorded(world) else {
            return;
        };
        let lost = promise::lost(world, &state, master, &world.wiped);
        let whole = lost.copies() == 0 && !inspect::tablets(&state, master).is_empty();
        if std::mem::take(&mut self.spoils) && whole {
            spoil(world, &mut self.rng, master);
        }
    }
}

/// Damages a master's replicas, except one valid replica of each segment.
pub fn spoil(world: &mut World, rng: &mut Rng, master: ServerId) {
    let Some(record) =
        inspect::recorded(world).and_then(|state| inspect::master_record(&state, master))
    else {
        return;
    };
    let mut copies: BTreeMap<SegmentId, Vec<(usize, ReplicaInfo)>> = BTreeMap::new();
    for held in inspect::held(world, master) {
        for (info, _) in held.replicas {
            copies.entry(info.segment).or_default().push((held.machine, info));
        }
    }
    let mut count = 0;
    for (segment, copies) in copies {
        let closed = copies.iter().any(|(_, info)| info.closed);
        let recorded = record.epochs.get(&segment).copied().unwrap_or_default();
        let counts = |(machine, info): &&(usize, ReplicaInfo)| match closed {
            true => info.closed,
            false => info.epoch >= recorded && info.boot == world.boot(*machine),
        };
        let honest: Vec<usize> = copies.iter().filter(counts).map(|(at, _)| *at).collect();
        if honest.is_empty() {
            continue;
        }
        let survivor = *rng.choose(&honest);
        for (machine, info) in copies.iter().filter(|(at, _)| *at != survivor) {
            count += usize::from(flip_replica(world, rng, *machine, info).is_some());
        }
    }
    world.spoiled.insert(master);
    world.log(format_args!(
        "-- {count} replicas of {master:?} are damaged, one of each segment is left"
    ));
}

fn flip_replica(
    world: &mut World,
    rng: &mut Rng,
    machine: usize,
    info: &ReplicaInfo,
) -> Option<()> {
    let flips = (0..rng.below(1..4)).map(|_| {
        let offset = rng.index(info.length.max(1) as usize);
        (offset, rng.below(0..8) as u8)
    });
    let flips: Vec<(usize, u8)> = flips.collect();
    flip(world, machine, info.master, info.segment, &flips)
}

/// Erases the page of a loan from the replica on a machine, if that is still there.
pub fn erase(world: &World, machine: usize, page: &FailedPage) -> Option<()> {
    let mut backup = world.backup(machine)?;
    let area = backup.area_of(page.master, page.segment)?;
    backup.store_mut().erase(area, HEADER + page.bytes.start..HEADER + page.bytes.end);
    Some(())
}

/// Flips bits of the replica of a segment on a machine, if there is one: offset in the segment, and
/// bit.
pub fn flip(
    world: &mut World,
    machine: usize,
    master: ServerId,
    segment: SegmentId,
    bits: &[(usize, u8)],
) -> Option<()> {
    world.with_server(machine, |node, _| {
        let Some(mut backup) = node.backup() else {
            return;
        };
        let Some(area) = backup.area_of(master, segment) else {
            return;
        };
        for (offset, bit) in bits {
            backup.store_mut().flip(area, HEADER + offset, *bit);
        }
    })
}
