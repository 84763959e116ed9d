//! Chooses the servers that keep a mirror of the journal, and sends them its bytes.
//!
//! # Invariants
//! 1. One part with bytes is in flight to a server. If it gets no answer, an empty part asks how far
//!    the server is, so a narrow link does not fill with repeats.
//! 2. A server that takes too long is not awaited for a while, so a sick disk or link delays the
//!    cluster once, and not at each decision.

use std::collections::BTreeMap;

use paxos::{Entry, Slot, Snapshot};
use ramkeep_wire::coordinator::ServerState;
use ramkeep_wire::mirror::{MAX_MIRROR_PART, MirrorId, MirrorPart, MirrorProgress};
use ramkeep_wire::{Ballot, ListVersion, Micros, ServerId};

use crate::core::view::LeaderView;
use crate::limits::{
    MAX_MIRRORS, MIRROR_EXCUSE, MIRROR_FLUSH_INTERVAL, MIRROR_POLL_BACKOFF, MIRROR_SLACK,
    MIRROR_TIMEOUT, ORDER_BACKOFF,
};
use crate::mirror::{MirrorKeys, MirrorRecord, MirrorWriter};
use crate::state::State;

/// What the leader needs of the mirrors.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wanted {
    /// The slot that should be on their disks as soon as possible.
    pub(super) saved: Option<Slot>,
    /// The last published slot, which they should learn in time.
    pub(super) published: Slot,
}

/// The bytes that this leader sends to all mirrors.
#[derive(Debug)]
struct MirrorSource {
    id: MirrorId,
    writer: MirrorWriter,
    image_bytes: usize,
    last: Slot,
}

/// The leader's view of one server's mirror.
#[derive(Debug, Default)]
struct RemoteMirror {
    /// Whether the server knows its id. Until then it refuses orders.
    is_listening: bool,
    /// Whether its disk is known to hang, or it is on probation and out of reach.
    is_sick: bool,
    /// The bytes that it has of the source.
    received: usize,
    /// The last slot on its disk.
    saved: Slot,
    /// The published slot that it knows.
    published: Slot,
    is_in_flight: bool,
    /// When the last part was sent or answered.
    last: Micros,
    /// The parts since its last progress.
    retries: u32,
    /// Until when it is not awaited.
    excused_until: Option<Micros>,
}

impl RemoteMirror {
    fn is_awaited(&self) -> bool {
        self.is_listening && !self.is_sick && self.excused_until.is_none()
    }

    fn due(&self, source: &MirrorSource, wanted: Wanted) -> Option<Micros> {
        let lacks_bytes = self.received < source.writer.bytes().len();
        let is_urgent = wanted.saved > Some(self.saved);
        if !self.is_listening {
            None
        } else if self.is_in_flight {
            Some(self.last + ORDER_BACKOFF.delay(self.retries))
        } else if lacks_bytes && self.retries == 0 && (is_urgent || self.is_partway(source)) {
            Some(self.last)
        } else if is_urgent {
            Some(self.last + MIRROR_POLL_BACKOFF.delay(self.retries))
        } else {
            // Client leases come and go all the time, and are not worth a sync each.
            let is_behind = lacks_bytes || self.published < wanted.published;
            is_behind.then_some(self.last + MIRROR_FLUSH_INTERVAL)
        }
    }

    /// Whether more than a whole part is left to send.
    fn is_partway(&self, source: &MirrorSource) -> bool {
        source.writer.bytes().len() - self.received > MAX_MIRROR_PART
    }
}

/// The mirrors of a leader.
#[derive(Debug, Default)]
pub(super) struct Mirrors {
    source: Option<MirrorSource>,
    remotes: BTreeMap<ServerId, RemoteMirror>,
    /// The server list from which `remotes` were chosen.
    list: ListVersion,
}

impl Mirrors {
    /// Follows the server list, and ends the excuses that have run out.
    pub(super) fn follow(&mut self, view: &LeaderView<'_>) {
        let state = view.state;
        if std::mem::replace(&mut self.list, state.list_version()) != state.list_version() {
            let mut known = std::mem::take(&mut self.remotes);
            let chosen = choose(state).map(|id| (id, known.remove(&id).unwrap_or_default()));
            self.remotes = chosen.collect();
        }
        for (id, remote) in &mut self.remotes {
            let is_up = state.live_server(*id).is_ok_and(|found| found.state == ServerState::Up);
            remote.is_listening |= is_up || view.detector.heartbeat(*id).is_some();
            let links = view.cuts.links(*id);
            remote.is_sick = view.checkups.disks.is_slow(*id)
                || links.is_some_and(|links| {
                    links.is_on_probation()
                        && (links.is_unreachable() || view.checkups.fault_of(*id).is_some())
                });
            remote.excused_until.take_if(|until| *until <= view.now);
        }
    }

    /// Begins a source with an image, if there is none or its decisions have outgrown it.
    pub(super) fn renew(&mut self, view: &LeaderView<'_>, ballot: Ballot, applied: Slot) {
        let is_good = |source: &MirrorSource| {
            source.writer.bytes().len() <= 2 * source.image_bytes + MIRROR_SLACK
        };
        if self.source.as_ref().is_some_and(is_good) {
            return;
        }
        let (Some(constants), Some(group)) = (view.state.constants(), view.node.group()) else {
            return;
        };
        let mut writer = MirrorWriter::new(MirrorKeys::new(group.id, &constants.secrets));
        let state = view.state.to_bytes().into();
        let snapshot = Snapshot { slot: applied, group: group.clone(), state };
        writer.append(&MirrorRecord::Snapshot(snapshot));
        self.source = Some(MirrorSource {
            id: MirrorId { ballot, slot: applied.0 },
            image_bytes: writer.bytes().len(),
            writer,
            last: applied,
        });
        self.remotes.values_mut().for_each(|remote| remote.received = 0);
    }

    pub(super) fn append(&mut self, slot: Slot, entry: &Entry) {
        if let Some(source) = &mut self.source {
            assert_eq!(source.last.next(), slot, "a leader applies every slot");
            source.writer.append(&MirrorRecord::Decided(slot, entry.clone()));
            source.last = slot;
        }
    }

    /// Whether every awaited mirror has `slot` on its disk.
    pub(super) fn all_have(&self, slot: Slot) -> bool {
        self.remotes.values().all(|remote| !remote.is_awaited() || remote.saved >= slot)
    }

    /// Whether some mirror has `slot` on its disk, and each awaited one among `servers`.
    pub(super) fn these_have(&self, servers: &[ServerId], slot: Slot) -> bool {
        let mut named = servers.iter().filter_map(|server| self.remotes.get(server));
        named.all(|remote| !remote.is_awaited() || remote.saved >= slot)
            && self.remotes.values().any(|remote| remote.saved >= slot)
    }

    pub(super) fn excuse_those_without(&mut self, now: Micros, slot: Slot) {
        for (server, remote) in &mut self.remotes {
            if remote.is_awaited() && remote.saved < slot {
                tracing::warn!(%server, waited = ?MIRROR_TIMEOUT,
                    "a coordinator is missing, and this server has not saved the decisions in its \
                     place: going on without it. Check its disk and its link");
                remote.excused_until = Some(now + MIRROR_EXCUSE);
            }
        }
    }

    /// The parts that are due. They count as sent.
    pub(super) fn poll(
        &mut self,
        view: &LeaderView<'_>,
        wanted: Wanted,
    ) -> Vec<(ServerId, MirrorPart)> {
        let Some(source) = &self.source else { return Vec::new() };
        let all = source.writer.bytes();
        let mut parts = Vec::new();
        for (server, remote) in &mut self.remotes {
            if remote.due(source, wanted).is_none_or(|due| view.now < due) {
                continue;
            }
            let start = remote.received;
            let end =
                if remote.is_in_flight { start } else { all.len().min(start + MAX_MIRROR_PART) };
            remote.retries += u32::from(remote.is_in_flight);
            remote.is_in_flight = true;
            remote.last = view.now;
            let part = MirrorPart {
                id: source.id,
                offset: start as u64,
                bytes: all[start..end].to_vec(),
                through: (end == all.len()).then_some(source.last.0),
                published: wanted.published.0,
                lineage: view.state.lineage().clone(),
            };
            parts.push((*server, part));
        }
        parts
    }

    pub(super) fn answered(
        &mut self,
        now: Micros,
        server: ServerId,
        part: &MirrorPart,
        progress: MirrorProgress,
    ) {
        let (Some(source), Some(remote)) = (&self.source, self.remotes.get_mut(&server)) else {
            return;
        };
        let before = (remote.received, remote.saved);
        // An offset in an earlier source means nothing in this one.
        if part.id == source.id {
            remote.received = progress.received.min(source.writer.bytes().len() as u64) as usize;
        }
        // A rescue reuses the numbers of lost slots, so a slot of another era proves nothing.
        if progress.saved.era == part.lineage.era {
            remote.saved = remote.saved.max(Slot(progress.saved.slot));
        }
        remote.published = remote.published.max(Slot(part.published));
        // A poll of a disk that still works, and a server that takes no bytes, both back off.
        let is_waited_for = !part.bytes.is_empty() || remote.saved < source.last;
        let has_stalled = is_waited_for && (remote.received, remote.saved) <= before;
        remote.retries = if has_stalled { remote.retries.saturating_add(1) } else { 0 };
        remote.is_in_flight = false;
        remote.last = now;
    }

    pub(super) fn due(&self, wanted: Wanted) -> Option<Micros> {
        let source = self.source.as_ref()?;
        self.remotes.values().filter_map(|remote| remote.due(source, wanted)).min()
    }
}

/// The servers that keep a mirror: backups, because they have directories, from as many failure
/// domains as possible. Older ones come first, so the choice seldom changes. In a cluster without
/// backups, masters keep mirrors in memory, where those last as long as their data.
fn choose(state: &State) -> impl Iterator<Item = ServerId> {
    let mut taken = BTreeMap::new();
    let mut ranked = Vec::new();
    let has_backups = state.servers().live().any(|(_, server)| server.roles.backup);
    for (id, server) in
        state.servers().live().filter(|(_, server)| server.roles.backup || !has_backups)
    {
        let in_domain = taken.entry(state.domain_of(id, server)).or_insert(0);
        *in_domain += 1;
        ranked.push((server.state == ServerState::Joining, *in_domain, id));
    }
    ranked.sort_unstable();
    ranked.into_iter().take(MAX_MIRRORS).map(|(_, _, id)| id)
}
