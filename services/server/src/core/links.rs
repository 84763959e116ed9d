//! The connections over which a master replicates, and how the master learns that one has opened or closed.
//!
//! All workers share these connections: any worker sends messages, and worker 0 handles the acknowledgements.
//! [`super::ServerCore`] decides, under its lock, when to connect.
//!
//! # Invariants
//! 1. There is at most one connection to each backup, and only its acknowledgements reach the master. The old
//!    connection is removed, and the master is told, before a new one is added.
//! 2. Adding or removing a connection and telling the master are one atomic step. So the master never
//!    mistakes the end of one connection for the end of the next.
//! 3. A removed connection is closed before the next is added. The backup refuses messages that arrive late
//!    on the old connection.
//! 4. Lock order: `changes`, then the master's lock.

use std::ops::Deref;
use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;
use ramkeep_master::core::{Master, Sink};
use ramkeep_wire::backup::BackupRequest;
use ramkeep_wire::checksum::TailSum;
use ramkeep_wire::envelope::{self, HEADER_LEN, Header, Kind};
use ramkeep_wire::replicate::Replicate;
use ramkeep_wire::{Party, SegmentId, ServerId, postcards};

/// Size from which a replication message is checksummed once for all backups, and sent from the
/// segment's memory. Smaller ones are cheaper to copy and checksum for each backup.
const MIN_SHARED_BYTES: usize = 4 << 10;

/// The transport to one backup: a socket, or a connection of the simulator. Clones share the
/// connection.
pub trait LinkCarrier: Clone {
    /// Sends one envelope, which `build` appends. False: nothing more can be sent.
    fn send(&self, build: impl FnOnce(&mut Vec<u8>)) -> bool;
    /// Sends one envelope that consists of two buffers.
    fn send_parts(&self, prefix: &[u8], rest: &[u8]) -> bool {
        self.send(|out| {
            [prefix, rest].iter().for_each(|part| out.extend_from_slice(part));
        })
    }
    /// Closes the connection. The transport then reports the end to the core.
    fn close(&self);
}

#[derive(Clone, Debug)]
pub struct BackupLink<C> {
    pub(super) server: ServerId,
    number: u64,
    pub carrier: C,
}

/// The connections at one time, ordered by their numbers.
#[derive(Debug)]
pub struct LinkTable<C> {
    links: Vec<BackupLink<C>>,
    /// Each backup with its index in `links`, ordered.
    indexes: Vec<(ServerId, usize)>,
}

impl<C> LinkTable<C> {
    fn of(mut links: Vec<BackupLink<C>>) -> Arc<Self> {
        links.sort_by_key(|link| link.number);
        let mut indexes: Vec<_> = links.iter().map(|link| link.server).zip(0..).collect();
        indexes.sort_unstable();
        Arc::new(Self { links, indexes })
    }

    pub(super) fn numbered(&self, number: u64) -> Option<&BackupLink<C>> {
        let found = self.links.binary_search_by_key(&number, |link| link.number);
        self.links.get(found.ok()?)
    }

    fn to(&self, server: ServerId) -> Option<&BackupLink<C>> {
        let first = self.indexes.partition_point(|(known, _)| *known < server);
        let (known, index) = *self.indexes.get(first)?;
        (known == server).then(|| &self.links[index])
    }
}

impl<C> Deref for LinkTable<C> {
    type Target = [BackupLink<C>];

    fn deref(&self) -> &Self::Target {
        &self.links
    }
}

#[derive(Debug)]
pub struct BackupLinks<C> {
    links: ArcSwap<LinkTable<C>>,
    changes: Mutex<()>,
}

impl<C> Default for BackupLinks<C> {
    fn default() -> Self {
        Self { links: ArcSwap::new(LinkTable::of(Vec::new())), changes: Mutex::default() }
    }
}

impl<C: LinkCarrier> BackupLinks<C> {
    /// Adds a connection, which replaces any earlier one to `server`.
    pub fn add(&self, master: &Master, server: ServerId, number: u64, carrier: C) {
        let _guard = self.changes.lock();
        self.remove_locked(master, |link| link.server == server);
        let mut links = self.links.load().to_vec();
        assert!(
            links.iter().all(|link| link.number != number),
            "a connection's number is not reused"
        );
        let is_only = links.iter().all(|link| link.server != server);
        assert!(is_only || planted::is_any_planted(), "a backup has at most one connection");
        links.push(BackupLink { server, number, carrier });
        self.links.store(LinkTable::of(links));
        // Last, because another worker may send to the backup as soon as the master knows of it.
        master.link_up(server);
    }

    /// Closes and removes the connections that match `over`, and notifies the master.
    pub(super) fn remove(&self, master: &Master, over: impl Fn(ServerId, u64) -> bool) {
        let _guard = self.changes.lock();
        self.remove_locked(master, |link| over(link.server, link.number));
    }

    /// The caller must hold the `changes` lock.
    fn remove_locked(&self, master: &Master, over: impl Fn(&BackupLink<C>) -> bool) {
        let before = self.links.load();
        planted::hook!(KEEP_OLD_LINK => return);
        if !before.iter().any(&over) {
            return;
        }
        let (over, left): (Vec<_>, Vec<_>) = before.iter().cloned().partition(over);
        // First, so that no acknowledgement of these connections counts after `link_down`.
        self.links.store(LinkTable::of(left));
        for link in over {
            link.carrier.close();
            master.link_down(link.server);
        }
    }

    pub(super) fn is_current(&self, link: &BackupLink<C>) -> bool {
        self.links.load().numbered(link.number).is_some()
    }

    /// The current connections. Later changes do not show in the result.
    pub fn all(&self) -> Guard<Arc<LinkTable<C>>> {
        self.links.load()
    }

    /// Returns the leases of the master `me` to all backups.
    pub(super) fn return_leases(&self, me: ServerId) {
        let mut sink = LinkSink::new(me, self);
        for link in self.all().iter() {
            sink.send_request(link.server, &BackupRequest::ReturnLease { master: me });
        }
    }
}

impl<C> BackupLink<C> {
    /// The number of its outbound connection.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.number
    }
}

/// Sends the master's messages over the connections.
pub(super) struct LinkSink<'a, C> {
    me: ServerId,
    links: &'a BackupLinks<C>,
    /// The connections at the time of the first send. If one ends later, the master is told and
    /// sends its messages again.
    current: Option<Guard<Arc<LinkTable<C>>>>,
    lost: Vec<u64>,
    /// The checksums of large messages, by segment, offset and length.
    checksums: Vec<((SegmentId, u32, u32), TailSum)>,
}

impl<'a, C: LinkCarrier> LinkSink<'a, C> {
    pub(super) fn new(me: ServerId, links: &'a BackupLinks<C>) -> Self {
        Self { me, links, current: None, lost: Vec::new(), checksums: Vec::new() }
    }

    /// The numbers of the connections on which sending has failed.
    pub(super) fn into_lost(self) -> Vec<u64> {
        self.lost
    }

    fn send(&mut self, kind: Kind, to: ServerId, build: impl FnOnce(&mut Vec<u8>)) {
        self.send_with(kind, to, |carrier, header| {
            carrier.send(|out| {
                let start = envelope::begin(out, header);
                build(out);
                envelope::seal(out, start);
            })
        });
    }

    fn send_with(&mut self, kind: Kind, to: ServerId, send: impl FnOnce(&C, Header) -> bool) {
        let links = self.current.get_or_insert_with(|| self.links.links.load());
        // If the connection is gone, the master is about to be told.
        let Some(found) = links.to(to) else {
            return;
        };
        let to = Party::server(to);
        let from = Party::server(self.me);
        let header = Header::new(kind, found.number, to, from);
        if !send(&found.carrier, header) && !self.lost.contains(&found.number) {
            self.lost.push(found.number);
        }
    }

    fn sum(&mut self, message: &Replicate<'_>) -> TailSum {
        let name = (message.segment, message.offset, message.length);
        if let Some((_, sum)) = self.checksums.iter().find(|(known, _)| *known == name) {
            return *sum;
        }
        let sum = TailSum::of(message.bytes);
        self.checksums.push((name, sum));
        sum
    }

    fn send_request(&mut self, to: ServerId, request: &BackupRequest) {
        self.send(Kind::BackupRequest, to, |out| {
            out.extend_from_slice(&postcards::encode(request));
        });
    }
}

impl<C: LinkCarrier> Sink for LinkSink<'_, C> {
    fn replicate(&mut self, to: ServerId, message: &Replicate<'_>) {
        if message.bytes.len() < MIN_SHARED_BYTES {
            return self.send(Kind::Replicate, to, |out| message.write(out));
        }
        let sum = self.sum(message);
        self.send_with(Kind::Replicate, to, |carrier, header| {
            let mut prefix = Vec::with_capacity(HEADER_LEN + Replicate::HEADER_LEN);
            envelope::begin(&mut prefix, header);
            message.write_header(&mut prefix);
            envelope::seal_front(&mut prefix, Some(sum));
            carrier.send_parts(&prefix, message.bytes)
        });
    }

    fn free(&mut self, to: ServerId, segments: Vec<SegmentId>) {
        let master = self.me;
        self.send_request(to, &BackupRequest::Free { master, segments });
    }

    fn keep(&mut self, to: ServerId, segments: Vec<SegmentId>) {
        let master = self.me;
        self.send_request(to, &BackupRequest::Keep { master, segments });
    }
}
