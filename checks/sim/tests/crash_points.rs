//! Killing a process at any crash point causes no violation.

use sim::crash_points::CrashPoint;
use sim::run::{Options, RunReport, run};

/// The most seeds tried for each crash point until a kill hits it.
const SEEDS: u64 = 30;

fn play(seed: u64, point: CrashPoint) -> RunReport {
    run(Options { crash_at: Some(point), ..Options::of(seed) })
}

#[test]
#[cfg_attr(debug_assertions, ignore = "needs optimisation: `.ci/soak simulators` runs it")]
fn each_named_moment_is_hit_by_a_death() {
    for point in CrashPoint::ALL {
        let hit = (0..SEEDS).find(|seed| {
            let report = play(*seed, *point);
            assert_eq!(report.findings, Vec::<String>::new(), "seed {seed}, {point:?}");
            report.struck.keys().any(|(struck, _)| struck == point)
        });
        assert!(hit.is_some(), "{point:?} was not hit by a death");
    }
}
