//! The event loop of a worker: finds the sources that are ready, and gives each a turn.
//!
//! While traffic is dense the loop polls. One `epoll_wait` covers all sockets, and the rings that
//! had traffic lately need no system call.
//!
//! A round takes the ready sources in groups of eight. If the second of three groups uses up the
//! round's budget, the third waits, and servers that became ready meanwhile overtake it:
//!
//! ```text
//! round 1   receive 1..8, prefetch, handle, send │ the same for 9..16 │ cut short
//! round 2   servers and timers │ clients 17..20 │ clients that became ready since
//! ```
//!
//! A connection whose replies wait for backups may have a *deadline*, which a round of fifty clients
//! would miss. While there is one, each group of clients is followed by a few *urgent* rounds, which
//! are only for servers, timers and such connections.
//!
//! # Invariants
//! 1. A source has at most one turn in a round.
//! 2. Rings that a source waits for are polled, or their doorbell is armed.
//! 3. Every socket but the lone one is in epoll. The loop sleeps without polled rings and without a
//!    lone socket.
//! 4. A round begins with a check of epoll if the last check is [`EPOLL_MICROS`] old.
//! 5. A key may be reused while a waker still names it. That only gives a needless turn.
//! 6. However many clients are ready, timers and other servers wait for [`ROUND_MICROS`] and a few
//!    groups at most. So a busy server still sends heartbeats. Clients keep their order.
//! 7. A round ends with the turn in which its clients reach [`MAX_WORK`], also within a group.

use std::collections::VecDeque;
use std::io;
use std::mem::{MaybeUninit, replace, take};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ramkeep_memory::Awaited;
use ramkeep_wire::Micros;
use ramkeep_wire::limits::MAX_WORK;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::time::Timespec;
use slab::Slab;

use super::alarm::LoopAlarm;
use super::inbox::{LoopInbox, LoopMessage};
use super::{EventSource, NextTurn};
use crate::net::clock;
use crate::net::polling::{MAX_EMPTY_POLLS, PollMode, PollPolicy, is_core_busy, pause};
use crate::net::transport::socket::Socket;
use crate::net::transport::stream::Stream;
use crate::protocol::service::PrefetchStep;
use crate::protocol::wake::Wake;

/// Time between two checks of epoll while no socket in it has traffic, in microseconds.
const EPOLL_MICROS: u64 = 50;
/// After traffic on a socket, every poll checks epoll for this many microseconds.
const SOCKETS_HOT_MICROS: u64 = 200;
/// The time limit of a round, in microseconds. The remaining sources begin the next round.
const ROUND_MICROS: u64 = 10_000;
/// The time of rounds is published in steps of this size, because the workers' counters share a cache line.
const BUSY_STEP_MICROS: u64 = 1_000;
/// The limit on bytes from clients in a round: less than an outbound connection sends in a turn.
/// Otherwise many writers outrun replication, and the worker does little but refuse their writes.
const ROUND_BYTES: usize = 128 << 10;
/// A socket is *lone* after this many arrivals in a row without a sleep. It is then read directly.
const ARRIVALS_ALONE: u32 = 16;
/// Sockets that one check of epoll reports.
const MAX_EVENTS: usize = 256;
/// The maximum number of epoll checks in a row. With several, the event of a server does not wait
/// behind those of all clients.
const MAX_CHECKS: usize = 16;
/// Sources that take each step of their turns together. The code of a step then stays in the cache,
/// and their lookups wait for memory at the same time. Each may borrow buffers meanwhile.
const GROUP: usize = 8;
/// Urgent rounds between two groups of clients: to send to the backups, to wait, to take each of two
/// acknowledgements, and to reply.
const URGENT_ROUNDS: u32 = 5;
/// The key of the loop's own descriptors, which only end its sleep.
const NO_SOURCE: usize = usize::MAX;
const ARRIVALS: EventFlags = EventFlags::IN.union(EventFlags::RDHUP).union(EventFlags::ET);

/// A source, with its scheduling state.
struct LoopEntry {
    source: Box<dyn EventSource>,
    wake: Wake,
    next: NextTurn,
    deadline: Option<Micros>,
    /// Empty polls of its rings or its lone socket since its last turn.
    empty_polls: u32,
    has_rings: bool,
    is_client: bool,
    is_ready: bool,
    is_polled: bool,
    is_timed: bool,
    /// Since when each of its turns has ended with [`NextTurn::At`].
    timed_since: Option<Micros>,
    is_woken: bool,
    /// Epoll has reported the socket, which has no rings, since the last turn.
    has_event: bool,
    /// Epoll has reported the end of the socket.
    has_ended: bool,
    /// Epoll also reports writability. A Unix socket does so after each read of its peer.
    reports_writable: bool,
}

impl LoopEntry {
    fn stream(&self) -> Option<&Stream> {
        self.source.socket().map(Socket::stream)
    }

    #[inline]
    fn make_ready(&mut self, key: usize, ready: &mut Vec<usize>) {
        if !replace(&mut self.is_ready, true) {
            ready.push(key);
        }
    }

    /// Whether the rings are ready for the source. If `arms`, also arms their doorbells.
    #[inline]
    fn poll_rings(&self, arms: bool) -> bool {
        let rings = self.stream().and_then(Stream::rings);
        let (Some(rings), NextTurn::When { bytes, writable }) = (rings, self.next) else {
            return false;
        };
        let mut awaited = bytes
            .then_some(Awaited::Bytes)
            .into_iter()
            .chain(writable.then_some(Awaited::Writable));
        if arms { rings.arm(awaited) } else { awaited.any(|what| rings.has(what)) }
    }
}

/// The state of one worker.
pub(super) struct EventLoop {
    entries: Slab<LoopEntry>,
    /// The keys of the sources that have a turn in the next round.
    ready: Vec<usize>,
    /// The last round was cut short.
    ended_early: bool,
    /// The rounds that are left before the next group of clients.
    urgent_rounds: u32,
    /// The keys of the sources whose rings are polled.
    polled: Vec<usize>,
    /// The socket that received last, and how often in a row.
    arrivals: (usize, u32),
    lone: Option<usize>,
    /// Bytes that were received in this round.
    received: usize,
    /// The largest read from one client in this round.
    largest: usize,
    epoll: OwnedFd,
    next_epoll: u64,
    sockets_hot_until: u64,
    /// The keys of the sources that wait for a deadline. `first_due` is no later than any of them.
    timed: Vec<usize>,
    first_due: Micros,
    /// The deadlines of sources with their keys, the first in front. Most are withdrawn before they are due.
    deadlines: VecDeque<(Micros, usize)>,
    alarm: LoopAlarm,
    inbox: Arc<LoopInbox>,
    messages: Vec<LoopMessage>,
}

impl EventLoop {
    pub(super) fn new(inbox: Arc<LoopInbox>) -> io::Result<Self> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let alarm = LoopAlarm::new()?;
        for own in [&alarm.fd, &inbox.bell] {
            epoll::add(&epoll, own, event_data(NO_SOURCE), ARRIVALS)?;
        }
        Ok(Self {
            entries: Slab::new(),
            ready: Vec::new(),
            ended_early: false,
            urgent_rounds: 0,
            polled: Vec::new(),
            arrivals: (NO_SOURCE, 0),
            lone: None,
            received: 0,
            largest: 0,
            epoll,
            next_epoll: 0,
            sockets_hot_until: 0,
            timed: Vec::new(),
            first_due: Micros::NEVER,
            deadlines: VecDeque::new(),
            alarm,
            inbox,
            messages: Vec::new(),
        })
    }

    /// Runs until [`LoopMessage::Stop`]. Adds the time of its rounds to `busy_us`.
    pub(super) fn run(mut self, mode: PollMode, busy_us: &AtomicU64) {
        let mut now = clock::now();
        let mut policy = PollPolicy::new(mode, now);
        let mut round = Vec::new();
        let mut uncounted_us = 0;
        while !self.inbox.has_messages() || self.drain_inbox() {
            self.poll_once(now, policy.should_poll(now));
            if self.ready.is_empty() {
                if policy.should_poll(now) {
                    pause();
                } else {
                    self.sleep();
                }
                now = clock::now();
                continue;
            }
            policy.traffic(now);
            self.run_round(&mut round, now.0 + ROUND_MICROS);
            let began = replace(&mut now, clock::now());
            uncounted_us += now.0 - began.0;
            if uncounted_us >= BUSY_STEP_MICROS {
                busy_us.fetch_add(take(&mut uncounted_us), Ordering::Relaxed);
            }
            policy.start(now);
            policy.record_load(self.polled.len(), take(&mut self.received));
            policy.record_arrival_size(take(&mut self.largest));
        }
    }

    /// Gives the ready sources their turns, until the microsecond `until`. `round` is empty.
    #[inline]
    fn run_round(&mut self, round: &mut Vec<usize>, until: u64) {
        let is_urgent = self.urgent_rounds > 0;
        if is_urgent {
            self.begin_urgent_round(round);
        } else {
            std::mem::swap(round, &mut self.ready);
        }
        // At least one client has its turn in each round that is not urgent.
        let mut at_least = 0;
        if take(&mut self.ended_early) {
            let is_client = |key: &usize| self.entries[*key].is_client;
            // The sort is stable: servers come first, and clients keep their order (invariant 6).
            round.sort_by_key(is_client);
            at_least = round.partition_point(|key| !is_client(key));
        }
        let mut done = 0;
        let mut client_bytes = 0;
        let mut work = 0;
        while done < round.len() {
            let keys = self.receive_group(&round[done..], &mut client_bytes);
            let (began, given) = self.give_turns(keys, &mut work);
            done += given;
            let is_long = began.0 >= until || client_bytes >= ROUND_BYTES || work >= MAX_WORK;
            let hurries = !is_urgent && !self.deadlines.is_empty() && done < round.len();
            if (is_long || hurries) && done > at_least {
                if hurries {
                    self.urgent_rounds = URGENT_ROUNDS;
                }
                // The rest goes before the sources that have had their turn, or it could starve.
                self.ready.splice(..0, round[done..].iter().copied());
                self.ended_early = true;
                break;
            }
        }
        round.clear();
    }

    /// Takes the ready sources that have a deadline, and those for which these wait.
    fn begin_urgent_round(&mut self, round: &mut Vec<usize>) {
        self.urgent_rounds -= 1;
        self.next_epoll = 0;
        let is_urgent = |entry: &LoopEntry| !entry.is_client || entry.deadline.is_some();
        round.extend(self.ready.extract_if(.., |key| is_urgent(&self.entries[*key])));
        // The server that has to answer may be waiting for this core.
        if round.is_empty() && !is_core_busy(clock::now()) {
            pause();
        }
    }

    /// Handles all messages in the inbox. Returns false if the loop must stop.
    fn drain_inbox(&mut self) -> bool {
        let mut messages = take(&mut self.messages);
        self.inbox.take(&mut messages);
        for message in messages.drain(..) {
            let key = match message {
                LoopMessage::Add(source, wake) => self.add(source, wake),
                LoopMessage::Woken(key) => key,
                LoopMessage::Stop => return false,
            };
            if let Some(entry) = self.entries.get_mut(key) {
                entry.is_woken = true;
                entry.make_ready(key, &mut self.ready);
            }
        }
        self.messages = messages;
        true
    }

    fn add(&mut self, source: Box<dyn EventSource>, wake: Wake) -> usize {
        wake.forward_to(self.inbox.waker(self.entries.vacant_key()));
        let key = self.entries.insert(LoopEntry {
            has_rings: source.socket().is_some_and(|socket| socket.stream().rings().is_some()),
            is_client: source.is_client(),
            source,
            wake,
            next: NextTurn::Soon,
            deadline: None,
            empty_polls: 0,
            is_ready: false,
            is_polled: false,
            is_timed: false,
            timed_since: None,
            is_woken: false,
            has_event: false,
            has_ended: false,
            reports_writable: false,
        });
        self.watch(key);
        key
    }

    /// Puts a source's socket into epoll, which then reports what has arrived before.
    fn watch(&mut self, key: usize) {
        let entry = &mut self.entries[key];
        let Some(stream) = entry.stream() else { return };
        let mut flags = ARRIVALS;
        flags.set(EventFlags::OUT, entry.reports_writable);
        if let Err(error) = epoll::add(&self.epoll, stream.fd(), event_data(key), flags) {
            tracing::warn!(%error, "closed a connection that the system cannot watch");
            stream.shutdown(std::net::Shutdown::Both);
            entry.has_ended = true;
            entry.make_ready(key, &mut self.ready);
        }
    }

    /// Stops watching a source's socket, in epoll or as the lone one.
    fn unwatch(&mut self, key: usize) {
        self.lone.take_if(|lone| *lone == key);
        if let Some(stream) = self.entries[key].stream() {
            // The socket may not be registered.
            let _ = epoll::delete(&self.epoll, stream.fd());
        }
    }

    /// Finds the sources that are ready, without waiting.
    #[inline]
    fn poll_once(&mut self, now: Micros, polls: bool) {
        self.poll_rings(false);
        if self.ready.is_empty() || now.0 >= self.next_epoll {
            self.poll_lone_socket();
        }
        let is_hot = polls && now.0 < self.sockets_hot_until && self.ready.is_empty();
        if is_hot || now.0 >= self.next_epoll {
            (0..MAX_CHECKS).find(|_| self.check_epoll(Some(&Timespec::default())) < MAX_EVENTS);
        }
        self.fire_timers(now);
    }

    /// Checks each polled ring once. Arms the doorbells of idle rings, or of all rings if `sleeps`.
    #[inline]
    fn poll_rings(&mut self, sleeps: bool) {
        self.polled.retain(|&key| {
            let entry = &mut self.entries[key];
            if entry.is_ready && !sleeps {
                return true;
            }
            entry.empty_polls += 1;
            entry.is_polled = !sleeps && entry.empty_polls < MAX_EMPTY_POLLS;
            // A ring that leaves the list arms its doorbell in this last check (invariant 2).
            if entry.poll_rings(!entry.is_polled) {
                if matches!(entry.next, NextTurn::When { writable: true, .. }) {
                    entry.source.handle_writable();
                }
                entry.make_ready(key, &mut self.ready);
            }
            entry.is_polled
        });
    }

    #[inline]
    fn poll_lone_socket(&mut self) {
        let Some(key) = self.lone else { return };
        let entry = &mut self.entries[key];
        entry.stream().inspect(|stream| stream.mark_readable());
        entry.empty_polls += 1;
        if let Some(bytes) = entry.source.receive() {
            self.received += bytes;
            self.largest = self.largest.max(bytes * usize::from(entry.is_client));
            entry.make_ready(key, &mut self.ready);
        } else if entry.empty_polls >= MAX_EMPTY_POLLS {
            self.reset_arrivals();
        }
    }

    /// Counts an arrival on a socket in epoll, which may make the socket the lone one.
    #[inline]
    fn count_arrival(&mut self, key: usize) {
        if self.arrivals.0 != key {
            self.reset_arrivals();
        }
        self.arrivals = (key, self.arrivals.1.saturating_add(1));
        // A socket that waits to be writable must stay in epoll, which alone reports that.
        if self.arrivals.1 >= ARRIVALS_ALONE && !self.entries[key].reports_writable {
            self.unwatch(key);
            self.lone = Some(key);
        }
    }

    #[inline]
    fn reset_arrivals(&mut self) {
        self.arrivals.1 = 0;
        if let Some(key) = self.lone.take() {
            self.watch(key);
        }
    }

    /// Calls `epoll_wait` once, marks its sources as ready, and returns the number of events.
    fn check_epoll(&mut self, timeout: Option<&Timespec>) -> usize {
        let mut buffer = [MaybeUninit::uninit(); MAX_EVENTS];
        // Only a signal makes this fail.
        let (events, _) = epoll::wait(&self.epoll, &mut buffer, timeout).unwrap_or_default();
        let now = clock::now();
        self.next_epoll = now.0 + EPOLL_MICROS;
        for &Event { flags, data, .. } in &*events {
            let key = data.u64() as usize;
            let Some(entry) = self.entries.get_mut(key) else {
                continue;
            };
            entry.has_ended |= !(EventFlags::IN | EventFlags::OUT).contains(flags);
            if flags.contains(EventFlags::OUT) {
                entry.source.handle_writable();
            }
            entry.make_ready(key, &mut self.ready);
            if !entry.has_rings {
                if flags.contains(EventFlags::ERR) {
                    entry.source.handle_socket_error();
                }
                entry.has_event = true;
                entry.stream().inspect(|stream| stream.mark_readable());
                self.sockets_hot_until = now.0 + SOCKETS_HOT_MICROS;
            }
        }
        // The timer's one event may have been among these.
        self.fire_timers(now);
        events.len()
    }

    #[inline]
    fn fire_deadlines(&mut self, now: Micros) {
        while let Some(&(due, key)) = self.deadlines.front() {
            if let Some(entry) =
                self.entries.get_mut(key).filter(|entry| entry.deadline == Some(due))
            {
                if now < due {
                    return;
                }
                entry.make_ready(key, &mut self.ready);
            }
            self.deadlines.pop_front();
        }
    }

    #[inline]
    fn fire_timers(&mut self, now: Micros) {
        self.fire_deadlines(now);
        if now < self.first_due {
            return;
        }
        self.first_due = Micros::NEVER;
        // The longest wait ends first, also if a newcomer has slipped in while the others tried again.
        self.timed.sort_by_key(|key| self.entries[*key].timed_since);
        self.timed.retain(|&key| {
            let entry = &mut self.entries[key];
            match entry.next {
                NextTurn::At(due) if due > now => {
                    self.first_due = self.first_due.min(due);
                    true
                }
                _ => {
                    entry.is_timed = false;
                    entry.make_ready(key, &mut self.ready);
                    false
                }
            }
        });
    }

    /// Arms all doorbells, and waits for an event, a message or the alarm.
    fn sleep(&mut self) {
        self.reset_arrivals();
        // Arming may find bytes, so `ready` is checked only afterwards.
        self.poll_rings(true);
        if self.ready.is_empty() && self.inbox.set_sleeping(true) {
            self.alarm.set(self.first_due, self.deadlines.front().map(|(due, _)| *due));
            self.check_epoll(None);
            self.inbox.set_sleeping(false);
        }
    }

    /// Receives for a group at the front of `keys`, and returns that group. Adds to `client_bytes`.
    #[inline]
    fn receive_group<'k>(&mut self, keys: &'k [usize], client_bytes: &mut usize) -> &'k [usize] {
        for (&key, count) in keys.iter().zip(1..) {
            let entry = &mut self.entries[key];
            let arrived = entry.source.receive();
            self.received += arrived.unwrap_or(0);
            let from_client = arrived.filter(|_| entry.is_client).unwrap_or(0);
            *client_bytes += from_client;
            self.largest = self.largest.max(from_client);
            if take(&mut entry.has_event) && arrived.is_some() {
                self.count_arrival(key);
            }
            if count == GROUP || *client_bytes >= ROUND_BYTES {
                return &keys[..count];
            }
        }
        keys
    }

    /// Completes the turns of a group, and adds up the work of clients. Returns when its handling
    /// began, and how many had their turn. The others keep what they have received.
    #[inline]
    fn give_turns(&mut self, keys: &[usize], work: &mut u64) -> (Micros, usize) {
        // A single source has no other work with which its cache misses could overlap.
        if keys.len() > 1 {
            for step in [PrefetchStep::Index, PrefetchStep::Data] {
                keys.iter().for_each(|key| self.entries[*key].source.prefetch(step));
            }
        }
        let now = clock::now();
        let mut given = 0;
        for &key in keys {
            let entry = &mut self.entries[key];
            let is_woken = take(&mut entry.is_woken) && entry.wake.take();
            entry.source.handle(now, is_woken);
            given += 1;
            if entry.is_client {
                *work += entry.source.take_work();
                if *work >= MAX_WORK {
                    break;
                }
            }
        }
        for &key in &keys[..given] {
            self.finish_turn(key, now);
        }
        (now, given)
    }

    #[inline]
    fn finish_turn(&mut self, key: usize, now: Micros) {
        let entry = &mut self.entries[key];
        entry.next = entry.source.finish(now);
        let known = replace(&mut entry.deadline, entry.source.deadline());
        if let Some(due) = entry.deadline.filter(|_| entry.deadline != known) {
            let at = self.deadlines.partition_point(|(other, _)| *other <= due);
            self.deadlines.insert(at, (due, key));
        }
        entry.is_ready = false;
        entry.empty_polls = 0;
        let waits = matches!(entry.next, NextTurn::At(_));
        entry.timed_since = waits.then(|| entry.timed_since.unwrap_or(now));
        if entry.has_ended {
            // The end of a stream gives one event, also if bytes lie before it.
            entry.stream().inspect(|stream| stream.mark_closed());
        }
        match entry.next {
            NextTurn::Soon => entry.make_ready(key, &mut self.ready),
            NextTurn::When { bytes, writable } => self.await_stream(key, bytes, writable),
            NextTurn::At(due) => {
                self.first_due = self.first_due.min(due);
                if !replace(&mut entry.is_timed, true) {
                    self.timed.push(key);
                }
            }
            NextTurn::Never => {
                self.unwatch(key);
                self.polled.retain(|other| *other != key);
                self.timed.retain(|other| *other != key);
                self.entries.remove(key).source.leave();
            }
        }
    }

    #[inline]
    fn await_stream(&mut self, key: usize, bytes: bool, writable: bool) {
        let entry = &mut self.entries[key];
        // Epoll is edge-triggered, and does not report bytes that were left behind.
        if bytes && entry.source.socket().is_some_and(Socket::has_pending) {
            entry.make_ready(key, &mut self.ready);
        }
        if entry.has_rings {
            if !replace(&mut entry.is_polled, true) {
                self.polled.push(key);
            }
        } else if replace(&mut entry.reports_writable, writable) != writable {
            self.unwatch(key);
            self.watch(key);
        }
    }
}

fn event_data(key: usize) -> EventData {
    EventData::new_u64(key as u64)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;
    use crate::net::worker::RepeatedCall;

    /// Is always ready, and reports its turns. The first hundred are clients.
    struct EagerSource {
        key: usize,
        bytes: usize,
        work: u64,
        turns: mpsc::Sender<usize>,
    }

    impl EventSource for EagerSource {
        fn is_client(&self) -> bool {
            self.key < 100
        }

        fn receive(&mut self) -> Option<usize> {
            Some(self.bytes)
        }

        fn handle(&mut self, _: Micros, _: bool) {
            self.turns.send(self.key).unwrap();
        }

        fn take_work(&mut self) -> u64 {
            self.work
        }

        fn finish(&mut self, _: Micros) -> NextTurn {
            NextTurn::Soon
        }
    }

    #[test]
    fn after_a_long_round_the_cluster_goes_first_and_clients_go_on_in_order() {
        for (until, bytes, work, n) in [
            (0, 1, 0, GROUP),
            (u64::MAX, ROUND_BYTES / 2, 0, 2),
            (u64::MAX, 1, MAX_WORK / 2, 2),
            (u64::MAX, 1, MAX_WORK, 1),
        ] {
            let mut events = EventLoop::new(LoopInbox::new().unwrap()).unwrap();
            let (turns, taken) = mpsc::channel();
            for (key, turns) in vec![turns; 108].into_iter().enumerate() {
                events.add(Box::new(EagerSource { key, bytes, work, turns }), Wake::new());
                events.entries[key].make_ready(key, &mut events.ready);
            }
            (0..3).for_each(|_| events.run_round(&mut Vec::new(), until));
            let expected = [0..n, 100..108, n..2 * n, 100..108, 2 * n..3 * n];
            assert!(taken.try_iter().eq(expected.into_iter().flatten()));
        }
    }

    #[test]
    fn a_timer_that_rings_between_the_clock_and_the_check_of_epoll_is_not_lost() {
        let mut events = EventLoop::new(LoopInbox::new().unwrap()).unwrap();
        let call = || Some(Micros(2));
        let due = None;
        let key = events.add(Box::new(RepeatedCall { call, due }), Wake::new());
        events.give_turns(&[key], &mut 0);
        events.alarm.set(events.first_due, None);
        events.poll_once(Micros(1), false);
        assert_eq!(events.ready, [key]);
    }
}
