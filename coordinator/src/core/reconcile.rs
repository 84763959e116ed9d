//! Derives the leader's work from the replicated state: probes, fences, lease expiry and orders.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ramkeep_wire::order::{Order, OrderCommand, TabletGrant};
use ramkeep_wire::{ListVersion, LogPosition, Micros, ServerId, TableId};

use super::backoff::FailureCause;
use super::detector::{DetectorVerdict, Liveness};
use super::duties::{self, Duty};
use super::waiting::WaitOutcome;
use super::{Coordinator, CoreOutput, Origin};
use crate::command::Command;
use crate::limits::{EXPIRED_AT_ONCE, LEASE_CHECK, PAUSE_SEEN};
use crate::mutants;

const CLOCK_RATE_PARTS: u32 = ramkeep_wire::limits::CLOCK_RATE_PARTS as u32;

impl Coordinator {
    pub(super) fn suspect_after(&self) -> Duration {
        let settings = self.state.settings().map(|s| s.suspect_us);
        Duration::from_micros(settings.unwrap_or(self.config.settings.suspect_us).into())
    }

    pub(super) fn heartbeat_interval(&self) -> Duration {
        Duration::from_micros(self.state.settings().map_or(0, |s| s.heartbeat_us).into())
    }

    /// Applies new decisions and does the work that is due. Every input ends here.
    pub(super) fn reconcile(&mut self) {
        self.take_events();
        self.act();
        // What was proposed just now may be decided already.
        self.take_events();
    }

    fn act(&mut self) {
        if self.leads() {
            self.answer_replacing();
            let state = &self.state;
            let changes = state.recoveries().changes();
            let versions = Some((state.list_version(), state.map_version(), changes));
            if self.leader.followed != versions {
                self.leader.followed = versions;
                self.follow_servers();
                self.follow_duties();
                self.leader.standbys.follow(&self.state);
                self.recoveries.follow(self.now, &self.state);
                self.dirty = true;
            }
            if self.dirty || self.leader.next_look.is_none_or(|at| at <= self.now) {
                self.run_due_work();
            }
        }
    }

    fn run_due_work(&mut self) {
        self.dirty = true;
        while std::mem::take(&mut self.dirty) {
            self.answer_waiting();
        }
        self.judge();
        self.judge_cuts();
        self.check_claims();
        self.fence();
        self.advance_recoveries();
        self.expire_leases();
        self.give_orders();
        self.advance_moves();
        self.leader.next_look = self.next_look();
        self.step_down_if_cut_off();
    }

    /// When the next timed work is due. A sign of life may postpone that work; the tick then does
    /// nothing.
    fn next_look(&self) -> Option<Micros> {
        let suspect = self.suspect_after();
        let awake = (!self.leader.watches.is_empty()).then(|| self.now + PAUSE_SEEN / 2);
        let leases = (!self.leader.leases.is_empty()).then(|| self.leases_checked + LEASE_CHECK);
        let watches = self.leader.watches.values().filter(|watch| !watch.declaring);
        watches
            .map(|watch| watch.due(suspect))
            .chain(self.leader.fences.values().copied())
            .chain(self.leader.duties.due())
            .chain(self.leader.cuts.next_look)
            .chain(self.recoveries.due())
            .chain(self.waiting.due())
            .chain(self.claims_due())
            .chain(self.moves_due())
            .chain(leases)
            .chain(awake)
            .min()
    }

    /// Living servers are watched, crashed ones are not.
    fn follow_servers(&mut self) {
        let state = &self.state;
        let now = self.now;
        let begins = self.leader.watches.is_empty();
        for (server, watch) in
            self.leader.watches.extract_if(.., |server, _| state.living(*server).is_err())
        {
            if let Some(report) = watch.heartbeat {
                self.recoveries.note_report(server, report);
            }
        }
        self.leader.reported.retain(|server, _| state.living(*server).is_ok());
        let watches = &self.leader.watches;
        let living = state.servers().iter().filter(|(_, found)| !found.is_crashed());
        let unwatched = living.map(|(server, _)| server).filter(|one| !watches.contains_key(one));
        let unwatched = Vec::from_iter(unwatched);
        let is_new_leader = !std::mem::replace(&mut self.leader.has_watched, true);
        for server in unwatched {
            let watch = match begins && mutants::TIMERS_NOT_AFRESH.is_planted() {
                true => Liveness::long_silent(),
                false => Liveness::new(now),
            };
            self.leader.watches.insert(server, watch);
            self.inherit_failures(server);
            self.begin_probation(server, is_new_leader);
        }
    }

    fn follow_duties(&mut self) {
        let watches = &self.leader.watches;
        let now = self.now;
        let soon = now + self.heartbeat_interval();
        self.leader.duties.follow(now, &self.state, |server| {
            let watch = watches.get(&server);
            let confirmed = watch.map_or(ListVersion(0), |watch| watch.confirmed);
            // A new server got the list when it enlisted. Its first heartbeat will confirm that.
            let heard = watch.is_some_and(|watch| watch.heartbeat.is_some());
            (confirmed, if heard { now } else { soon })
        });
    }

    /// The newest list that every server uses. A server that was declared crashed may use an older
    /// list until it is fenced.
    fn known_to_all(&self) -> ListVersion {
        let mut servers = self.state.servers().iter();
        if servers.any(|(_, server)| server.is_crashed() && !server.fenced) {
            return ListVersion(0);
        }
        let heard = self.leader.watches.values().map(|watch| watch.confirmed);
        heard.min().unwrap_or(self.state.list_version())
    }

    pub(super) fn answer_waiting(&mut self) {
        let known = self.known_to_all();
        for settled in self.waiting.settle(self.now, &self.state, known) {
            match settled {
                WaitOutcome::Answer(token, answer) => self.reply(token, *answer),
                WaitOutcome::Create(token, name, by) => self.create_table(token, name, by),
            }
        }
    }

    /// A server is known to have a list.
    pub(super) fn list_confirmed(&mut self, server: ServerId, version: ListVersion) {
        if let Some(watch) = self.leader.watches.get_mut(&server) {
            if watch.confirmed < version {
                watch.confirmed = version;
                self.dirty = true;
            }
            if watch.confirmed >= self.state.list_version() {
                self.leader.duties.done(server, Duty::Update);
            }
        }
    }

    /// Handles an owner's reply: for each tablet its log position at takeover, or `None` if it
    /// refused the tablet.
    pub(super) fn tablets_taken(
        &mut self,
        owner: ServerId,
        duty: Duty,
        tablets: impl Iterator<Item = (TabletGrant, Option<LogPosition>)>,
    ) {
        let mut taken = BTreeMap::new();
        let mut refused = 0;
        for (tablet, position) in tablets {
            let position = match position {
                None if mutants::REFUSED_IS_TAKEN.is_planted() => Some(LogPosition::ZERO),
                position => position,
            };
            match position {
                Some(position) => _ = taken.insert(tablet, position),
                None => refused += 1,
            }
            if position.is_some() && self.state.table(tablet.table).is_none() {
                // The owner took a table that is gone by now, and must drop it again.
                self.leader.duties.undo(owner, tablet.table);
                self.leader.followed = None;
            }
        }
        if refused > 0 {
            tracing::warn!(%owner, refused, "an owner refused tablets: its trace says why");
        }
        let pieces = taken.keys().copied().collect();
        let fresh = self.confirmed(owner, duty, &pieces);
        taken.retain(|tablet, _| fresh.contains(tablet));
        if !taken.is_empty() {
            let taken = taken.into_iter().collect();
            let origin = Origin::Confirmed(owner, duty, fresh);
            self.propose(&Command::TabletsTaken { owner, taken }, origin);
        }
    }

    /// An owner serves nothing of these tables any more.
    pub(super) fn tables_dropped(&mut self, owner: ServerId, tables: &[TableId]) {
        let pieces = tables.iter().map(|table| duties::whole(*table)).collect();
        let fresh = self.confirmed(owner, Duty::Drop, &pieces);
        if !fresh.is_empty() {
            let tables = fresh.iter().map(|piece| piece.table).collect();
            let origin = Origin::Confirmed(owner, Duty::Drop, fresh);
            self.propose(&Command::TablesDropped { owner, tables }, origin);
        }
    }

    fn confirmed(
        &mut self,
        owner: ServerId,
        duty: Duty,
        pieces: &BTreeSet<TabletGrant>,
    ) -> BTreeSet<TabletGrant> {
        self.dirty = true;
        self.leader.duties.confirmed(self.now, owner, duty, pieces)
    }

    /// Notes a sign of life of a server, and how late it came. `None`: the server is not watched.
    pub(super) fn hear(&mut self, server: ServerId) -> Option<&mut Liveness> {
        let usual = self.heartbeat_interval();
        let watch = self.leader.watches.get_mut(&server)?;
        let stall = watch.silence(self.now).saturating_sub(usual);
        self.leader.grace.stalled(self.now, stall);
        watch.hear(self.now);
        Some(watch)
    }

    fn judge(&mut self) {
        let now = self.now;
        let after = self.suspect_after();
        let watches = &self.leader.watches;
        let suspected = watches.values().filter(|one| one.is_suspected()).count();
        let grace = self.leader.grace.at(now, suspected, watches.len());
        let mut asked = Vec::new();
        let mut dead = Vec::new();
        for (server, watch) in &mut self.leader.watches {
            if watch.declaring {
                continue;
            }
            match watch.judge(now, after, grace) {
                DetectorVerdict::Fine | DetectorVerdict::Wait => {}
                DetectorVerdict::Dead if now >= self.leader.holds_crashes_until => {
                    watch.declaring = true;
                    dead.push((*server, watch.has_ended()));
                }
                DetectorVerdict::Probe | DetectorVerdict::Dead => {
                    watch.probed(now);
                    asked.push(*server);
                }
            }
        }
        for server in asked {
            self.order(server, OrderCommand::Probe);
        }
        for (server, has_ended) in dead {
            if !has_ended {
                self.note_failure(server, FailureCause::Silence);
            }
            self.propose(&Command::DeclareCrashed { server }, Origin::Crash(server));
        }
    }

    /// Proposes `Fenced` for crashed masters that can't serve any more. That is so one lease after
    /// all living backups know of the crash and refuse the master. A master without backups has its
    /// lease from the coordinator. Those grants stop when the crash is decided, so one full lease
    /// is enough there too, even for a new leader. This assumes that at least one backup of the
    /// master's head is not a zombie. Recovery fences by inventory, and does not need that
    /// assumption.
    fn fence(&mut self) {
        let lease = self.state.master_lease();
        let wait = lease + lease / CLOCK_RATE_PARTS + Duration::from_micros(1);
        let known = self.known_to_backups();
        let servers = self.state.servers().iter();
        let ripe: Vec<ServerId> = servers
            .filter(|(_, s)| s.is_crashed() && !s.fenced && s.crashed_in <= known)
            .map(|(id, _)| id)
            .filter(|id| !self.may_need_log_of(*id))
            .collect();
        // A command that seemed lost may be decided after all. Stop waiting for fenced servers.
        self.leader.fences.retain(|server, at| *at == Micros::NEVER || ripe.contains(server));
        for server in ripe {
            let at = *self.leader.fences.entry(server).or_insert(self.now + wait);
            if at <= self.now && at != Micros::NEVER {
                // Proposed once: the command's decision takes the entry out.
                self.leader.fences.insert(server, Micros::NEVER);
                self.propose(&Command::Fenced { server }, Origin::Fence(server));
            }
        }
    }

    /// The newest list whose crashed masters get nothing more from any living backup. A backup need
    /// not confirm crashes from before it enlisted: a dead master can learn of that backup only
    /// from a list that also reports its own crash, and then it stops. Leases granted by an earlier
    /// process with the same directory end within one lease from now. So a backup that enlists and
    /// then stays silent does not delay fencing.
    pub(super) fn known_to_backups(&self) -> Option<ListVersion> {
        let heard = self.leader.watches.iter().filter_map(|(server, watch)| {
            let found = self.state.servers().by_id(*server)?;
            let since = match mutants::NEWCOMERS_HAVE_HEARD_NOTHING.is_planted() {
                true => ListVersion(0),
                false => found.enlisted_in,
            };
            found.roles.backup.then_some(watch.confirmed.max(since))
        });
        Some(heard.min().unwrap_or(self.state.list_version()))
    }

    fn expire_leases(&mut self) {
        if self.now < self.leases_checked + LEASE_CHECK {
            return;
        }
        self.leases_checked = self.now;
        let now = self.now;
        let over = self.leader.leases.iter().filter(|(_, until)| **until <= now);
        let over = over.take(EXPIRED_AT_ONCE);
        for client in over.map(|(client, _)| *client).collect::<Vec<_>>() {
            // From here on a renewal is refused: the lease's end is as good as decided.
            self.leader.leases.remove(&client);
            let over = Command::ExpireClientLease { client };
            self.propose(&over, Origin::Expire(client));
        }
    }

    fn give_orders(&mut self) {
        for (server, duty) in self.leader.duties.take_due(self.now) {
            let confirmed = self.leader.watches.get(&server).map(|watch| watch.confirmed);
            let changes = match (duty, confirmed) {
                (Duty::Update, Some(known)) => self.list_changes(known),
                _ => None,
            };
            let order = changes
                .map(OrderCommand::ChangeServers)
                .or_else(|| self.leader.duties.order(&self.state, &self.recoveries, server, duty));
            match order {
                Some(command) => self.order(server, command),
                None => self.leader.duties.done(server, duty),
            }
        }
    }

    pub(super) fn order(&mut self, server: ServerId, command: OrderCommand) {
        let Ok(found) = self.state.living(server) else {
            return;
        };
        let order = CoreOutput::Order {
            server,
            addresses: found.addresses.clone(),
            order: Order { ballot: self.ballot(), command },
        };
        self.outputs.push_back(order);
        if let Some(watch) = self.leader.watches.get_mut(&server) {
            watch.links.ordered(self.now);
        }
    }
}
