//! Servers: enlistment, crashes, and the epochs and floor of each master's log.
//!
//! A crash is three decisions. A server that is declared crashed may still run, and its log is
//! needed until other masters have its tablets:
//!
//! ```text
//! joining ──> up ──> crashed ──────> fenced ─────────> recovered ──────> forgotten
//!    └───────────────^ its tablets   it can neither    backups free      it leaves
//!                      are down      read nor write    its replicas      the list
//! ```
//!
//! A restart gets a new id. If server 3 restarts as server 7, then 7 *replaces* 3: it has the frames
//! in which 3 kept other masters' replicas, but none of the tablets of 3.
//!
//! # Invariants
//! 1. A nonce has one ServerId for as long as the server is listed.
//! 2. An epoch of a segment only grows; the same epoch always has the same backups.
//! 3. A floor only rises; epochs of segments below it are not kept.
//! 4. From the decision that a server crashed, its epochs, floor and key stay as they were.
//! 5. Only crashed servers that are recovered and own no tablet are ever forgotten: the drained ones,
//!    and the oldest of too many. An id that was issued and is not listed counts as crashed.
//! 6. A server is recovered from when it is fenced and no tablet waits for its log, never before.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::access::{Access, Holder};
use ramkeep_wire::certificate::CertificateKey;
use ramkeep_wire::coordinator::{Enlist, Refused, Roles, ServerEntry, ServerState, TabletOwner};
use ramkeep_wire::limits::{MAX_ADDRESS, MAX_EPOCH, MAX_REPLICAS, MAX_SERVERS, is_within_max_jump};
use ramkeep_wire::{BootId, ListVersion, ReplicationEpoch, SegmentId, ServerId};
use serde::{Deserialize, Serialize};

use super::{Changed, SKIPPED_IDS, invalid};
use crate::limits::{
    CRASHED_KEPT, MAX_ADDRESSES, MAX_EPOCHS_PER_MASTER, MAX_LIST_BYTES, SERVER_BYTES,
};

/// The recorded set of backups of a head.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedEpoch {
    /// The replication epoch. Replicas of lower epochs are ignored.
    pub epoch: ReplicationEpoch,
    /// The backups that hold the head.
    pub backups: Vec<ServerId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Server {
    /// Recognises retries of its enlistment.
    pub nonce: [u8; 16],
    pub roles: Roles,
    pub addresses: Vec<String>,
    pub state: ServerState,
    /// The predecessor whose frames this server took over.
    pub replaces: Option<ServerId>,
    /// Boot of its machine.
    pub boot: BootId,
    /// Frames it offers.
    pub frames: u32,
    /// Bytes for its log and index.
    pub memory: u64,
    /// The name in its certificate, if it has one.
    pub name: Option<String>,
    /// The key that verifies its replicas (rule `certify-every-segment`).
    pub key: CertificateKey,
    /// The log's floor. Open replicas below it are ignored (rule `ignore-heads-below-floor`).
    pub floor: Option<(SegmentId, ReplicationEpoch)>,
    /// Recorded sets of backups, by segment.
    pub epochs: BTreeMap<SegmentId, RecordedEpoch>,
    /// The list in which it first appeared.
    pub enlisted_in: ListVersion,
    /// The list in which it first appeared as crashed.
    pub crashed_in: Option<ListVersion>,
    /// Crashed, and can neither read nor write any more.
    pub fenced: bool,
    /// Fenced, and no tablet waits for its log.
    pub recovered: bool,
}

impl Server {
    fn new(request: &Enlist, key: CertificateKey, list: ListVersion) -> Self {
        Self {
            nonce: request.nonce,
            roles: request.roles,
            addresses: request.addresses.clone(),
            state: ServerState::Joining,
            replaces: request.replaces,
            boot: request.boot,
            frames: request.frames,
            memory: request.memory,
            name: request.name.clone(),
            key,
            floor: None,
            epochs: BTreeMap::new(),
            enlisted_in: list,
            crashed_in: None,
            fenced: false,
            recovered: false,
        }
    }

    /// Checks that the log can have reached this segment and epoch since its last floor.
    fn check_reach(&self, segment: SegmentId, epoch: ReplicationEpoch) -> Result<(), Refused> {
        let (floor, _) = self.floor.unwrap_or_default();
        if is_within_max_jump(floor.0, segment.0) && epoch.0 <= MAX_EPOCH {
            return Ok(());
        }
        let why = format!("no log has reached segment {segment} in epoch {epoch}");
        Err(Refused::Invalid(why))
    }

    /// Whether it may own tablets.
    #[must_use]
    pub fn is_ready_master(&self) -> bool {
        self.roles.master && self.state == ServerState::Up
    }

    #[must_use]
    pub fn is_crashed(&self) -> bool {
        self.state == ServerState::Crashed
    }

    pub(crate) fn entry(&self, server: ServerId) -> ServerEntry {
        ServerEntry {
            server,
            roles: self.roles,
            addresses: self.addresses.clone(),
            state: self.state,
            replaces: self.replaces,
            recovered: self.recovered,
            name: self.name.clone(),
        }
    }

    pub(super) fn as_owner(&self, server: ServerId) -> TabletOwner {
        TabletOwner { server, addresses: self.addresses.clone(), name: self.name.clone() }
    }
}

fn list_bytes(addresses: &[String], name: Option<&String>) -> usize {
    let texts = addresses.iter().chain(name);
    SERVER_BYTES + texts.map(|text| text.len() + 2).sum::<usize>()
}

/// All servers that have not been forgotten.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Servers {
    last: u64,
    by_id: BTreeMap<ServerId, Server>,
    nonces: BTreeMap<[u8; 16], ServerId>,
}

impl Servers {
    /// Returns a server that is up or joining, or the refusal for a crashed or unknown one.
    pub fn live_server(&self, server: ServerId) -> Result<&Server, Refused> {
        planted::hook!(HEAR_THE_DEAD => if let Some(found) = self.by_id.get(&server) { return Ok(found); });
        match self.by_id.get(&server) {
            Some(found) if !found.is_crashed() => Ok(found),
            Some(_) => Err(Refused::Crashed),
            // Only crashed servers are forgotten, and such a server must learn that it has to stop.
            None if self.was_issued(server) => Err(Refused::Crashed),
            None => Err(Refused::Unknown),
        }
    }

    fn live_server_mut(&mut self, server: ServerId) -> Result<&mut Server, Refused> {
        self.live_server(server)?;
        self.by_id.get_mut(&server).ok_or(Refused::Unknown)
    }

    /// The server, live or crashed.
    #[must_use]
    pub fn by_id(&self, server: ServerId) -> Option<&Server> {
        self.by_id.get(&server)
    }

    /// The server that enlisted with `nonce`.
    #[must_use]
    pub fn by_nonce(&self, nonce: &[u8; 16]) -> Option<ServerId> {
        self.nonces.get(nonce).copied()
    }

    /// All servers, by id.
    pub fn iter(&self) -> impl Iterator<Item = (ServerId, &Server)> + '_ {
        self.by_id.iter().map(|(id, server)| (*id, server))
    }

    /// The servers that are up or joining, by id.
    pub(crate) fn live(&self) -> impl Iterator<Item = (ServerId, &Server)> {
        self.iter().filter(|(_, server)| !server.is_crashed())
    }

    /// All servers, as entries of the server list.
    pub fn entries(&self) -> impl Iterator<Item = ServerEntry> + '_ {
        self.iter().map(|(id, server)| server.entry(id))
    }

    /// Crashed backups whose frames no live server has inherited, directly or through other
    /// servers.
    #[must_use]
    pub fn away(&self) -> BTreeSet<ServerId> {
        let mut back = BTreeSet::new();
        // Visit younger servers first, so that a successor is seen before its predecessor.
        for (id, server) in self.by_id.iter().rev() {
            if !server.is_crashed() || back.contains(id) {
                back.extend(server.replaces);
            }
        }
        let gone = self.iter().filter(|(id, server)| {
            server.is_crashed() && server.roles.backup && !back.contains(id)
        });
        gone.map(|(id, _)| id).collect()
    }

    /// Whether this cluster ever gave this id out.
    #[must_use]
    pub fn was_issued(&self, server: ServerId) -> bool {
        (1..=self.last).contains(&server.0)
    }

    /// Skips ids that lost coordinators may have issued. Those servers count as crashed, so they
    /// can enlist again with their directories.
    pub(super) fn skip_ids(&mut self) {
        self.last += u64::from(SKIPPED_IDS);
    }

    pub(super) fn issue(
        &mut self,
        request: &Enlist,
        key: CertificateKey,
        list: ListVersion,
    ) -> ServerId {
        self.last += 1;
        let id = ServerId(self.last);
        self.nonces.insert(request.nonce, id);
        self.by_id.insert(id, Server::new(request, key, list));
        id
    }

    pub(super) fn forget(&mut self, server: ServerId) {
        if let Some(gone) = self.by_id.remove(&server) {
            self.nonces.remove(&gone.nonce);
        }
    }

    pub(super) fn check_crashed(&self, master: ServerId) -> Result<(), Refused> {
        match self.by_id(master) {
            Some(found) if found.is_crashed() => Ok(()),
            Some(_) => Err(invalid(format!("server {master} is not crashed"))),
            None => Err(Refused::Unknown),
        }
    }

    /// Checks an enlistment. Returns the old servers that leave the list for it.
    pub(super) fn admit(
        &self,
        request: &Enlist,
        access: &Access,
        owners: &BTreeSet<ServerId>,
    ) -> Result<Vec<ServerId>, Refused> {
        check_enlist(request)?;
        let blocked = access.blocked();
        if let Some(name) = &request.name
            && blocked.contains(&Holder::Server(name.clone()))
        {
            return Err(Refused::Invalid(format!("server {name} is blocked")));
        }
        if let Some(old) = request.replaces
            && !self.was_issued(old)
        {
            return Err(Refused::Invalid(format!(
                "its directory names server {old}, which this cluster never issued"
            )));
        }
        let forgettable = self.forgettable(owners);
        self.check_list_limits(request, &forgettable)?;
        Ok(forgettable)
    }

    fn check_list_limits(&self, request: &Enlist, forgettable: &[ServerId]) -> Result<(), Refused> {
        let count = self.by_id.len() - forgettable.len();
        if count >= MAX_SERVERS {
            return Err(Refused::Limit(format!("{MAX_SERVERS} servers")));
        }
        let kept = self.iter().filter(|(id, _)| !forgettable.contains(id));
        let bytes: usize =
            kept.map(|(_, server)| list_bytes(&server.addresses, server.name.as_ref())).sum();
        if bytes + list_bytes(&request.addresses, request.name.as_ref()) > MAX_LIST_BYTES {
            return Err(Refused::Limit(format!("a server list of {MAX_LIST_BYTES} bytes")));
        }
        Ok(())
    }

    /// The crashed servers beyond [`CRASHED_KEPT`] that hold nothing, the oldest crash first.
    fn forgettable(&self, owners: &BTreeSet<ServerId>) -> Vec<ServerId> {
        let mut idle: Vec<_> = self
            .iter()
            .filter(|(id, server)| server.recovered && !owners.contains(id))
            .map(|(id, server)| (server.crashed_in, id))
            .collect();
        idle.sort_unstable();
        let beyond = idle.len().saturating_sub(CRASHED_KEPT);
        idle.into_iter().take(beyond).map(|(_, id)| id).collect()
    }

    /// Lists a server whose enlistment a rescue has lost. Its key is lost too, so its log cannot be
    /// verified, and its recovery reports that loss to the operator.
    pub(super) fn list_unknown(&mut self, server: ServerId, list: ListVersion) {
        let request = Enlist::server([0; 16], "unknown:0");
        self.by_id.insert(server, Server::new(&request, CertificateKey([0; 32]), list));
    }

    pub(super) fn mark_ready(&mut self, server: ServerId) -> Result<Changed, Refused> {
        let found = self.live_server_mut(server)?;
        if found.state == ServerState::Joining {
            found.state = ServerState::Up;
            return Ok(Changed::List);
        }
        Ok(Changed::Nothing)
    }

    pub(super) fn mark_crashed(&mut self, server: ServerId, list: ListVersion) {
        if let Some(dead) = self.by_id.get_mut(&server) {
            dead.state = ServerState::Crashed;
            dead.crashed_in = Some(list);
        }
    }

    /// Returns false if the server was fenced already.
    pub(super) fn mark_fenced(&mut self, server: ServerId) -> Result<bool, Refused> {
        self.check_crashed(server)?;
        let dead = self.by_id.get_mut(&server).ok_or(Refused::Unknown)?;
        Ok(!std::mem::replace(&mut dead.fenced, true))
    }

    /// Returns false if the server is not fenced yet, or was recovered already.
    pub(super) fn mark_recovered(&mut self, server: ServerId) -> bool {
        let fenced = self.by_id.get_mut(&server).filter(|dead| dead.fenced);
        fenced.is_some_and(|dead| !std::mem::replace(&mut dead.recovered, true))
    }

    /// Returns whether the epoch is new.
    pub(super) fn record_epoch(
        &mut self,
        master: ServerId,
        segment: SegmentId,
        epoch: ReplicationEpoch,
        backups: &[ServerId],
        replicas: u8,
    ) -> Result<bool, Refused> {
        let found = self.live_server(master)?;
        if !found.roles.master {
            return Err(Refused::Invalid(format!("server {master} is no master")));
        }
        found.check_reach(segment, epoch)?;
        if let Some(recorded) = found.epochs.get(&segment) {
            // A retry succeeds even if one of its backups has crashed since.
            if recorded.epoch == epoch && recorded.backups == backups {
                return Ok(false);
            }
            let is_stale = epoch <= recorded.epoch;
            planted::hook!(RECORD_ANY_EPOCH => let is_stale = false);
            if is_stale {
                return Err(Refused::Epoch);
            }
        } else if found.epochs.len() >= MAX_EPOCHS_PER_MASTER {
            return Err(Refused::Limit(format!(
                "{MAX_EPOCHS_PER_MASTER} segments with a recorded epoch"
            )));
        }
        if found.floor.is_some_and(|floor| (segment, epoch) < floor) {
            return Err(Refused::Epoch);
        }
        self.check_backups(master, backups, replicas)?;
        let recorded = RecordedEpoch { epoch, backups: backups.to_vec() };
        self.live_server_mut(master)?.epochs.insert(segment, recorded);
        Ok(true)
    }

    fn check_backups(
        &self,
        master: ServerId,
        backups: &[ServerId],
        wanted: u8,
    ) -> Result<(), Refused> {
        let refuse = |why: String| Err(Refused::Invalid(why));
        // Without a backup nobody could fence the master: it would read on for ever
        // (rule `writes-need-enough-backups`).
        if backups.len() > MAX_REPLICAS || (backups.is_empty() && wanted > 0) {
            return refuse(format!("{} backups for a segment", backups.len()));
        }
        for (position, backup) in backups.iter().enumerate() {
            if *backup == master || backups[..position].contains(backup) {
                return refuse(format!("server {backup} is the master itself, or named twice"));
            }
            match self.live_server(*backup) {
                Ok(found) if found.roles.backup => {}
                Ok(_) => return refuse(format!("server {backup} is no backup")),
                Err(why) => return refuse(format!("backup {backup}: {why}")),
            }
        }
        Ok(())
    }

    /// Returns whether the floor has risen.
    pub(super) fn raise_floor(
        &mut self,
        master: ServerId,
        segment: SegmentId,
        epoch: ReplicationEpoch,
    ) -> Result<bool, Refused> {
        let found = self.live_server_mut(master)?;
        found.check_reach(segment, epoch)?;
        let rises = found.floor.is_none_or(|floor| floor < (segment, epoch));
        if rises {
            found.floor = Some((segment, epoch));
            found.epochs = found.epochs.split_off(&segment);
        }
        Ok(rises)
    }
}

/// The checks of an enlistment that need no state. The leader also runs them before proposing.
pub(crate) fn check_enlist(request: &Enlist) -> Result<(), Refused> {
    let refuse = |why: &str| Err(Refused::Invalid(why.into()));
    if !request.roles.master && !request.roles.backup {
        return refuse("a server is a master, a backup or both");
    }
    if request.addresses.is_empty() || request.addresses.len() > MAX_ADDRESSES {
        return refuse("a server has one to four addresses");
    }
    let fits = |address: &String| (1..=MAX_ADDRESS).contains(&address.len());
    if !request.addresses.iter().all(fits) {
        return refuse("an address is empty or too long");
    }
    if !request.name.iter().all(fits) {
        return refuse("its certificate's name is empty or too long");
    }
    Ok(())
}
