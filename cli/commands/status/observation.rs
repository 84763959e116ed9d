//! Gathers all that `status` shows of a cluster.

use ramkeep_command_runtime::servers::refresh_stats_within;
use ramkeep_command_runtime::survey::{REPORT_TIMEOUT, listeners, survey, view};
use ramkeep_command_runtime::{CoordinatorClient, CredentialArgs, Failure};
use ramkeep_monitor::health::{Evidence, Expectations, newest_list};
use ramkeep_monitor::{ClusterView, Process};
use ramkeep_wire::ListVersion;
use ramkeep_wire::order::ServerStatus;

use super::certificates::Certificates;

#[derive(Clone, Copy)]
pub(super) enum StatsSource {
    /// From their last heartbeats, as the leader's own metrics have them.
    Heartbeats,
    /// From the servers themselves.
    Servers,
}

/// The answers of the leader, and the later answers of each process that it lists.
pub(super) struct ClusterObservation {
    pub(super) view: ClusterView,
    pub(super) processes: Vec<Process>,
    pub(super) certificates: Certificates,
    answers: Vec<ServerStatus>,
    /// The leader's server list. It has every crash that `view` shows.
    list: ListVersion,
}

impl ClusterObservation {
    pub(super) async fn make(
        coordinators: &CoordinatorClient,
        credentials: &CredentialArgs,
        source: StatsSource,
    ) -> Result<Self, Failure> {
        let mut view = view(coordinators).await?;
        // After the view, so that the list is at least as new as the crashes in it.
        let list = coordinators.list_version(newest_list(&view.status)).await?;
        let identity = credentials.identity()?;
        let listed = view.status.clone();
        let reports = async {
            // The handshakes come first: they make a process load a renewed certificate.
            let addresses = listeners(&listed).into_iter();
            let addresses = addresses.filter_map(|(_, address)| address.parse().ok());
            let shown = Certificates::collect(credentials, addresses).await;
            (shown, survey(&listed, &identity, REPORT_TIMEOUT).await)
        };
        let figures = async {
            match source {
                StatsSource::Heartbeats => Vec::new(),
                StatsSource::Servers => {
                    refresh_stats_within(&mut view.status, &identity, REPORT_TIMEOUT).await
                }
            }
        };
        let ((certificates, processes), answers) = tokio::join!(reports, figures);
        let certificates = certificates?.and_reported(&processes);
        Ok(Self { view, processes, certificates, answers, list })
    }

    pub(super) fn evidence<'a>(&'a self, expected: Expectations<'a>) -> Evidence<'a> {
        Evidence {
            answers: Some(&self.answers),
            expected: Expectations { list: self.list, ..expected },
            ..Evidence::of_view(&self.view, &self.processes)
        }
    }
}
