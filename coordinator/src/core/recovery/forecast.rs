//! Predicts what the cluster would lack after the loss of a server, or of a whole failure domain.
//!
//! # Invariants
//! 1. Nothing of a lost server counts as room (rule `never-overstate-tolerance`).

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::{MasterStats, Shortage, ShortageKind};
use ramkeep_wire::memory::MemoryAccount;
use ramkeep_wire::plural;
use ramkeep_wire::ram::planned_data;
use ramkeep_wire::standby::{FREE_FOR_MOVES, lack_for_moves};

use super::capacity::{UNKNOWN_CAPACITY, placeable};
use super::text::{listed, only, size};
use super::view::RecoveryView;
use crate::core::view::LeaderView;

/// Of added `--memory`, about two thirds is room for a takeover.
const MEMORY_PER_ROOM: (u64, u64) = (3, 2);
/// A byte of data takes about this much RAM, in two logs with their dead entries.
const RAM_PER_DATA: u64 = 3;
/// A restart needs `1 / RESTART_MARGIN_DIVISOR` more frames than its copy, because backups keep some for heads.
const RESTART_MARGIN_DIVISOR: u64 = 4;
/// A backup needs `1 / FREE_FRAMES_DIVISOR` of its frames free, or it refuses logs that grow.
const FREE_FRAMES_DIVISOR: u64 = 4;

/// The size of a shortage, and its description.
type Lack = Option<(u64, String)>;

/// Servers that are lost at once, with a name for them.
type NamedLoss = (String, Vec<ServerId>);

/// The resources that the cluster lacks now, and for each kind the worst lack that one loss would cause.
pub(in crate::core) fn shortages(view: &LeaderView<'_>) -> Vec<Shortage> {
    let view = forecast_view(view);
    let (on_probation, masters): (Vec<_>, Vec<_>) =
        live_masters(&view).partition(|id| view.cuts.is_on_probation(*id));
    // A lone server stays on probation, and the operator must learn that it waits for backups.
    let writers = if masters.is_empty() { &on_probation } else { &masters };
    let mut all = Vec::from_iter(writers.iter().filter_map(|by| view.lacks_backups(*by)));
    let [(_, servers), (_, domains)] = losses(&view);
    for kind in [ShortageKind::Memory, ShortageKind::Backups, ShortageKind::Frames] {
        let of_server = worst(&view, kind, &servers, LossUnit::Server);
        // If each domain has one server, its loss is that of the server, which is reported already.
        let is_told = of_server.is_some() && domains.iter().all(|(_, gone)| gone.len() == 1);
        all.extend(of_server);
        all.extend(worst(&view, kind, &domains, LossUnit::Domain).filter(|_| !is_told));
    }
    all
}

/// The cluster without the backups that are on probation.
pub(super) fn forecast_view<'a>(view: &LeaderView<'a>) -> RecoveryView<'a> {
    let mut view = RecoveryView::new(view);
    view.backups.retain(|server, _| !view.cuts.is_on_probation(*server));
    view
}

fn live_masters(view: &RecoveryView<'_>) -> impl Iterator<Item = ServerId> {
    let all = view.state.servers().iter();
    all.filter(|(_, server)| server.roles.master && !server.is_crashed()).map(|(id, _)| id)
}

/// The losses that the cluster should ride out: that of each master, and that of each domain. A cluster without
/// copies has none.
pub(super) fn losses(view: &RecoveryView<'_>) -> [(LossUnit, Vec<NamedLoss>); 2] {
    let mut domains = BTreeMap::<String, Vec<ServerId>>::new();
    for (server, domain) in view.state.domains() {
        domains.entry(domain.to_string()).or_default().push(server);
    }
    // Nothing is left after the loss of the only domain.
    if domains.len() == 1 {
        domains.clear();
    }
    planted::hook!(FORECAST_IGNORES_DOMAINS => domains.clear());
    let masters = live_masters(view).filter(|id| !view.cuts.is_on_probation(*id));
    let servers = masters.map(|id| (format!("server {id}"), vec![id])).collect();
    let domains =
        domains.into_iter().map(|(name, gone)| (format!("domain {name}"), gone)).collect();
    [(LossUnit::Server, servers), (LossUnit::Domain, domains)]
        .map(|(unit, all)| (unit, if view.copies == 0 { Vec::new() } else { all }))
}

/// Whether [`shortages`] reports a lack of memory or of frames for this loss.
pub(super) fn shortage_after(
    view: &RecoveryView<'_>,
    gone: &[ServerId],
    unit: LossUnit,
) -> Option<ShortageKind> {
    let after = AfterLoss::of(view, gone)?;
    let mut kinds = [ShortageKind::Memory, ShortageKind::Frames].into_iter();
    kinds.find(|kind| after.lack(*kind, unit).is_some())
}

/// The memory or frames that the data of the servers in `gone` would lack, if they crashed.
pub(in crate::core) fn shortage_without(
    view: &LeaderView<'_>,
    gone: &[ServerId],
) -> Option<String> {
    let after = AfterLoss::of(&RecoveryView::new(view), gone)?;
    after.memory().or_else(|| after.frames()).map(|(_, text)| text)
}

/// What is lost at once.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LossUnit {
    Server,
    Domain,
}

/// The worst shortage of one kind among the `losses`, each of which has a name and its servers.
fn worst(
    view: &RecoveryView<'_>,
    kind: ShortageKind,
    losses: &[NamedLoss],
    unit: LossUnit,
) -> Option<Shortage> {
    let lacking = Vec::from_iter(losses.iter().filter_map(|(name, gone)| {
        let (amount, text) = AfterLoss::of(view, gone)?.lack(kind, unit)?;
        Some((amount, gone[0], name, text))
    }));
    let (_, server, name, text) =
        lacking.iter().max_by_key(|(amount, id, ..)| (*amount, Reverse(*id)))?;
    let (noun, verb) = match unit {
        LossUnit::Server => ("server", "crashes"),
        LossUnit::Domain => ("domain", "fails"),
    };
    let who = match &lacking[..] {
        [_] => (*name).clone(),
        all if all.len() == losses.len() => format!("any {noun}"),
        [(_, _, first, _), (_, _, second, _)] => {
            let other = if first == name { second } else { first };
            format!("{name} or {other}")
        }
        many => format!("{name} or one of {} other {noun}s", many.len() - 1),
    };
    Some(Shortage {
        kind,
        server: *server,
        is_now: false,
        text: format!("if {who} {verb}, {text}"),
    })
}

/// The cluster without some of its servers.
struct AfterLoss<'a> {
    view: RecoveryView<'a>,
    gone: &'a [ServerId],
    /// The data of the lost masters.
    data: MasterStats,
    account: MemoryAccount,
    /// The masters among which it would be divided.
    masters: Vec<ServerId>,
    /// The backups that a write needs once the servers have restarted.
    copies_at_restart: u8,
}

impl<'a> AfterLoss<'a> {
    /// `None` if no master among them has reported.
    fn of(view: &RecoveryView<'a>, gone: &'a [ServerId]) -> Option<Self> {
        let data =
            gone.iter().filter_map(|server| view.master_stats(*server)).reduce(MasterStats::and)?;
        let accounts = gone.iter().filter_map(|server| view.account(*server));
        let account = accounts.reduce(MemoryAccount::and)?;
        let copies_at_restart = view.copies;
        let mut view = view.clone();
        view.backups.retain(|server, _| !gone.contains(server));
        view.copies = view.state.required_backups(|server| view.backups.contains_key(&server));
        let servers = view.state.servers().iter();
        let ready = servers.filter(|(id, server)| server.is_ready_master() && !gone.contains(id));
        let masters = view.staying(ready.map(|(id, _)| id).collect(), 1);
        Some(Self { view, gone, data, account, masters, copies_at_restart })
    }

    fn lack(&self, kind: ShortageKind, unit: LossUnit) -> Lack {
        match kind {
            ShortageKind::Memory if unit == LossUnit::Domain => {
                self.memory().or_else(|| self.takeover()).or_else(|| self.standby_ram())
            }
            ShortageKind::Memory => self.memory().or_else(|| self.standby_ram()),
            ShortageKind::Backups => self.backups(),
            ShortageKind::Frames => self.frames(),
        }
    }

    fn free_memory(&self, master: ServerId) -> u64 {
        self.view.account(master).map_or(UNKNOWN_CAPACITY, |account| account.free)
    }

    fn memory_of(&self, master: ServerId) -> u64 {
        self.view.master_stats(master).map_or(0, |stats| stats.memory)
    }

    /// The free memory that the lost data needs on the remaining masters, with its sorted indexes.
    fn takes(&self) -> u64 {
        let heir = |master: &ServerId| Some((self.view.account(*master)?, self.memory_of(*master)));
        self.account
            .taken_among(self.masters.iter().filter_map(heir), self.view.state.segment_size())
    }

    fn total_free_memory(&self) -> u64 {
        self.masters.iter().map(|master| self.free_memory(*master)).sum()
    }

    /// The room that standbys would lack to take over, and to pass the data on.
    fn lack_for_takeover(&self) -> u64 {
        let masters =
            self.masters.iter().map(|master| (self.free_memory(*master), self.memory_of(*master)));
        lack_for_moves(self.takes(), masters)
    }

    /// A shortage of memory with this effect, and how to end it.
    fn lack_of_memory(&self, effect: &str) -> (u64, String) {
        let lacking = self.lack_for_takeover();
        let mut text = format!("{effect}: start another server");
        if let Some(each) =
            (lacking * MEMORY_PER_ROOM.0 / MEMORY_PER_ROOM.1).checked_div(self.masters.len() as u64)
        {
            let memory = each.div_ceil(1 << 20);
            // The RAM of a server holds its own log, the log that it stands by for, and buffers.
            let ram = 2 * memory + memory.div_ceil(4);
            text += &format!(
                ", or give each server about {ram} MiB more --ram ({memory} MiB more --memory, if you set that)"
            );
        }
        (lacking, text + &self.view.memory_advice(&[&self.masters, self.gone].concat()))
    }

    /// The part of the others' room that the lost data cannot count on.
    fn unusable_room(&self) -> u64 {
        // Each master can lose up to a segment: to its growing hash index, or because the next object is too large.
        let segments = self.masters.len() as u64 * self.view.segment_layout().0;
        // A master that gets too much evicts sorted indexes. Moves make room for them again, if the others have some.
        let for_indexes = self.account.sorted;
        // The room that moves need is enough for both.
        let memory: u64 = self.masters.iter().map(|master| self.memory_of(*master)).sum();
        segments.min(self.account.data).saturating_add(for_indexes).min(memory / FREE_FOR_MOVES)
    }

    fn memory(&self) -> Lack {
        let room = self.total_free_memory();
        // A sixteenth is the margin with which a recovery is planned.
        let takes = self.takes();
        let takes = takes.saturating_add(takes / 16).saturating_add(self.unusable_room());
        (takes > room).then(|| {
            self.lack_of_memory(&format!(
                "its data needs {} of memory, but the others have room for {}",
                size(takes),
                size(room)
            ))
        })
    }

    fn takeover(&self) -> Lack {
        let effect = "the other servers are too full for a takeover, so its keys may be down until its logs are replayed";
        (self.lack_for_takeover() > 0).then(|| self.lack_of_memory(effect))
    }

    /// Whether the data has outgrown the planned logs. Only the sums count, because a standby with little data of its
    /// own has RAM for a long log.
    fn standby_ram(&self) -> Lack {
        let mut taken: u64 = 0;
        let mut planned: u64 = 0;
        let masters = Vec::from_iter(live_masters(&self.view));
        for master in &masters {
            let Some(account) = self.view.account(*master) else { continue };
            let plan = self.view.detector.planned_log(*master).map(planned_data);
            taken = taken.saturating_add(account.taken());
            planned = planned
                .saturating_add(plan.unwrap_or(account.taken().saturating_add(account.free)));
        }
        let excess = taken.checked_sub(planned).filter(|excess| *excess > 0)?;
        let ram = (excess / masters.len() as u64).saturating_mul(RAM_PER_DATA).div_ceil(1 << 20);
        let text = format!(
            "a takeover may be slow, because the standbys lack the RAM for their masters' logs: start another server, \
             or give each server about {ram} MiB more --ram"
        );
        Some((excess, text))
    }

    fn backups(&self) -> Lack {
        let copies = usize::from(self.view.copies);
        let backups = &self.view.backups;
        let left = |master| backups.len() - usize::from(backups.contains_key(master));
        // Without a master, it is memory that lacks, and a new master would have all backups.
        let left = self.masters.iter().map(left).max().unwrap_or(backups.len());
        let lacking = copies.checked_sub(left).filter(|lacking| *lacking > 0)?;
        let mut text = format!(
            "too few servers remain to recover its data, because a master needs {} with a backup, \
             and would have {}: start {}",
            plural::count(copies, "other server"),
            only(left as u64),
            plural::count(lacking, "more server")
        );
        // After a stop of all servers, the minimum applies only when the wait for late ones is over.
        if (1..self.view.state.min_replicas().into()).contains(&left) {
            text += &format!(", or allow fewer copies with `ramkeep min-replicas {left}`");
        }
        Some((lacking as u64, text))
    }

    /// Whether the masters could replicate `bytes`. None is its own backup, and none replicates more
    /// than its memory holds. A lack of memory is reported separately.
    fn could_copy(&self, bytes: u64) -> bool {
        let mut left = bytes.min(self.total_free_memory());
        self.masters.iter().any(|master| {
            left = left
                .saturating_sub(self.free_memory(*master).min(self.view.placeable_bytes(*master)));
            left == 0
        })
    }

    /// A backup whose disk would be too small, because masters could not avoid it any more. Of three
    /// servers, each holds the logs of both others, however much room those have.
    fn outgrown_disk(&self, recovered_segments: u64) -> Option<ServerId> {
        let view = &self.view;
        let has_choice = |master| {
            let others = view.backups.len() - usize::from(view.backups.contains_key(master));
            others > view.copies.into()
        };
        if view.copies < view.state.replicas() || self.masters.iter().any(has_choice) {
            return None;
        }
        view.backups.keys().copied().find(|backup| {
            let Some(stats) = view.backup_stats(*backup).filter(|stats| stats.lacks_room) else {
                return false;
            };
            let others = self.masters.iter().chain(self.gone).filter(|master| *master != backup);
            let logs = others.filter_map(|master| view.master_stats(*master));
            let held: u64 = logs.map(|log| u64::from(log.segments)).sum();
            let frames = u64::from(stats.frames);
            held + recovered_segments.max(frames / FREE_FRAMES_DIVISOR) > frames
        })
    }

    /// The smallest backup, if the small backups lack the frames for the copies that cannot avoid them.
    ///
    /// A segment needs k different backups beside its master. Say that k is 2, and that two large servers and a small
    /// one are left. Each large master has only one large backup, so the small one must hold both their logs. The free
    /// frames of the large backups do not help.
    fn outgrown_small_backups(&self, recovered_segments: u64) -> Option<ServerId> {
        let view = &self.view;
        let (segment, copies) = view.segment_layout();
        let frames_of = |backup| Some((u64::from(view.backup_stats(backup)?.frames), backup));
        let mut backups = Vec::from_iter(view.shared_backups().into_iter().filter_map(frames_of));
        backups.sort_unstable_by(|one, other| other.cmp(one));
        let &(fewest, smallest) = backups.last()?;
        let is_outgrown = |count: usize| {
            let (large, small) = backups.split_at(count);
            let on_small = |master: ServerId| {
                let on_large = large.iter().filter(|(_, backup)| *backup != master).count();
                copies.saturating_sub(on_large as u64)
            };
            let of_log = |master: &ServerId| {
                let stats = view.master_stats(*master).unwrap_or_default();
                ((stats.live + stats.unused).div_ceil(segment) + 1) * on_small(*master)
            };
            // The lost data may go to a master that has the fewest large backups.
            let recovered = recovered_segments * on_small(large[0].1);
            let needed = self.masters.iter().map(of_log).sum::<u64>() + recovered;
            let frames: u64 = small.iter().map(|(frames, _)| frames).sum();
            // The lost log keeps its frames until it is recovered.
            needed + recovered_segments.max(frames / FREE_FRAMES_DIVISOR) > frames
        };
        // Beside more than k large backups, every master can avoid the small ones.
        let mut counts = (1..backups.len()).take(copies as usize);
        counts.any(|count| backups[count - 1].0 > fewest && is_outgrown(count)).then_some(smallest)
    }

    fn frames(&self) -> Lack {
        // More frames would not help, and the lack of backups is reported by itself.
        if self.backups().is_some() {
            return None;
        }
        let view = &self.view;
        let (segment, copies) = view.segment_layout();
        let backups = view.shared_backups();
        let free = view.free_frames_of(&backups);
        let segments = (self.data.live + self.data.unused).div_ceil(segment) + 1;
        // A degraded cluster has nowhere to replace the lost replicas.
        let lost = self.gone.iter().filter(|_| view.copies == view.state.replicas());
        let held: u64 =
            lost.filter_map(|server| Some(u64::from(view.backup_stats(*server)?.used))).sum();
        let needed = segments * copies + held;
        let lack = if placeable(&free, copies) < segments || free.iter().sum::<u64>() < needed {
            format!("the other backups have only {} free", listed(&free))
        } else if !self.could_copy(segments * segment) {
            "the masters that have memory for the data find too few on their backups".to_owned()
        } else if let Some(backup) = self.outgrown_disk(segments) {
            format!("the disk of server {backup} is too small for the logs of all others")
        } else if let Some(backup) = self.outgrown_small_backups(segments) {
            format!("server {backup} has too few for the logs that no other backup can take")
        } else if self.copies_at_restart > view.copies
            && placeable(&free, self.copies_at_restart.into())
                < segments + segments / RESTART_MARGIN_DIVISOR
        {
            format!(
                "a restart needs about {segments} on each other backup, and these have {} free",
                listed(&free)
            )
        } else {
            return None;
        };
        let advice = view.frames_advice(&[&backups, self.gone].concat());
        let text = format!(
            "its recovery needs {}, but {lack}: start another server, or restart one \
             with more --frames or more space under --data{advice}",
            plural::count(needed, "frame")
        );
        Some((needed, text))
    }
}
