//! Warns of last copies, and keeps every remedy from giving one up (SAFETY 136).

use super::evidence::Evidence;
use super::finding::Severity::Problem;
use super::finding::{Concern, Finding};
use crate::last_copies::{last_copies, without_backups};

pub(super) fn check(evidence: &Evidence<'_>, found: &mut Vec<Finding>) {
    let copies = evidence.domains.map_or(&[][..], |domains| &domains.copies);
    for finding in found.iter_mut() {
        let Some(server) = finding.gives_up_directory else { continue };
        let last = evidence.status.map(|status| last_copies(server, status, copies));
        let what = match last {
            Some(last) if last.is_empty() => continue,
            Some(last) => last.to_string(),
            None => "some data".to_owned(),
        };
        finding.remedy = Some(format!(
            "it may have the last copy of {what}, so keep it running and keep its directory, until \
             `ramkeep status` advises otherwise. Bring back or add other servers"
        ));
    }
    for server in evidence.status.into_iter().flat_map(|status| without_backups(status, copies)) {
        let text = format!("no running backup has all data of server {server}");
        let remedy = "keep that server running, and bring back or add others";
        found.push(Finding::new(Concern::LastCopy, Problem, text).remedy(remedy));
    }
}
