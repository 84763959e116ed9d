//! Checks whether masters have standbys, and whether adoptions make progress.

use ramkeep_wire::coordinator::ClusterStatus;

use super::evidence::Evidence;
use super::finding::Severity::{Note, Warning};
use super::finding::{Concern, Finding};
use super::thresholds::LARGE_MASTER;
use crate::adoptions::Adoption;
use crate::outage::outage_text;
use crate::standbys::{Failover, StandbyStatus};

pub(super) fn check(status: &ClusterStatus, evidence: &Evidence<'_>, found: &mut Vec<Finding>) {
    for adoption in Adoption::all(status, evidence.moves, evidence.processes) {
        found.extend(stuck(&adoption));
        let master = adoption.master;
        let risk =
            format!("The data of server {master} lacks a copy until its standby has copied it.");
        let finding = Finding::new(Concern::Adoption, Warning, adoption.text());
        found.push(
            finding.remedy("wait until it is copied before you stop another server").risk(risk),
        );
    }
    let large = Failover::all(status, evidence).into_iter();
    found.extend(
        large
            .filter(|master| master.live >= LARGE_MASTER)
            .filter_map(|master| missing_standby(&master)),
    );
}

fn stuck(adoption: &Adoption) -> Option<Finding> {
    let (by, progress) = adoption.progress?;
    // A snapshot waits for every adoption. A scan must first copy its objects into the standby's log, so
    // it waits when little memory is left for that.
    let (blocked, remedy) = match (progress.damaged, &adoption.obstacle) {
        (Some(_), _) => (
            "snapshots wait".to_owned(),
            format!(
                "if that lasts, bring back a backup that has the segment; otherwise restart server \
                 {by}, and its recovery names the loss for `ramkeep recovery accept-loss`"
            ),
        ),
        (None, Some(_)) => (
            format!(
                "snapshots wait, and so do scans and exports of the tables with that data while \
                 server {by} is nearly full"
            ),
            "if that lasts, add a server".to_owned(),
        ),
        (None, None) => return None,
    };
    let master = adoption.master;
    let why = adoption.wait()?;
    let text = format!(
        "server {by} cannot copy the data of server {master}, because {why}. Meanwhile, {blocked}"
    );
    let risk =
        format!("Server {by} cannot copy the data of server {master}; see `ramkeep status`.");
    Some(Finding::new(Concern::StuckAdoption, Warning, text).remedy(&remedy).risk(risk))
}

fn missing_standby(failover: &Failover) -> Option<Finding> {
    let why = match &failover.standby {
        appointed @ StandbyStatus::NotReady(..) => appointed.text(),
        other => other.obstacle()?.to_owned(),
    };
    let text = format!(
        "server {} has no ready standby ({why}), so its crash would cause an outage of about {}",
        failover.master,
        outage_text(failover.outage?)
    );
    Some(Finding::new(Concern::NoStandby, Note, text))
}
