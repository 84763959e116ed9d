//! The operator of a run with disks, and the checks of what power failures may cost.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::coordinator::{Answer, PowerLoss, Request};

use super::strikes::{Stop, cluster};
use super::{PowerKind, PowerPlan};
use crate::check::tails::{LostTail, check_tails};
use crate::clock::earliest_at;
use crate::run::Run;

/// What lost writes may span beyond `--sync-every`: delays of the network, and drift of clocks.
const SPAN_MARGIN: Duration = Duration::from_millis(40);

/// What happened to the power in a run.
#[derive(Clone, Debug, Default)]
pub struct PowerCounts {
    /// The failures of each kind.
    pub stops: BTreeMap<Stop, u32>,
    /// The failures that hit the moment which they waited for.
    pub aimed: u32,
    /// Machines that never came back.
    pub scrapped: u32,
    /// Logs that lost acknowledged writes.
    pub tails: u32,
}

impl PowerCounts {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        for (stop, times) in &other.stops {
            *self.stops.entry(*stop).or_default() += times;
        }
        self.aimed += other.aimed;
        self.scrapped += other.scrapped;
        self.tails += other.tails;
    }
}

impl PowerPlan {
    /// The operator asks for power losses, and accepts one of those that the leader names.
    pub(super) fn review_losses(&mut self, run: &mut Run) {
        if self.is_unattended {
            return;
        }
        let mut answer = None;
        run.world.instruct_admin(self.operator, |driver| answer = driver.take_answer());
        if answer.is_none() && self.is_asking {
            return;
        }
        let losses = match answer {
            Some(Answer::PowerLosses(losses)) => losses,
            _ => Vec::new(),
        };
        let loss = (!losses.is_empty()).then(|| self.rng.choose(&losses).clone());
        let request = match loss.filter(|loss| self.accepts(loss, run)) {
            Some(loss) => {
                // A later failure may shorten the log again, while its recovery runs.
                let kept_until = loss.kept_until_us.unwrap_or(0);
                let known = self.kept_until.entry(loss.accept.master);
                let known = known.or_insert(kept_until);
                *known = kept_until.min(*known);
                Request::AcceptLoss(loss.accept)
            }
            None => Request::PowerLosses,
        };
        self.is_asking = true;
        run.world.instruct_admin(self.operator, |driver| driver.ask_for(request));
    }

    fn accepts(&self, loss: &PowerLoss, run: &mut Run) -> bool {
        let world = &run.world;
        let lacks_backups = !loss.accept.loss.dead.is_empty();
        if self.kind != PowerKind::Sudden {
            // A decided end can have bytes that were neither acknowledged nor synced.
            if !lacks_backups && run.shortens_decided_end(&loss.accept) {
                return true;
            }
            if !lacks_backups {
                run.find(&format!("nothing was lost, but the leader asks for {loss:?}"));
            }
            return false;
        }
        let is_on = |machine: &usize| world.machines[*machine].process.is_some();
        self.is_hasty || cluster(world).iter().all(is_on)
    }

    /// Whether a tail is short enough, and begins after the time that the operator was told.
    fn check_lost_tail(&self, tail: &LostTail, kept_until: Option<u64>) -> Option<String> {
        let first = tail.first_durable;
        let last = tail.last_arrived;
        let most = self.options.sync_every + SPAN_MARGIN;
        if last > first + most && !tail.lacked_backups {
            return Some(format!("the writes from {first:?} to {last:?}"));
        }
        // The mark is computed by a clock that drifts.
        let kept_until = earliest_at(kept_until?);
        let is_broken = first + SPAN_MARGIN < kept_until;
        is_broken.then(|| format!("a write of {first:?}, but was to have all until {kept_until:?}"))
    }
}

impl Run {
    /// The checks at the end of a run with disks.
    pub(in crate::run) fn check_power(&mut self) {
        self.with_power(|plan, run| {
            let ledger = run.world.ledger.as_ref().expect("the world was equipped");
            let verdict = check_tails(ledger, &run.world.history);
            let mut found = verdict.findings;
            for (master, tail) in &verdict.tails {
                let violation = plan.check_lost_tail(tail, plan.kept_until.get(master).copied());
                found.extend(violation.map(|what| format!("{master:?} has lost {what}")));
            }
            let state = run.world.group.state();
            for accepted in state.iter().flat_map(|state| state.losses().iter()) {
                let has_lost_nothing = ledger.shortens_decided_end(&accepted)
                    && !verdict.tails.contains_key(&accepted.master);
                let may_lose_tail = plan.kind == PowerKind::Sudden || has_lost_nothing;
                if !may_lose_tail || !accepted.loss.segments.is_empty() {
                    found.push(format!("{accepted:?} was accepted"));
                }
            }
            let failed: u64 = run.world.client_drivers().map(|driver| driver.failed()).sum();
            if plan.kind == PowerKind::BadDisk && failed > 0 {
                found.push(format!("{failed} operations failed for one bad disk"));
            }
            let kind = plan.kind;
            let options = plan.options;
            for found in found {
                run.find(&format!("{found} ({kind:?}, {:?})", options.sync_every));
            }
            plan.counts.tails = verdict.tails.len() as u32;
            run.report.power = plan.counts.clone();
        });
    }
}
