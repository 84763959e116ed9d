//! The findings of a drill as named values. The JSON has all of them, and so has the text with `--verbose`.

use std::borrow::Borrow;
use std::time::Duration;

use ramkeep_command_runtime::{Columns, Failure, Global, Printer, Size};
use serde_json::{Map, Value, json};

use super::counts::ms;
use super::summary;

/// Facts that a table shows of each round.
const ROUND_COLUMNS: [&str; 11] = [
    "seed",
    "victims",
    "detect_ms",
    "recover_ms",
    "unavailable_ms",
    "acknowledged_writes",
    "lost_writes",
    "stale_reads",
    "wrong_values",
    "failed_operations",
    "passed",
];
/// Numbers with such a word in their name are bytes.
const BYTES: [&str; 3] = ["bytes", "memory", "resident"];

/// Names with values, in the order in which people read them.
pub(crate) type Facts = Vec<(&'static str, Value)>;

/// `facts! { kills: 3, restart_ms: ms(took) }`.
macro_rules! facts {
    ($($name:ident: $value:expr),* $(,)?) => {
        vec![$((stringify!($name), serde_json::json!($value))),*]
    };
}
pub(crate) use facts;

/// The results of one drill.
#[derive(Clone, Debug)]
pub(crate) struct Report {
    pub(crate) drill: &'static str,
    /// Facts that belong together.
    lines: Vec<Facts>,
    /// Names of the facts that must be 0.
    checks: Vec<&'static str>,
}

impl Report {
    /// An empty report for the drill with this name.
    pub(crate) fn new(drill: &'static str) -> Self {
        Self { drill, lines: Vec::new(), checks: Vec::new() }
    }

    /// The report of a drill that cannot run on this machine.
    pub(crate) fn skipped(drill: &'static str, why: &str) -> Self {
        Self { drill, lines: vec![facts! { skipped: why }], checks: Vec::new() }
    }

    /// Adds facts that belong together: people read them on one line.
    pub(crate) fn add(&mut self, facts: Facts) {
        self.lines.push(facts);
    }

    /// Adds counts of violations. Any count other than 0 fails the drill.
    pub(crate) fn check(&mut self, counts: Facts) {
        self.checks.extend(counts.iter().map(|(name, _)| *name));
        self.add(counts);
    }

    /// Fails the drill if its `unavailable_ms` exceeds the limit of `--within`.
    pub(crate) fn limit_outage(&mut self, within: Option<Duration>) {
        if let Some(limit) = within.map(ms) {
            self.add(facts! { within_ms: limit });
            self.check(facts! { outage_too_long: u8::from(self.ms("unavailable_ms") > limit) });
        }
    }

    /// A fact, if it is known.
    pub(crate) fn get(&self, name: &str) -> Option<&Value> {
        let mut facts = self.lines.iter().flatten();
        facts.find(|(known, _)| *known == name).map(|(_, value)| value)
    }

    /// A time in milliseconds; 0 if it is not known.
    pub(crate) fn ms(&self, name: &str) -> f64 {
        self.get(name).and_then(Value::as_f64).unwrap_or(0.0)
    }

    /// All checks, with their counts.
    pub(crate) fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let count = |name: &&'static str| Some((*name, self.get(name)?.as_u64()?));
        self.checks.iter().filter_map(count)
    }

    /// The checks that failed, with their counts.
    pub(super) fn failed_checks(&self) -> Vec<String> {
        let found = self.checks.iter().filter_map(|name| {
            let count = self.get(name)?;
            (*count != 0).then(|| format!("{name} {count}"))
        });
        found.collect()
    }

    /// The JSON form.
    pub(crate) fn json(&self) -> Map<String, Value> {
        let mut json = Map::new();
        json.insert("drill".to_owned(), self.drill.into());
        let facts = self.lines.iter().flatten();
        json.extend(facts.map(|(name, value)| ((*name).to_owned(), value.clone())));
        if self.get("skipped").is_none() {
            json.insert("passed".to_owned(), self.failed_checks().is_empty().into());
        }
        json
    }

    /// The text form: a summary, and if it `is_verbose` all facts in front of that.
    pub(crate) fn text(&self, is_verbose: bool) -> String {
        let details = self.lines.iter().filter(|_| is_verbose);
        let details: String = details.map(|facts| line(facts) + "\n").collect();
        format!("{details}\n{}{}: {}", summary::table(self), self.drill, self.verdict())
    }

    /// The text of one round among several, whose summary comes at the end.
    pub(crate) fn text_of_round(&self, is_verbose: bool) -> String {
        if is_verbose {
            return self.text(true);
        }
        let outage = self.get("unavailable_ms").map(|ms| format!("longest outage {ms} ms"));
        let words =
            [self.verdict().to_owned()].into_iter().chain(outage).chain(self.failed_checks());
        Vec::from_iter(words).join(", ")
    }

    fn verdict(&self) -> &'static str {
        match (self.get("skipped"), self.failed_checks().is_empty()) {
            (Some(_), _) => "skipped",
            (None, true) => "passed",
            (None, false) => "FAILED",
        }
    }

    /// Prints the report. Returns a failure if a check failed.
    pub(crate) fn end(&self, table: &str, global: &Global) -> Result<(), Failure> {
        Printer::new(global.json)
            .line(table.to_owned() + &self.text(global.verbose), &Value::Object(self.json()))?;
        let found = self.failed_checks();
        if found.is_empty() {
            return Ok(());
        }
        Err(Failure::new(format_args!("the drill failed these checks: {}", found.join(", "))))
    }

    /// Combines rounds: sums of counts, maxima of times, and the other facts of the round with the
    /// longest outage. Also returns a table if there are several rounds.
    pub(crate) fn of_rounds(seed: u64, rounds: &[Self]) -> (Self, String) {
        let outage = |round: &&Self| round.ms("unavailable_ms");
        let worst = rounds.iter().max_by(|a, b| outage(a).total_cmp(&outage(b)));
        let mut all = worst.cloned().unwrap_or(Self::new("none"));
        for (name, value) in all.lines.iter_mut().flatten() {
            let values = || rounds.iter().filter_map(|round| round.get(name));
            if let Some(sum) = values().map(Value::as_u64).sum::<Option<u64>>() {
                *value = sum.into();
            } else if name.ends_with("_ms") && value.is_f64() {
                let longest = values().filter_map(Value::as_f64).fold(0.0, f64::max);
                *value = longest.into();
            }
        }
        let each = rounds.iter().zip(seed..).map(|(round, seed)| {
            let mut json = round.json();
            json.insert("seed".to_owned(), seed.into());
            Value::Object(json)
        });
        let each: Vec<Value> = each.collect();
        let passed = each.iter().filter(|round| round["passed"] == true).count();
        let median = |name| {
            let mut all: Vec<f64> = rounds.iter().map(|round| round.ms(name)).collect();
            all.sort_unstable_by(f64::total_cmp);
            all.get(all.len() / 2).copied()
        };
        let table = match rounds {
            [_] => String::new(),
            _ => table(&each, ROUND_COLUMNS),
        };
        all.add(facts! {
            seed: seed,
            rounds: rounds.len(),
            rounds_passed: passed,
            median_ms: json!({
                "detect": median("detect_ms"),
                "recover": median("recover_ms"),
                "unavailable": median("unavailable_ms"),
            }),
            each: each,
        });
        (all, table)
    }
}

/// The rounds of a drill that has several kinds. A round that fails does not stop the others.
#[derive(Debug, Default)]
pub(crate) struct Series {
    is_verbose: bool,
    each: Vec<Value>,
    /// The sum of each check over all rounds.
    sums: Vec<(&'static str, u64)>,
}

impl Series {
    pub(crate) fn new(global: &Global) -> Self {
        Self { is_verbose: global.verbose, ..Self::default() }
    }

    /// Adds a round that `names` describe. Returns its text.
    pub(crate) fn add(&mut self, names: Facts, outcome: &Result<Report, Failure>) -> String {
        let (mut json, text) = match outcome {
            Ok(report) => (report.json(), report.text_of_round(self.is_verbose)),
            Err(why) => {
                let facts = facts! { passed: false, error: why.to_string() };
                (named(facts).collect(), format!("FAILED: {why}"))
            }
        };
        for (name, count) in outcome.iter().flat_map(Report::counts) {
            match self.sums.iter_mut().find(|(known, _)| *known == name) {
                Some((_, sum)) => *sum += count,
                None => self.sums.push((name, count)),
            }
        }
        json.extend(named(names));
        self.each.push(Value::Object(json));
        text
    }

    /// The facts of each round so far.
    pub(crate) fn each(&self) -> &[Value] {
        &self.each
    }

    /// The report of all rounds.
    pub(crate) fn end(self, drill: &'static str) -> Report {
        let rounds = self.each.len();
        let passed = self.each.iter().filter(|round| round["passed"] == true).count();
        let sums = self.sums.into_iter();
        let mut report = Report::new(drill);
        report.add(facts! { rounds: rounds, rounds_passed: passed, each: self.each });
        report.check(facts! { rounds_failed: rounds - passed });
        report.check(sums.map(|(name, sum)| (name, sum.into())).collect());
        report
    }
}

/// Facts as the fields of a JSON object.
pub(crate) fn named(facts: Facts) -> impl Iterator<Item = (String, Value)> {
    let facts = facts.into_iter();
    facts.map(|(name, value)| (name.to_owned(), value))
}

/// Facts on one line, for people.
pub(crate) fn line(facts: &Facts) -> String {
    let phrase = facts.iter().filter_map(|(name, value)| phrase(name, value));
    phrase.collect::<Vec<_>>().join(", ")
}

/// Formats a fact: `first_read_ms` with 809.0 is "first read 809 ms". Skips lists of objects.
fn phrase(name: &str, value: &Value) -> Option<String> {
    let (name, unit) = match name.strip_suffix("_ms") {
        Some(name) => (name, " ms"),
        None => (name, ""),
    };
    let value = match value {
        Value::Null => return None,
        Value::Array(all) if all.iter().any(Value::is_object) => return None,
        Value::Object(inner) => {
            let inner = inner.iter().filter_map(|(name, value)| phrase(name, value));
            format!("({})", inner.collect::<Vec<_>>().join(", "))
        }
        value => shown(name, value),
    };
    Some(format!("{} {value}{unit}", name.replace('_', " ")))
}

fn shown(name: &str, value: &Value) -> String {
    match (value.as_u64(), value) {
        (Some(bytes), _) if BYTES.iter().any(|word| name.contains(word)) => Size(bytes).to_string(),
        (None, Value::Number(number)) => number.as_f64().unwrap_or_default().to_string(),
        (_, Value::String(text)) => text.clone(),
        _ => value.to_string(),
    }
}

/// These facts of several reports, a line each.
pub(crate) fn table<const N: usize>(reports: &[impl Borrow<Value>], names: [&str; N]) -> String {
    let headings = names.map(|name| format!(">{}", name.replace('_', " ")));
    let mut columns = Columns::new(headings.each_ref().map(String::as_str));
    for report in reports {
        let report = report.borrow();
        columns.row(names.map(|name| shown(name, &report[name])));
    }
    columns.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round(unavailable_ms: f64, lost_writes: u64) -> Report {
        let mut report = Report::new("crash");
        report.add(facts! { victims: [7], unavailable_ms: unavailable_ms, bytes: 1 << 20 });
        report.check(facts! { lost_writes: lost_writes, stale_reads: 0 });
        report
    }

    #[test]
    fn one_finding_fails_a_drill() {
        assert!(round(1.0, 0).failed_checks().is_empty());
        assert_eq!(round(1.0, 0).json()["passed"], true);
        assert_eq!(round(1.0, 2).failed_checks(), ["lost_writes 2"]);
        assert_eq!(round(1.0, 2).json()["passed"], false);
    }

    #[test]
    fn rounds_are_sums_of_counts_and_the_longest_of_times() {
        let rounds = [round(100.0, 0), round(300.0, 1), round(200.0, 0)];
        let (all, table) = Report::of_rounds(5, &rounds);
        let json = all.json();
        assert_eq!((&json["lost_writes"], &json["seed"]), (&1.into(), &5.into()));
        assert_eq!(json["unavailable_ms"], 300.0);
        assert_eq!(json["median_ms"]["unavailable"], 200.0);
        assert_eq!((&json["rounds"], &json["rounds_passed"]), (&3.into(), &2.into()));
        assert_eq!(json["each"][1]["passed"], false);
        assert_eq!(json["each"][2]["seed"], 7);
        assert_eq!(table.lines().count(), 4);
    }

    #[test]
    fn a_round_that_ends_early_fails_its_series() {
        let mut series = Series::default();
        series.add(facts! { seed: 1 }, &Ok(round(1.0, 0)));
        series.add(facts! { seed: 2 }, &Err(Failure::new("no leader")));
        series.add(facts! { seed: 3 }, &Ok(round(1.0, 4)));
        let report = series.end("power");
        assert_eq!(report.failed_checks(), ["rounds_failed 2", "lost_writes 4"]);
        assert_eq!(report.json()["each"][1]["error"], "no leader");
    }

    #[test]
    fn the_text_is_a_short_table_unless_it_is_verbose() {
        let mut report = round(809.0, 0);
        report.add(facts! { whole_ms: 2_500.0 });
        let table = "\n  lost writes        0\n  wrong answers      0\n  longest outage     809 ms\n  whole again after  2.5 s\ncrash: passed";
        assert_eq!(report.text(false), table);
        let facts = "victims [7], unavailable 809 ms, bytes 1MiB\nlost writes 0, stale reads 0\nwhole 2500 ms\n";
        assert_eq!(report.text(true), facts.to_owned() + table);
        assert!(round(1.0, 2).text(false).ends_with("lost_writes 2\ncrash: FAILED"));
    }
}
