//! The master's requests and heartbeats to the coordinator, and the handling of the answers.

use std::time::Duration;

use ramkeep_wire::coordinator::{Answer, Heartbeat, MasterStats, Refused, Request, Response};
use ramkeep_wire::limits::MAX_DAMAGED_REPORTED;
use ramkeep_wire::{ListVersion, Micros};

use super::{ControlPlane, Master};

/// Delay before a failed request to the coordinator is retried.
const REQUEST_RETRY_DELAY: Duration = Duration::from_millis(20);

/// The progress of learning the cluster's minimum of backups.
#[derive(Debug, Default)]
pub(super) struct MinimumQuery {
    /// The last server list that was considered. A new minimum comes with a new list.
    list: ListVersion,
    is_in_flight: bool,
}

impl Master {
    /// Queues a request for the minimum of backups, if one crash could leave fewer than k. Call it on
    /// each tick.
    pub fn request_min_replicas(&self) {
        let ControlPlane { minimum, list, requests, replication, .. } = &mut *self.control.lock();
        if minimum.is_in_flight
            || std::mem::replace(&mut minimum.list, list.version) == list.version
        {
            return;
        }
        let replicas = usize::from(self.config.settings.replicas);
        let others = list
            .servers
            .iter()
            .filter(|entry| list.takes_replicas(entry) && entry.server != self.config.me);
        // A master that knows a lower minimum must notice when that is raised.
        if replicas > 1
            && (others.count() <= replicas || replication.map.target.minimum() < replicas)
        {
            minimum.is_in_flight = true;
            requests.push(Request::Redundancy);
        }
    }

    /// Requests to the coordinator that are due. Each is answered by
    /// [`Master::handle_answer`], also when the coordinator could not be reached.
    pub fn poll_request(&self) -> Option<Request> {
        let mut control = self.control.lock();
        if control.requests.is_empty() { None } else { Some(control.requests.remove(0)) }
    }

    /// Handles the coordinator's response to a request sent at `sent` (`None`: unreachable).
    pub fn handle_answer(
        &self,
        now: Micros,
        sent: Micros,
        request: &Request,
        response: Option<&Response>,
    ) {
        let mut control = self.control.lock();
        let contact = response.map(|_| sent);
        control.replication.slow.coordinator_answered(contact);
        if let Some(response) = response {
            control.ballot = control.ballot.max(response.ballot);
            if response.answer == Answer::Refused(Refused::Crashed) {
                self.fence();
            }
        }
        let answer = response.map(|response| &response.answer);
        match (request, answer) {
            (Request::RecordEpoch { segment, epoch, .. }, Some(Answer::EpochRecorded)) => {
                control.replication.map.epoch_recorded(*segment, *epoch);
            }
            (Request::RecordEpoch { segment, epoch, .. }, refused) => {
                let too_low = refused == Some(&Answer::Refused(Refused::Epoch));
                control.failed_records.push((now + REQUEST_RETRY_DELAY, *segment, *epoch, too_low));
            }
            (Request::Redundancy, Some(Answer::Redundancy(redundancy))) => {
                control.minimum.is_in_flight = false;
                control.replication.map.target.set_minimum(redundancy.min_replicas.into());
                self.set_recovery_headroom(&control.list, redundancy.min_replicas.into());
            }
            (Request::Redundancy, _) => control.minimum = MinimumQuery::default(),
            (_, Some(Answer::Heard { list, lease_us, ended, over })) => {
                self.store.clients_ended(ended);
                control.clients.took(ended);
                self.recoveries().end_obsolete(&self.store, over);
                if *lease_us > 0 {
                    // Counted from the request, so the lease ends here before it does at the
                    // coordinator.
                    let until = sent + Duration::from_micros((*lease_us).into());
                    control.granted = control.granted.max(until);
                    if self.config.settings.replicas == 0 {
                        self.publish(now, control.granted);
                    }
                }
                if let Some(list) = list {
                    self.take_list(&mut control, list.clone());
                }
            }
            _ => {}
        }
    }

    #[must_use]
    pub fn heartbeat(&self) -> Heartbeat {
        let (mut damaged, tries) = {
            let recoveries = self.recoveries();
            (recoveries.damaged_replicas(), recoveries.held())
        };
        let control = self.control.lock();
        // Damage found by scrubbing and damage found by recoveries share the report.
        let own = control.scrub.found.len().min(MAX_DAMAGED_REPORTED / 2);
        damaged.truncate(MAX_DAMAGED_REPORTED - own);
        let left = MAX_DAMAGED_REPORTED - damaged.len();
        damaged.extend(control.scrub.found.iter().take(left));
        Heartbeat {
            list: control.list.version,
            ready: control.replication.ready(),
            floor: control.replication.floor(),
            master: Some(self.stats_with(&control)),
            damaged,
            clients: Some(control.clients.wants()),
            tries,
            ..Heartbeat::of(self.config.me)
        }
    }

    /// The master's memory, cleaning and replication statistics.
    #[must_use]
    pub fn stats(&self) -> MasterStats {
        self.stats_with(&self.control.lock())
    }

    fn stats_with(&self, control: &ControlPlane) -> MasterStats {
        let lacking = control.replication.under_replicated();
        let mut stats = self.store.stats();
        stats.under_replicated = u32::try_from(lacking).unwrap_or(u32::MAX);
        stats.cleaning.waited_us = control.waited.us;
        stats
    }
}
