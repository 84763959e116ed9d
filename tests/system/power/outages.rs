//! `drill power`, once for each way in which the power goes.

use super::passed;

#[test]
#[ignore = "needs root and loop devices"]
fn an_orderly_stop_loses_nothing_and_needs_nobody() {
    let rounds = passed("power --kind orderly --rounds 3 --seed 12 --stagger 500ms");
    let stories: Vec<_> = rounds.iter().map(|round| &round["story"]).collect();
    assert_eq!(stories, ["SIGTERM", "SIGPWR", "shutdown"]);
    for round in &rounds {
        assert_eq!(round["machines_rebooted"], 7, "{round}");
        assert_eq!(round["losses_accepted"], 0, "{round}");
    }
}

#[test]
#[ignore = "needs root, loop devices and a cgroup that throttles"]
fn a_battery_lasts_until_all_is_written() {
    let round = &passed("power --kind battery --seed 5 --stagger 500ms")[0];
    assert!(round["most_unwritten_bytes"].as_u64() > Some(0), "{round}");
    assert_eq!(round["losses_accepted"], 0, "{round}");
}

#[test]
#[ignore = "needs root and loop devices"]
fn a_sudden_failure_costs_only_the_last_writes() {
    let rounds = passed("power --kind sudden --rounds 3 --seed 18 --stagger 500ms");
    let asked = |round: &serde_json::Value| round["losses_accepted"] != 0;
    let asked: Vec<bool> = rounds.iter().map(asked).collect();
    assert_eq!(asked, [true, true, false], "{rounds:#?}");
    assert!(rounds[0]["named_interval_ms"].is_f64(), "{rounds:#?}");
}
