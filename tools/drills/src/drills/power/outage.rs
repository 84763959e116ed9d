//! Warns the processes, and cuts the power.

use std::time::{Duration, Instant, SystemTime};

use paxos::rng::SplitMix;
use ramkeep_cluster::watch::{STATUS_POLL_INTERVAL, WAIT_TIMEOUT};
use ramkeep_command_runtime::Failure;
use rustix::process::Signal;

use super::ONE_IN;
use crate::harness::binary::DrillBinary;
use crate::harness::counts::ms;
use crate::harness::report::{Report, facts};
use crate::harness::site::{Site, watchers};
use crate::harness::values::within;

/// Maximum delay between the warnings to two machines.
const MAX_WARNING_STAGGER: Duration = Duration::from_millis(500);

/// The warning before a power cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Warning {
    /// SIGTERM to all processes at once.
    Term,
    /// SIGPWR to one machine after the other. The coordinators are last, so they see servers stop.
    Power,
    /// `ramkeep shutdown`.
    Shutdown,
    /// SIGPWR to all processes at once. The power goes after this time, whatever still runs.
    Battery(Duration),
    /// No warning. Some machines may keep their power, and disks may keep some unsynced data.
    None,
}

/// An outage that has happened.
pub(super) struct PowerCut {
    /// The time of the warning, or else of the cut.
    pub(super) began: SystemTime,
    pub(super) cut: SystemTime,
    /// The machines without power.
    pub(super) machines: Vec<usize>,
}

impl Warning {
    /// Warns, and cuts the power. No machine syncs anything on behalf of its process.
    pub(super) async fn run(
        self,
        site: &mut Site,
        random: &mut SplitMix,
        report: &mut Report,
    ) -> Result<PowerCut, Failure> {
        let mut machines: Vec<usize> = (0..site.machines.len()).collect();
        if self == Self::None {
            if random.below(ONE_IN) == 0 {
                // Two servers in three, so that often all copies of a head are among them.
                let last = machines.len() - 1;
                machines.retain(|at| random.below(3) > 0 || *at == last);
            }
            if random.below(2) == 0 {
                let mut parts = SplitMix(random.draw());
                for &at in &machines {
                    site.machines[at].write_back_some(&mut parts)?;
                }
            }
            let cut = site.cut_power(&machines).await?;
            return Ok(PowerCut { began: cut, cut, machines });
        }
        let mut crashes = watchers::new_crashes(&site.access).await;
        let began = SystemTime::now();
        let start = Instant::now();
        self.give(site, random).await?;
        let lasts = match self {
            Self::Battery(lasts) => lasts,
            _ => WAIT_TIMEOUT,
        };
        while !site.running().is_empty() && start.elapsed() < lasts {
            tokio::time::sleep(STATUS_POLL_INTERVAL).await;
        }
        let took = start.elapsed();
        let running = site.running().len();
        let cut = site.cut_power(&machines).await?;
        report.add(facts! { stop_ms: ms(took), processes_cut_off: running });
        // On battery a server must only have sealed, which the reboot shows.
        let is_on_battery = matches!(self, Self::Battery(_));
        report.check(facts! { processes_stuck: if is_on_battery { 0 } else { running } });
        let recoveries = facts! { recoveries_at_stop: crashes.finish().await?.len() };
        // After SIGTERM a server asks for its own takeover, which a leader may begin before it stops too.
        if self == Self::Term {
            report.add(recoveries);
        } else {
            report.check(recoveries);
        }
        Ok(PowerCut { began, cut, machines })
    }

    async fn give(self, site: &mut Site, random: &mut SplitMix) -> Result<(), Failure> {
        let signal = match self {
            Self::None => return Ok(()),
            Self::Shutdown => {
                site.cluster.expect_shutdown();
                return DrillBinary::OWN.json(&site.access, &["shutdown"]).await.map(drop);
            }
            Self::Term => Signal::TERM,
            Self::Power | Self::Battery(_) => Signal::POWER,
        };
        for at in site.running().into_iter().rev() {
            site.process(at).signal(signal)?;
            if self == Self::Power && at >= site.first_server() {
                tokio::time::sleep(within(MAX_WARNING_STAGGER, random)).await;
            }
        }
        Ok(())
    }
}
