//! Recoveries as `status` shows them.

use std::collections::BTreeMap;

use ramkeep_wire::coordinator::{
    AcceptedLoss, Loss, PowerLoss, RecoveryMoments, RecoveryReport, Refused, ServerEntry,
    ServerState,
};
use ramkeep_wire::{Micros, ServerId, plural};

use super::budget::Budget;
use super::progress::{AttemptStatus, Moments, Obstacle, RecoveryProgress, SearchPhase};
use super::securing::EndSecuring;
use super::text::{MAX_NAMED, and_more, first_few, named, size};
use super::view::RecoveryView;
use super::{EndedRecovery, Recoveries};
use crate::core::view::LeaderView;
use crate::state::{RecoveryRecord, State};

/// Maximum number of recoveries that `status` shows.
const MAX_REPORTS: usize = 64;
/// Maximum bytes of a phase's text.
const MAX_PHASE: usize = 512;

impl Moments {
    /// Converts the milestones to offsets from `since`.
    fn report(&self, since: Micros) -> RecoveryMoments {
        let after = |moment: Option<Micros>| moment.map(|at| micros(at, since));
        RecoveryMoments {
            fenced_us: after(self.fenced),
            end_us: after(self.end),
            planned_us: after(self.planned),
            replayed_us: after(self.replayed),
            committed_us: after(self.committed),
        }
    }
}

fn micros(now: Micros, since: Micros) -> u64 {
    u64::try_from(now.since(since).as_micros()).unwrap_or(u64::MAX)
}

impl Recoveries {
    /// The recently finished recoveries, the newest last. A master whose standby is still copying is
    /// always among them, if need be without its times.
    pub(crate) fn finished(&self, now: Micros, state: &State) -> Vec<RecoveryReport> {
        let report = |ended: &EndedRecovery| RecoveryReport {
            master: ended.master,
            phase: "recovered".into(),
            stuck: false,
            tablets: 0,
            since_us: micros(now, ended.since),
            moments: ended.moments.report(ended.since),
            missing: None,
        };
        let adopted = state.adoptions().map(|(_, adoption)| adoption.master);
        let planned = || self.ended.iter().filter(|ended| ended.moments.planned.is_some());
        let unseen = adopted.filter(|master| planned().all(|ended| ended.master != *master));
        let moments = Moments { planned: Some(now), ..Moments::default() };
        let unseen = unseen.map(|master| report(&EndedRecovery { master, since: now, moments }));
        unseen.take(MAX_REPORTS).chain(self.ended.iter().map(report)).collect()
    }

    /// The recoveries under way, the longest first.
    pub(in crate::core) fn reports(&self, view: &LeaderView<'_>) -> Vec<RecoveryReport> {
        let mut active: Vec<_> = self.active.iter().collect();
        active.sort_by_key(|(master, progress)| (progress.since, **master));
        let active = active.into_iter().take(MAX_REPORTS);
        let mut reports = active
            .map(|(master, progress)| {
                let (mut phase, stuck) = phase(view, *master, progress);
                let end = phase.floor_char_boundary(MAX_PHASE);
                phase.truncate(end);
                RecoveryReport {
                    master: *master,
                    phase,
                    stuck,
                    tablets: u32::try_from(progress.lost).unwrap_or(u32::MAX),
                    since_us: micros(view.now, progress.since),
                    moments: progress.moments.report(progress.since),
                    missing: progress.missing.clone(),
                }
            })
            .collect();
        self.show_objection(view, &mut reports);
        reports
    }

    /// The logs that wait only for the acceptance of what a power failure cut off.
    pub(in crate::core) fn power_losses(&self) -> Vec<PowerLoss> {
        let cut = self.active.iter().filter_map(|(master, progress)| {
            let master = *master;
            let loss = progress.missing.clone()?;
            Some(PowerLoss {
                accept: AcceptedLoss { master, loss },
                kept_until_us: progress.power_cut?.kept_until.map(|time| time.0),
            })
        });
        cut.take(MAX_REPORTS).collect()
    }

    /// The crashed masters whose log ends this leader knows.
    pub(in crate::core) fn ends_found(&self) -> Vec<ServerId> {
        let active = self.active.iter();
        let found = active.filter(|(_, progress)| progress.found.is_some());
        found.map(|(master, _)| *master).collect()
    }

    /// Checks that an operator accepts exactly the data that is missing.
    pub(in crate::core) fn check_loss(&self, accepted: &AcceptedLoss) -> Result<(), Refused> {
        let AcceptedLoss { master, loss } = accepted;
        let progress = self.active.get(master);
        let why = match progress.map(|progress| progress.missing.as_ref()) {
            None => format!("no tablet waits for the log of server {master}"),
            Some(None) => format!("nothing of the log of server {master} is known to be missing"),
            // Only an exact match counts: more may have been lost since the operator looked.
            Some(Some(missing)) if missing == loss => return Ok(()),
            Some(Some(missing)) => format!(
                "this is not what is missing of the log of server {master}: {}",
                describe(missing)
            ),
        };
        Err(Refused::Invalid(why))
    }
}

fn phase(view: &LeaderView<'_>, master: ServerId, progress: &RecoveryProgress) -> (String, bool) {
    if let Some(Obstacle::Stuck(why)) = &progress.obstacle {
        let mut why = why.clone() + &describe_damage(progress);
        let may_have_saved = view.state.replicas() > 0 && is_directory_absent(view, master);
        if progress.missing.is_some() && may_have_saved {
            why += &format!("; server {master} may have saved its log in its own directory");
        }
        return (why, true);
    }
    let record = view.state.recoveries().by_master(master);
    if let Some(record) = record.filter(|record| !record.partitions.is_empty()) {
        return replays(record, progress, &RecoveryView::new(view));
    }
    let phase = match &progress.phase {
        _ if let Some(Obstacle::Waiting(why)) = &progress.obstacle => why.clone(),
        _ if progress.found.is_some() => "the coordinators choose servers to replay the log".into(),
        SearchPhase::Searching(search) => search.phase() + &describe_damage(progress),
        SearchPhase::Idle | SearchPhase::Fencing => {
            "the leader tells the backups of the crash".into()
        }
    };
    (phase, false)
}

/// Whether a crashed server had a directory, and no live server has brought that back.
fn is_directory_absent(view: &LeaderView<'_>, crashed: ServerId) -> bool {
    let list = view.state.server_list();
    let owner = list.servers.iter().find(|entry| entry.server == crashed);
    let is_back = |entry: &ServerEntry| {
        entry.replaces == Some(crashed) && entry.state != ServerState::Crashed
    };
    owner.is_some_and(|owner| owner.roles.backup) && !list.servers.iter().any(is_back)
}

/// Formats a loss for operators.
fn describe(loss: &Loss) -> String {
    let mut parts = Vec::new();
    if let Some(after) = loss.tail {
        parts.push(format!("the tail after position {}+{}", after.segment(), after.offset()));
    }
    if !loss.segments.is_empty() {
        parts.push(first_few("segment", &loss.segments));
    }
    format!("{}, with {} dead", parts.join(" and "), named("server", &loss.dead))
}

/// Describes the damaged replicas that the search found.
fn describe_damage(progress: &RecoveryProgress) -> String {
    let mut quarantined = progress.finder.quarantined();
    match quarantined.next() {
        None => String::new(),
        Some((by, segment)) => {
            let more = and_more(", ", quarantined.count());
            format!("; damaged replicas: segment {segment} at server {by}{more}")
        }
    }
}

fn replays(
    record: &RecoveryRecord,
    progress: &RecoveryProgress,
    view: &RecoveryView<'_>,
) -> (String, bool) {
    let mut stuck = false;
    let mut texts = Vec::new();
    if let Some(backup) = progress.securing.as_ref().and_then(EndSecuring::awaited) {
        texts.push(format!("server {backup} copies and syncs the end of the log"));
    }
    for part in &record.partitions {
        let by = part.by;
        let replay = progress.replays.get(&part.attempt);
        if view.state.live_server(by).is_err() {
            let others = view.candidates(&Budget::default(), &BTreeMap::new());
            stuck |= others.is_empty();
            texts.push(if others.is_empty() {
                format!("server {by} crashed during the replay, and no other master is ready")
            } else {
                format!("server {by} crashed during the replay; another master takes over")
            });
            continue;
        }
        if let Some(lacks) = view.lacks_backups(by) {
            stuck = true;
            texts.push(format!("server {by} cannot replay yet: {}", lacks.text));
            continue;
        }
        texts.push(match replay.map(|replay| &replay.status) {
            Some(AttemptStatus::Failed(why)) => {
                stuck = true;
                format!("server {by} cannot replay the log: {why}")
            }
            Some(AttemptStatus::NoRoom { needs }) => {
                let takes = size(*needs);
                format!("server {by} lacks memory: its part of the log needs {takes}")
            }
            Some(AttemptStatus::Replaying { done, of }) if *of > 0 => {
                format!("server {by} replays: {done} of {}", plural::count(of, "segment"))
            }
            Some(AttemptStatus::Replaying { .. }) => format!("server {by} replays the log"),
            Some(AttemptStatus::NotReady) => {
                format!("server {by} waits for its own backups, or for an obsolete replay to end")
            }
            Some(AttemptStatus::Nothing) | None => {
                format!("server {by} is about to replay the log")
            }
        });
    }
    let more = texts.len().saturating_sub(MAX_NAMED);
    texts.truncate(MAX_NAMED);
    if more > 0 {
        texts.push(format!("{more} more"));
    }
    match progress.missing_space(view, stuck) {
        Some(missing) => (format!("{missing}; {}", texts.first().map_or("", String::as_str)), true),
        None => (texts.join("; "), stuck),
    }
}
