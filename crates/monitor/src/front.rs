//! What a front for Redis clients has served since it started.

use std::collections::BTreeMap;
use std::time::Duration;

use foldhash::HashMap;
use ramkeep_wire::report::LATENCY_BOUNDS_US;

/// The words with which errors begin. Scripts can make up others, which count as the first.
const ERROR_CODES: [&str; 10] = [
    "ERR",
    "EXECABORT",
    "NOAUTH",
    "NOPERM",
    "NOREPLICAS",
    "NOSCRIPT",
    "OOM",
    "TRYAGAIN",
    "WRONGPASS",
    "WRONGTYPE",
];

/// The counters of a front for Redis clients.
#[derive(Clone, Debug, Default)]
pub struct FrontReport {
    /// Commands by their names.
    pub commands: HashMap<&'static str, u64>,
    /// Errors by their first words.
    pub errors: BTreeMap<&'static str, u64>,
    /// The commands in each bucket of [`LATENCY_BOUNDS_US`], and beyond.
    pub durations: [u64; LATENCY_BOUNDS_US.len() + 1],
    /// The sum of their times.
    pub duration_us: u64,
    /// Connections that are open.
    pub connections: u64,
    /// Those that were opened.
    pub connections_opened: u64,
    /// Connections and logins that were refused.
    pub refused: u64,
    /// Large collections whose parts this front has removed.
    pub collected: u64,
}

impl FrontReport {
    /// Counts a command, with the text of its error.
    #[inline]
    pub fn count(&mut self, name: &'static str, error: Option<&str>, took: Duration) {
        *self.commands.entry(name).or_default() += 1;
        if let Some(text) = error {
            let code = ERROR_CODES.iter().find(|code| text.starts_with(**code));
            *self.errors.entry(code.unwrap_or(&ERROR_CODES[0])).or_default() += 1;
        }
        let micros = took.as_micros() as u64;
        self.durations[LATENCY_BOUNDS_US.partition_point(|bound| *bound < micros)] += 1;
        self.duration_us += micros;
    }
}
