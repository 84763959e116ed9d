//! Shortens the findings for `ramkeep doctor`, so that it gives each cause once, with one remedy.
//!
//! Several checks notice the same fault. If one of three servers is dead, they find the dead server, a
//! degraded cluster, segments without a copy on each master, and that a further crash could not be
//! recovered. Each finding has a remedy of its own, because other outputs may show it alone. Here only the
//! dead server keeps its remedy:
//!
//! ```text
//! processes   server 3 (10.0.0.3:7110) is down: start it, or another server in its place; ...
//! copies      effect: writes get at most 2 copies instead of 3
//!             effect: 4 segments lack a copy
//! room        effect: the cluster cannot lose another server
//! ```
//!
//! # Invariants
//! 1. Only the text is shortened. The result of each check, the exit code and the JSON count all findings.
//! 2. An effect keeps a precaution of its remedy, such as to keep a server with a last copy running.

use std::collections::BTreeSet;

use super::{Concern, Finding, Health, HealthCheck, Severity};

impl Health {
    /// The findings of one check that `doctor` reports.
    pub fn reported(&self, check: HealthCheck) -> impl Iterator<Item = &Finding> {
        let all = self.findings.iter();
        all.filter(move |it| it.concern.check() == check && it.severity > Severity::Detail)
    }

    /// The lines that `doctor` prints for one check. There is one at least if the check has a finding.
    pub fn brief(&self, check: HealthCheck) -> Vec<String> {
        let has_dead_server = self.has(Concern::DeadServer);
        let is_reported =
            |concern: &Concern| self.about(*concern).any(|it| it.severity > Severity::Detail);
        let distinct = self.reported(check).filter(|it| !it.repeats.iter().any(is_reported));
        let mut lines = Vec::from_iter(distinct.map(|finding| match &finding.effect {
            Some(effect) if has_dead_server => format!("effect: {effect}"),
            _ => finding.marked(),
        }));
        // Several masters may have the same effect.
        let mut seen = BTreeSet::new();
        lines.retain(|line| seen.insert(line.clone()));
        if lines.is_empty() && self.reported(check).next().is_some() {
            lines.push("follows from the findings above".to_owned());
        }
        lines
    }
}

impl Finding {
    /// The finding in full. A note gets a prefix, because it can appear under a check that is ok.
    pub fn marked(&self) -> String {
        match self.severity {
            Severity::Note => format!("note: {self}"),
            _ => self.to_string(),
        }
    }
}
