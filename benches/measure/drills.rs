//! The outages that drills measure.

use std::path::Path;

use ramkeep_benches::cluster::{run, run_with};
use ramkeep_benches::{BenchResult, figure, median, median_run, print_head, range};

pub(crate) fn recovery(folder: &Path) -> BenchResult<()> {
    let drill = "drill crash --servers 3 --size 128MiB --value-size 100 --svg";
    let picture = |round| folder.join(format!("crash_{round}.svg"));
    let mut runs = Vec::new();
    for round in 0..3 {
        let run = runs.push_mut(run_with(drill, &[picture(round)])?);
        run["round"] = round.into();
    }
    let shown = figure(median_run(runs.iter(), "/unavailable_ms"), "/round");
    std::fs::copy(picture(shown as u32), folder.join("crash.svg"))?;
    let seconds = |path| Vec::from_iter(runs.iter().map(|run| figure(run, path) / 1e3));
    let [outage, whole] = ["/unavailable_ms", "/whole_ms"].map(seconds);
    let range = range(&outage, 2);
    print_head("outage, s | range, s | until whole, s");
    println!("| {:.2} | {range} | {:.1} |", median(outage), median(whole));
    Ok(())
}

pub(crate) fn machines() -> BenchResult<()> {
    let report = run("drill machine --value-size 100 --memory 112MiB")?;
    print_head("fault | the machine had the leader | outage, s");
    for loss in report["losses"].as_array().ok_or("the drill has reported no losses")? {
        let fault = loss["fault"].as_str().unwrap_or_default();
        let had_leader = if loss["had_leader"] == true { "yes" } else { "no" };
        println!("| {fault} | {had_leader} | {:.2} |", figure(loss, "/outage_ms") / 1e3);
    }
    Ok(())
}
