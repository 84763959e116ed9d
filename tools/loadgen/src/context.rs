//! What a saved result says about how it was taken.

use std::time::{Duration, SystemTime};

use ramkeep_command_runtime::machine;
use serde_json::{Map, Value, json};

use crate::mix::BenchOp;
use crate::plan::BenchPlan;

/// Describes the settings, the store, this build and this machine.
pub(crate) fn describe(plan: &BenchPlan, warm_up: Duration, store: Value) -> Map<String, Value> {
    let parts = [
        ("settings", settings(plan, warm_up)),
        ("store", store),
        ("build", build()),
        ("machine", machine()),
    ];
    parts.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

fn settings(plan: &BenchPlan, warm_up: Duration) -> Value {
    let workload = &plan.workload;
    let has_transactions = workload.mix.write == BenchOp::Transaction;
    let millis = |time: Duration| time.as_secs_f64() * 1e3;
    json!({
        "workload": workload.mix.name,
        "keys": workload.keys,
        "value_size": { "min": workload.sizes.start(), "max": workload.sizes.end() },
        "write_share": workload.mix.write_share,
        "ttl_ms": workload.ttl.map(millis),
        "transaction_keys": has_transactions.then_some(workload.transaction_keys),
        "clients": plan.clients,
        "threads": plan.threads,
        "depth": plan.depth,
        "seed": plan.seed,
        "warm_up_ms": millis(warm_up),
        "started_at": timestamp(SystemTime::now()),
    })
}

fn build() -> Value {
    let modified = std::fs::metadata("/proc/self/exe").and_then(|binary| binary.modified());
    json!({
        "version": env!("CARGO_PKG_VERSION"),
        "optimised": ramkeep_command_runtime::IS_OPTIMISED,
        "modified_at": modified.ok().map(timestamp),
    })
}

fn machine() -> Value {
    let cpus = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpus.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let system = rustix::system::uname();
    json!({
        "host": system.nodename().to_string_lossy(),
        "kernel": system.release().to_string_lossy(),
        "cpu": model.map_or(std::env::consts::ARCH, |(_, name)| name),
        "cores": std::thread::available_parallelism().ok(),
        "memory": machine::installed().map(|size| size.0),
    })
}

fn timestamp(time: SystemTime) -> String {
    ramkeep_time_text::format_rfc3339_seconds(time)
}
