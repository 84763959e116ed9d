//! Enlistment: the server asks for an id until the coordinators give one or refuse.
//!
//! A server may have sized its memory and frames for a segment size and a number of replicas that it only
//! assumes ([`AssumedSettings`]). Such a server first asks for the cluster's status, and enlists only if the
//! settings match. If it enlisted first, and then had to start again with other settings, it would leave its
//! first id behind as a crashed server.

use std::sync::Arc;
use std::time::Duration;

use ramkeep_backup::{Backup, FrameStore, FramesError};
use ramkeep_master::core::{Master, MasterConfig};
use ramkeep_wire::Micros;
use ramkeep_wire::coordinator::{Answer, Enlist, Refused, Request, Response};
use ramkeep_wire::mirror::DecisionId;

use super::enlisted::Enlisted;
use super::interface::{
    AssumedSettings, Outbox, RequestPurpose, ServerConfig, ServerEnd, SharedBackup,
};
use super::links::LinkCarrier;
use super::plane::DataPlane;

/// How often the server checks why it has no answer.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The most distinct reasons for waiting that are logged.
const MAX_LOGGED_REASONS: usize = 8;
/// Nothing is logged for this long, because the coordinators may be electing a leader.
const ELECTION_GRACE: Duration = Duration::from_secs(1);

/// The state of a server that waits for its id.
#[derive(Debug)]
pub(super) struct Joining {
    request: Box<Request>,
    /// What must be compared with the cluster's status before `request` is sent.
    unconfirmed: Option<AssumedSettings>,
    /// Whether an answer is awaited.
    has_asked: bool,
    next_check: Micros,
    /// The reasons for waiting that were logged.
    logged: Vec<String>,
}

impl Joining {
    pub(super) fn new<S: FrameStore>(
        config: &ServerConfig,
        backup: Option<&Backup<S>>,
        addresses: Vec<String>,
        name: Option<&str>,
        published: DecisionId,
        assumed: AssumedSettings,
    ) -> Self {
        let request = Enlist {
            nonce: config.nonce,
            roles: config.roles,
            addresses,
            replaces: backup.and_then(Backup::replaces),
            boot: config.boot,
            frames: backup.map_or(0, |backup| backup.stats().frames),
            memory: config.memory,
            name: name.map(str::to_owned),
        };
        // A directory without a mirror knows of no decision.
        let request = if published == DecisionId::default() {
            Request::Enlist(request)
        } else {
            Request::EnlistAfter { request, published }
        };
        Self {
            request: Box::new(request),
            unconfirmed: Some(assumed).filter(|assumed| *assumed != AssumedSettings::default()),
            has_asked: false,
            next_check: Micros(0),
            logged: Vec::new(),
        }
    }

    /// Handles an answer if it is that to the question for the status, and returns whether it is. A refusal is
    /// left to the enlistment, which gets it too and explains it.
    pub(super) fn handle_status(&mut self, answer: &Answer) -> Result<bool, ServerEnd> {
        let Some(assumed) = self.unconfirmed.take() else { return Ok(false) };
        if let Answer::Status(status) = answer
            && !assumed.fit(&status.settings)
        {
            return Err(ServerEnd::OtherSettings(status.settings.clone()));
        }
        self.has_asked = false;
        self.next_check = Micros(0);
        Ok(true)
    }

    /// Sends the request, and logs each reason for waiting once.
    pub(super) fn handle_tick(&mut self, now: Micros, outbox: &mut Outbox) {
        if !std::mem::replace(&mut self.has_asked, true) {
            let request =
                self.unconfirmed.map_or_else(|| *self.request.clone(), |_| Request::Status);
            // Cannot fail: this is the only request in the queue.
            let _ = outbox.leader.ask(now, RequestPurpose::Enlistment, request, None);
            self.next_check = now + ELECTION_GRACE;
        }
        if now < self.next_check {
            return;
        }
        self.next_check = now + CHECK_INTERVAL;
        let last_error = outbox.leader.conversation().peers().last_error();
        // Coordinators of another cluster are reported separately.
        let may_log = self.logged.len() < MAX_LOGGED_REASONS
            && outbox.leader.conversation().peers().foreign().is_none();
        let fresh = last_error
            .filter(|&reason| may_log && !self.logged.iter().any(|logged| logged == reason));
        if let Some(reason) = fresh {
            tracing::warn!(%reason, "waiting for a coordinator");
            self.logged.push(reason.to_owned());
        }
    }

    pub(super) fn next_timeout(&self) -> Micros {
        self.next_check
    }
}

/// Builds the enlisted server from the leader's answer.
pub(super) fn enlist<S: FrameStore, C: LinkCarrier>(
    now: Micros,
    config: &ServerConfig,
    backup: Option<SharedBackup<S>>,
    response: &Response,
) -> Result<Enlisted<S, C>, ServerEnd> {
    let (server, cluster, key, secrets, settings, list) = match &response.answer {
        Answer::Enlisted { server, cluster, key, secrets, settings, list } => {
            (*server, *cluster, *key, *secrets, settings, list)
        }
        // The server was enlisted, but was declared crashed before the answer reached it.
        Answer::Refused(Refused::Crashed) => return Err(ServerEnd::Crashed),
        Answer::Refused(refused) => return Err(ServerEnd::Refused(refused.clone())),
        Answer::Diverged => return Err(ServerEnd::Diverged),
        _ => return Err(ServerEnd::UnexpectedAnswer),
    };
    if let Some(backup) = &backup {
        let mut backup = backup.lock();
        let found = backup.segment_size();
        let wanted = settings.segment_size;
        if found != wanted {
            let other = FramesError::SegmentSize { found, wanted };
            return Err(ServerEnd::Frames(other));
        }
        let assigned = backup.assign(cluster, server, settings.lease_us);
        assigned.map_err(ServerEnd::Frames)?;
    }
    let mut plane = None;
    if config.roles.master {
        let master = Master::new(MasterConfig {
            me: server,
            cluster,
            key,
            secrets,
            settings: settings.clone(),
            memory: config.memory,
            seed: config.seed,
        });
        let master = Arc::new(master.map_err(ServerEnd::Memory)?);
        plane = Some(Arc::new(DataPlane::new(master)));
    }
    let mut enlisted = Enlisted::new(now, cluster, server, config, settings, backup, plane);
    enlisted.begin(response.ballot, list);
    Ok(enlisted)
}
