//! Sums the rounds up in the tables of `docs/performance.md`.

use std::fs;
use std::path::Path;

use ramkeep_benches::cluster::run_with;
use ramkeep_benches::{BenchResult, cell, figure, median, median_run, print_table, range, short};
use serde_json::Value;

use super::loads::WRITE_COST;
use super::stores::Contender::{self, *};

const THROUGHPUT: &str = "/throughput_per_s";
const SERVERS_CPU: &str = "/cpu/servers/us_per_operation";
const P99: [&str; 2] = ["/latency_us/read/p99", "/latency_us/write/p99"];

/// The runs of one load, of all stores and rounds.
pub(crate) struct RowRuns {
    pub(crate) name: String,
    pub(crate) runs: Vec<Value>,
}

impl RowRuns {
    pub(crate) fn save(&self, folder: &Path) -> BenchResult<()> {
        let lines = String::from_iter(self.runs.iter().map(|run| format!("{run}\n")));
        Ok(fs::write(folder.join(format!("{}.json", self.name)), lines)?)
    }

    fn read(folder: &Path, name: &str) -> BenchResult<Self> {
        let text = fs::read_to_string(folder.join(format!("{name}.json")));
        let text = text.map_err(|error| format!("{name}.json: {error}; run its part first"))?;
        let runs = text.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
        Ok(Self { name: name.to_owned(), runs })
    }

    pub(super) fn of(&self, store: Contender) -> impl Iterator<Item = &Value> {
        self.runs.iter().filter(move |run| run["name"] == store.name())
    }

    fn median(&self, store: Contender, path: &str) -> f64 {
        median(self.of(store).map(|run| figure(run, path)))
    }

    /// The median and the range of the rounds' ratios to the rival with the best median.
    fn ratio(&self, store: Contender, rivals: &[Contender], path: &str) -> String {
        let sign = if path == THROUGHPUT { 1.0 } else { -1.0 };
        let scores = rivals.iter().map(|rival| (sign * self.median(*rival, path), *rival));
        let best = scores.filter(|(score, _)| !score.is_nan()).max_by(|a, b| a.0.total_cmp(&b.0));
        let rounds = self.of(store).zip(best.iter().flat_map(|(_, rival)| self.of(*rival)));
        let ratios = Vec::from_iter(rounds.map(|(a, b)| figure(a, path) / figure(b, path)));
        format!("{} | {}", cell(median(ratios.clone()), 2), range(&ratios, 2))
    }

    /// These quantiles of reads, and then of writes.
    fn latencies(&self, store: Contender, quantiles: &[&str]) -> String {
        let at = |kind, quantile| self.median(store, &format!("/latency_us/{kind}/{quantile}"));
        each(&["read", "write"], |kind| each(quantiles, |quantile| cell(at(kind, quantile), 0)))
    }
}

/// Joins a cell for each item.
fn each<T: Copy>(items: &[T], cell: impl Fn(T) -> String) -> String {
    Vec::from_iter(items.iter().copied().map(cell)).join(" | ")
}

fn by_row(head: &str, rows: &[RowRuns], cells: impl Fn(&RowRuns) -> String) {
    print_table(head, rows.iter().map(|row| (row.name.clone(), cells(row))));
}

/// Prints a line for each row and store.
fn by_store<'a>(
    head: &str,
    rows: impl Iterator<Item = &'a RowRuns>,
    stores: &[Contender],
    cells: impl Fn(&RowRuns, Contender) -> String,
) {
    let pairs = rows.flat_map(|row| stores.iter().map(move |store| (row, *store)));
    let label = |row: &RowRuns, store: Contender| format!("{} | {}", row.name, store.name());
    print_table(head, pairs.map(|(row, store)| (label(row, store), cells(row, store))));
}

pub(super) fn closed_loops(rows: &[RowRuns], ours: &[Contender]) {
    let stores = [ours, &[Redis, Valkey, Echo]].concat();
    let rates = each(&stores, |store| format!("{}, op/s", store.name()));
    let ratios = each(ours, |store| format!("{}, ratio | range", store.name()));
    by_row(&format!("load | {rates} | {ratios}"), rows, |row| {
        let rates = each(&stores, |store| short(row.median(store, THROUGHPUT)));
        format!("{rates} | {}", each(ours, |store| row.ratio(store, &[Redis, Valkey], THROUGHPUT)))
    });
}

pub(super) fn side_by_side(rows: &[RowRuns], stores: &[Contender]) {
    let head = each(stores, |store| format!("{}, op/s", store.name()));
    by_row(&format!("load | {head}"), rows, |row| {
        each(stores, |it| short(row.median(it, THROUGHPUT)))
    });
}

pub(super) fn throughput(rows: &[RowRuns]) {
    closed_loops(rows, &[Ramkeep, Spread]);
    by_row("load | redis-cluster, op/s | spread, ratio | range", rows, |row| {
        let rate = short(row.median(RedisCluster, THROUGHPUT));
        format!("{rate} | {}", row.ratio(Spread, &[RedisCluster], THROUGHPUT))
    });
    let head = "load | store | CPU, us/op | TCP segments/op | read p99, us | write p99, us";
    let mixed = rows.iter().filter(|row| ["A, 1 x 16", "A, 50 x 16"].contains(&&*row.name));
    by_store(head, mixed, &[Ramkeep, Spread, Redis, Valkey], |row, store| {
        let cpu = cell(row.median(store, "/cpu/busiest_server/us_per_operation"), 1);
        let per_operation = |run| figure(run, "/tcp_segments") / figure(run, "/operations");
        let segments = cell(median(row.of(store).map(per_operation)), 2);
        format!("{cpu} | {segments} | {}", row.latencies(store, &["p99"]))
    });
    by_row("load | ramkeep, bytes | redis, bytes", rows, |row| {
        each(&[Ramkeep, Redis], |store| cell(row.median(store, "/disk_bytes_per_byte"), 1))
    });
    with_tls(rows);
    write_cost(rows);
    for row in rows {
        if row.of(Ramkeep).chain(row.of(RamkeepTls)).any(|run| run["store"]["masters"] != 1) {
            eprintln!("note: the default table had spread before a run of {}", row.name);
        }
    }
}

/// Each ratio is to the same store without TLS.
fn with_tls(rows: &[RowRuns]) {
    let pairs = [[RamkeepTls, Ramkeep], [RedisTls, Redis]];
    let head = each(&pairs, |[tls, _]| format!("{}, op/s | ratio | range", tls.name()));
    by_row(&format!("load | {head}"), rows, |row| {
        each(&pairs, |[tls, plain]| {
            let ratio = row.ratio(tls, &[plain], THROUGHPUT);
            format!("{} | {ratio}", short(row.median(tls, THROUGHPUT)))
        })
    });
}

pub(super) fn write_cost(rows: &[RowRuns]) {
    let head = "load | store | op/s | CPU of all servers, us/op | ratio to baseline | range";
    let writes = rows.iter().filter(|row| row.name == WRITE_COST);
    by_store(head, writes, &[Spread, Baseline, Redis], |row, store| {
        let rate = short(row.median(store, THROUGHPUT));
        let cpu = cell(row.median(store, SERVERS_CPU), 2);
        format!("{rate} | {cpu} | {}", row.ratio(store, &[Baseline], SERVERS_CPU))
    });
}

/// The ratio is to the first row with values of the same size.
pub(super) fn utilization(rows: &[RowRuns], stores: &[Contender]) {
    let rate = |row: &RowRuns, store| row.median(store, "/fastest/throughput_per_s");
    let size = |row: &RowRuns| figure(&row.runs[0], "/fastest/settings/value_size/max");
    let paces = ["lower", "higher"];
    let tails = each(&paces, |pace| format!("{pace} rate, op/s | its p99, ms | its p99.9, ms"));
    let head = format!("data | store | keys | full rate, op/s | ratio | {tails}");
    by_store(&head, rows.iter(), stores, |row, store| {
        let first = rows.iter().find(|other| size(other) == size(row)).unwrap_or(row);
        let tails = each(&paces, |pace| {
            let at = |path: &str| row.median(store, &format!("/{pace}/{path}"));
            let millis = |quantile| cell(at(&format!("latency_us/write/{quantile}")) / 1e3, 1);
            format!("{} | {}", short(at("open_loop/rate")), each(&["p99", "p999"], millis))
        });
        let keys = short(row.median(store, "/keys"));
        let ratio = cell(rate(row, store) / rate(first, store), 2);
        format!("{keys} | {} | {ratio} | {tails}", short(rate(row, store)))
    });
    let cleaning = |pace| format!("{pace}: bytes copied per byte | waited, ms | waits");
    let head =
        format!("data | store | full, % | {}", each(&["full rate", "fixed rates"], cleaning));
    by_store(&head, rows.iter(), stores, |row, store| {
        let cleaning = each(&["at_full_rate", "at_fixed_rates"], |pace| {
            let at = |name| row.median(store, &format!("/{pace}/{name}"));
            let copied = cell(at("relocated") / at("written"), 2);
            format!("{copied} | {}", each(&["waited_ms", "waits"], |name| cell(at(name), 0)))
        });
        format!("{} | {cleaning}", cell(100.0 * row.median(store, "/full"), 0))
    });
}

pub(super) fn latencies(label: &str, rows: &[RowRuns], stores: &[Contender]) {
    let columns = |kind| format!("{kind} p50, us | {kind} p99, us | {kind} p99.9, us");
    let head = format!("{label} | store | {}", each(&["read", "write"], columns));
    let cells = |row: &RowRuns, store| row.latencies(store, &["p50", "p99", "p999"]);
    by_store(&head, rows.iter(), stores, cells);
}

pub(super) fn rates(rows: &[RowRuns]) {
    latencies("op/s", rows, &[Ramkeep, Redis, Valkey, Echo]);
    by_row("op/s | read p99, ratio | range | write p99, ratio | range", rows, |row| {
        each(&P99, |path| row.ratio(Ramkeep, &[Redis, Valkey], path))
    });
}

pub(super) fn curve(sweeps: &RowRuns, stores: &[Contender], folder: &Path) -> BenchResult<()> {
    let mut files = vec![folder.join("curve.svg")];
    for &store in stores {
        let file = files.push_mut(folder.join(store.name() + ".json"));
        fs::write(file, median_sweep(&Vec::from_iter(sweeps.of(store))).to_string())?;
    }
    // The order of the files decides the colours.
    files[1..].sort();
    let report = run_with("bench report --svg", &files)?;
    let lines = report["runs"].as_array().into_iter().flatten().map(|run| {
        let rate = |field: &str| run[field].as_f64().map_or("none".to_owned(), short);
        let name = run["name"].as_str().unwrap_or_default();
        (name, each(&["highest_rate", "highest_rate_p99_under_1ms"], rate))
    });
    print_table("store | highest rate kept, op/s | with a p99 under 1 ms, op/s", lines);
    Ok(())
}

/// One sweep from the rounds of a store, as long as the median one. At each rate, reads and writes
/// each come from the round with their median p99. So a disturbance of one round is in no point.
fn median_sweep(rounds: &[&Value]) -> Value {
    let mut rounds = rounds.to_vec();
    rounds.sort_by_key(|round| round["sweep"].as_array().map(Vec::len));
    let mut sweep = rounds[rounds.len() / 2].clone();
    for (at, point) in sweep["sweep"].as_array_mut().into_iter().flatten().enumerate() {
        let steps = || rounds.iter().filter_map(|round| round["sweep"].get(at));
        for (kind, p99) in P99.into_iter().enumerate() {
            let histograms = &median_run(steps(), p99)["raw"]["measured"]["latencies"];
            point["raw"]["measured"]["latencies"][kind] = histograms[kind].clone();
        }
    }
    sweep
}

/// Prints the opening table from the runs that `benches/figures` has saved in this folder.
pub(crate) fn summary(folder: &Path) -> BenchResult<()> {
    let rows = [
        ("300,000 keys, on one master", "throughput/A, 50 x 16", Ramkeep),
        ("4 million keys, spread over three", "throughput/A, 50 x 16, 4 million keys", Ramkeep),
        ("300,000 keys, spread over three emulated slow machines", "scaling/A, 100 x 32", Spread),
    ];
    let mut lines = Vec::new();
    for (label, saved, ours) in rows {
        let row = RowRuns::read(folder, saved)?;
        let rates = each(&[ours, Redis], |store| short(row.median(store, THROUGHPUT)));
        let tails = each(&[ours, Redis], |store| {
            P99.map(|path| cell(row.median(store, path) / 1e3, 1)).join(" / ")
        });
        lines.push((label, format!("{rates} | {tails}")));
    }
    let head = "Ramkeep, op/s | Redis, op/s | Ramkeep's p99, read / write, ms | Redis's";
    print_table(&format!("table | {head}"), lines);
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A sweep ends with its first overloaded step.
    fn sweep(steps: usize) -> Value {
        let raw = json!({ "measured": { "latencies": [0, 0] } });
        let step = |at| json!({ "overloaded": at == steps, "raw": raw });
        json!({ "sweep": Vec::from_iter((1..=steps).map(step)) })
    }

    #[test]
    fn a_rate_that_only_one_round_has_kept_does_not_count() {
        assert_eq!(median_sweep(&[&sweep(10), &sweep(8), &sweep(9)]), sweep(9));
    }
}
