//! `ramkeep bench report`: compares or merges the results that `--json` has saved.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use ramkeep_command_runtime::{Failure, Printer, svg};
use ramkeep_rpc::text;
use serde::Deserialize;
use serde_json::{Deserializer, Map, Value, json};

use crate::conditions::conditions;
use crate::pictures;
use crate::report::BenchReport;
use crate::series::{RunSeries, comparison};

/// The fields of a saved result that describe how it was taken.
const CONTEXT_FIELDS: [&str; 5] = ["settings", "store", "build", "machine", "merged"];
/// The settings that define a load. Results compare only if these are equal.
const LOAD_SETTINGS: [&str; 6] =
    ["workload", "keys", "value_size", "write_share", "ttl_ms", "transaction_keys"];

/// Arguments of `bench report`.
#[derive(Debug, Args)]
pub(crate) struct BenchReportArgs {
    /// Files with the output of `bench --json`. A run gets the name of its file
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Add the runs up, as of several machines that loaded one cluster at the same time
    #[arg(long)]
    merge: bool,
    /// Draw latency against throughput for sweeps, or else by percentile, into this SVG file
    #[arg(long, value_name = "FILE", env = "RAMKEEP_BENCH_SVG")]
    svg: Option<PathBuf>,
}

impl BenchReportArgs {
    pub(crate) fn run(&self, output: Printer) -> Result<(), Failure> {
        svg::check_path(self.svg.as_deref())?;
        // `--svg *.json` takes the first run as its value.
        if let Some(path) = self.svg.as_ref().filter(|path| is_saved_run(path)) {
            return Err(Failure::usage(format_args!(
                "--svg {}: the picture would replace a saved run; name another file",
                path.display()
            )));
        }
        let mut all = Vec::new();
        for file in &self.files {
            let read = || parse(&text::decode(&std::fs::read(file)?), &self.name_of(file));
            all.extend(read().map_err(|failure: Failure| failure.within(file.display()))?);
        }
        warn_of_different_loads(&all, output);
        if self.merge {
            if let Some(doubt) = doubt_of_merge(&all) {
                output.warn("not_simultaneous", &format!("the sum may be too high: {doubt}"));
            }
            all = vec![merge(all)?];
            output.line(all[0].text(), &all[0].json())?;
        } else {
            let runs = Value::from_iter(all.iter().map(RunSeries::json));
            output.line(comparison(&all), &json!({ "runs": runs }))?;
        }
        self.svg.as_ref().map_or(Ok(()), |path| svg::save(&pictures::comparison(&all), path))
    }

    /// The file's name without its extension, or its path if that name is ambiguous.
    fn name_of(&self, file: &Path) -> String {
        let namesakes = self.files.iter().filter(|other| other.file_stem() == file.file_stem());
        let stem = file.file_stem().filter(|_| namesakes.count() == 1);
        stem.unwrap_or(file.as_os_str()).to_string_lossy().into_owned()
    }
}

/// Parses the results in one file. It skips the warnings and errors that `2>&1` puts among them.
fn parse(text: &str, name: &str) -> Result<Vec<RunSeries>, Failure> {
    let invalid = |error| Failure::new(error).within("expected the output of `bench --json`");
    let objects: Result<Vec<Value>, _> = Deserializer::from_str(text).into_iter().collect();
    let mut objects = objects.map_err(invalid)?;
    objects.retain(|object| object.get("workload").is_some());
    if objects.is_empty() {
        return Err(Failure::new("the file has no result of `bench --json`"));
    }
    let step = |object: &Value| match object.get("raw") {
        Some(raw) => BenchReport::deserialize(raw).map_err(invalid),
        None => Err(Failure::new("the result has no histograms; repeat the run with this release")),
    };
    let mut all = Vec::new();
    for (number, object) in (1..).zip(&objects) {
        let sweep = object["sweep"].as_array().filter(|steps| !steps.is_empty());
        let steps = sweep.map_or(std::slice::from_ref(object), Vec::as_slice);
        let field = |name: &str| Some((name.to_owned(), object.get(name)?.clone()));
        all.push(RunSeries {
            name: if objects.len() == 1 { name.to_owned() } else { format!("{name} {number}") },
            context: CONTEXT_FIELDS.into_iter().filter_map(field).collect(),
            is_sweep: sweep.is_some(),
            steps: steps.iter().map(step).collect::<Result<_, _>>()?,
        });
    }
    Ok(all)
}

fn warn_of_different_loads(all: &[RunSeries], output: Printer) {
    let settings: Vec<&Value> = all.iter().filter_map(|run| run.context.get("settings")).collect();
    let differs = |name: &&str| settings.windows(2).any(|pair| pair[0][*name] != pair[1][*name]);
    let mut different: Vec<&str> = LOAD_SETTINGS.into_iter().filter(differs).collect();
    let mut seen = BTreeMap::new();
    for (name, value) in all.iter().flat_map(|run| conditions(&run.context)) {
        let is_new = value.is_some_and(|value| *seen.entry(name).or_insert(value.clone()) != value);
        if is_new && !different.contains(&name) {
            different.push(name);
        }
    }
    if !different.is_empty() {
        output.warn("different_loads", &format!("the runs differ in {}", different.join(", ")));
    }
}

fn is_saved_run(path: &Path) -> bool {
    path.is_file()
        && std::fs::read(path).is_ok_and(|bytes| parse(&text::decode(&bytes), "").is_ok())
}

/// Why the runs do not look like separate loads at the same time, if they do not.
fn doubt_of_merge(all: &[RunSeries]) -> Option<String> {
    let start = |run: &RunSeries| {
        ramkeep_time_text::parse_rfc3339(run.context.get("settings")?["started_at"].as_str()?)
    };
    let starts = all.iter().filter_map(start);
    let apart = starts.clone().max()?.duration_since(starts.min()?).ok()?.as_secs_f64();
    // The times are rounded to seconds.
    if apart > (all[0].steps[0].seconds / 10.0).max(1.0) {
        return Some(format!("the runs began {apart} s apart"));
    }
    let is_repeated = |at: &usize| all[..*at].iter().any(|run| run.context == all[*at].context);
    (1..all.len()).find(is_repeated).map(|at| format!("{} is given twice", all[at].name))
}

/// Adds up rates, counts and histograms. `all` is not empty.
fn merge(all: Vec<RunSeries>) -> Result<RunSeries, Failure> {
    let first_name = all[0].name.clone();
    let first = &all[0].steps[0];
    let mut sum = BenchReport {
        workload: first.workload.clone(),
        seconds: first.seconds,
        rate: first.rate.and(Some(0.0)),
        ..BenchReport::default()
    };
    let mut parts = Vec::new();
    for RunSeries { name, mut context, is_sweep, mut steps } in all {
        let run = steps.swap_remove(0);
        if is_sweep {
            return Err(Failure::usage(format_args!(
                "--merge: {name} is a sweep, and the steps of sweeps do not run at the same time"
            )));
        }
        if run.seconds != sum.seconds || run.rate.is_some() != sum.rate.is_some() {
            return Err(Failure::usage(format_args!(
                "--merge: {first_name} and {name} need equal --seconds, and --rate in both or neither"
            )));
        }
        if run.workload != sum.workload {
            sum.workload = "several".to_owned();
        }
        sum.rate = sum.rate.zip(run.rate).map(|(sum, rate)| sum + rate);
        sum.misses += run.misses;
        sum.measured.merge(run.measured);
        context.insert("name".to_owned(), name.into());
        parts.push(context);
    }
    let context = Map::from_iter([("merged".to_owned(), parts.into())]);
    Ok(RunSeries { name: "merged".to_owned(), context, is_sweep: false, steps: vec![sum] })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::reads;

    #[test]
    fn merged_runs_have_the_percentiles_of_all_their_operations() {
        let fast = reads(Some(95.0), &[70; 95]).json();
        let slow = reads(Some(5.0), &[9_000; 5]).json();
        let saved = parse(&format!("{fast}\n{{\"warning\":\"x\"}}\n{slow:#}"), "a").unwrap();
        assert_eq!(saved[1].name, "a 2");
        let together = reads(Some(100.0), &[&[70; 95][..], &[9_000; 5]].concat());
        assert_eq!(merge(saved).unwrap().steps[0].json(), together.json());
    }

    #[test]
    fn a_merge_of_one_run_twice_or_of_runs_at_different_times_is_doubted() {
        let run = |seed: u32, second: u32| {
            let mut json = reads(None, &[1]).json();
            json["settings"] =
                json!({ "seed": seed, "started_at": format!("2020-01-01T00:00:0{second}Z") });
            json.to_string()
        };
        let doubt = |other: String| doubt_of_merge(&parse(&(run(1, 0) + &other), "a").unwrap());
        assert_eq!(doubt(run(2, 1)), None);
        assert_eq!(doubt(run(2, 9)).unwrap(), "the runs began 9 s apart");
        assert_eq!(doubt(run(1, 0)).unwrap(), "a 2 is given twice");
    }

    #[test]
    fn files_and_runs_that_do_not_fit_are_refused_with_the_cause() {
        let closed = reads(None, &[1]).json();
        let open = reads(Some(1.0), &[1]).json();
        for (text, cause) in [
            (String::new(), "has no result"),
            ("workload a: 5 operations".to_owned(), "expected the output of"),
            (closed.to_string()[..50].to_owned(), "EOF"),
            (json!({ "workload": "a" }).to_string(), "no histograms"),
            (format!("{closed}{open}"), "--rate in both or neither"),
            (json!({ "workload": "a", "sweep": [open] }).to_string(), "is a sweep"),
        ] {
            let failure = parse(&text, "a").and_then(merge).unwrap_err().to_string();
            assert!(failure.contains(cause), "{failure}");
        }
    }
}
