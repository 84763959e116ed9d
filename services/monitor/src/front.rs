//! The counters of a front for Redis clients, since its start.

use std::collections::BTreeMap;
use std::time::Duration;

use foldhash::HashMap;
use ramkeep_wire::report::LATENCY_BOUNDS_US;

/// The known error prefixes. Any other prefix from a script counts as `ERR`.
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

#[derive(Clone, Copy, Debug, Default)]
pub struct CommandStats {
    pub calls: u64,
    /// Number of calls that returned an error.
    pub failed: u64,
    /// Total duration of the calls, in microseconds.
    pub micros: u64,
}

/// The counters of a front for Redis clients.
#[derive(Clone, Debug, Default)]
pub struct FrontReport {
    /// Commands by their names.
    pub commands: HashMap<&'static str, CommandStats>,
    /// Error counts by prefix.
    pub errors: BTreeMap<&'static str, u64>,
    /// The commands in each bucket of [`LATENCY_BOUNDS_US`], and beyond.
    pub durations: [u64; LATENCY_BOUNDS_US.len() + 1],
    /// Total duration of all commands.
    pub duration_us: u64,
    /// Connections that are open.
    pub connections: u64,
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
        let micros = took.as_micros() as u64;
        let command = self.commands.entry(name).or_default();
        command.calls += 1;
        command.micros += micros;
        if let Some(text) = error {
            command.failed += 1;
            let code = ERROR_CODES.iter().find(|code| text.starts_with(**code));
            *self.errors.entry(code.unwrap_or(&ERROR_CODES[0])).or_default() += 1;
        }
        self.durations[LATENCY_BOUNDS_US.partition_point(|bound| *bound < micros)] += 1;
        self.duration_us += micros;
    }

    /// The total number of calls of all commands.
    #[must_use]
    pub fn calls(&self) -> u64 {
        self.commands.values().map(|command| command.calls).sum()
    }

    /// Returns a copy without the commands, errors and connections that `earlier` had counted.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let mut later = self.clone();
        later.commands.retain(|name, command| {
            let known = earlier.commands.get(name).copied().unwrap_or_default();
            command.calls -= known.calls;
            command.failed -= known.failed;
            command.micros -= known.micros;
            command.calls > 0
        });
        later.errors.retain(|code, count| {
            *count -= earlier.errors.get(code).unwrap_or(&0);
            *count > 0
        });
        later.connections_opened -= earlier.connections_opened;
        later.refused -= earlier.refused;
        later
    }
}
