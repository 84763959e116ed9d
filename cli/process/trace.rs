//! Traces on standard error, quiet unless asked for.

use std::io::{self, IsTerminal, Write};

use ramkeep_command_runtime::{Global, LogFormat, one_line, spool};
use tracing::{Level, Metadata};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

/// The filter without `--trace` and `--verbose`.
const QUIET: &str = "warn,audit=info,ramkeep::size=info";
/// How the targets of this program begin.
const OWN_TARGETS: [&str; 3] = ["ramkeep", "paxos", "audit"];

/// Starts tracing with `--trace` (as in `info,ramkeep_master=debug`). The default is `debug` with
/// `--verbose`, else warnings, audit events and the size that a server chooses.
pub(crate) fn start(global: &Global) {
    let fallback = if global.verbose { "debug" } else { QUIET };
    let lines = tracing_subscriber::fmt::layer().with_writer(TraceWriter { is_audit: false });
    let lines = match global.log_format {
        LogFormat::Text => lines.with_ansi(io::stderr().is_terminal()).boxed(),
        LogFormat::Json => {
            spool::use_json_format();
            lines.json().with_span_list(false).boxed()
        }
    };
    let filter = targets(global.trace.as_deref().unwrap_or(fallback), spool::log_line);
    tracing_subscriber::registry().with(lines).with(filter).init();
}

/// The valid parts of a filter. Without any, errors pass. A filter knows only targets and levels, so
/// it needs no regular expressions, which take long to build. `warn` gets a line for each
/// malformed part.
fn targets(filter: &str, mut warn: impl FnMut(String)) -> Targets {
    let parts = filter.split(',').filter(|part| is_directive(part, &mut warn));
    // A target without a level passes everything, also with a `=` after it.
    let valid: Vec<_> = parts.map(|part| part.trim_end_matches('=')).collect();
    let parsed = valid.join(",").parse().ok().filter(|_| !valid.is_empty());
    parsed.unwrap_or_else(|| Targets::new().with_default(Level::ERROR))
}

/// Whether `part` is a valid directive of a filter. Warns if it is malformed, or looks misspelt.
fn is_directive(part: &str, warn: &mut impl FnMut(String)) -> bool {
    let error = match part.parse::<Targets>() {
        Err(error) => error.to_string(),
        Ok(_) if part.starts_with('=') => "a target must stand before `=`".to_owned(),
        Ok(_) if part.is_empty() => return false,
        Ok(_) => {
            if may_be_misspelt_level(part) {
                warn(one_line(&format!(
                    "`{part}` of --trace is taken as a module; the levels are error, warn, info, \
                     debug and trace"
                )));
            }
            return true;
        }
    };
    warn(one_line(&format!("ignoring `{part}` of --trace: {error}")));
    false
}

/// A word such as `warning` selects a module that does not exist, and so hides every line.
fn may_be_misspelt_level(part: &str) -> bool {
    let is_own_target = OWN_TARGETS.iter().any(|target| part.starts_with(target));
    !part.contains('=') && !is_own_target && part.parse::<LevelFilter>().is_err()
}

/// Takes each event as one line, and never fails.
#[derive(Clone, Copy)]
struct TraceWriter {
    is_audit: bool,
}

impl MakeWriter<'_> for TraceWriter {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        *self
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Self {
        let is_audit = event.target() == "audit";
        Self { is_audit }
    }
}

impl Write for TraceWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        spool::log(line.to_vec(), self.is_audit);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_sets_the_level_of_each_target_by_its_longest_prefix() {
        const MASTER: &str = "ramkeep_master::store";
        for (filter, target, last) in [
            (QUIET, "ramkeep_command_runtime::machine", Level::WARN),
            (QUIET, "audit", Level::INFO),
            ("info,ramkeep_master=debug", MASTER, Level::DEBUG),
            ("info,ramkeep_master=debug", "ramkeep_drills", Level::INFO),
            ("ramkeep=info", "ramkeep_loadgen::run", Level::INFO),
            ("ramkeep_master", MASTER, Level::TRACE),
            ("warn,ramkeep_master=", MASTER, Level::TRACE),
            ("WARN,,ramkeep_master=loud", MASTER, Level::WARN),
            ("=debug", MASTER, Level::ERROR),
            ("", MASTER, Level::ERROR),
        ] {
            let targets = targets(filter, drop);
            let levels = [Level::TRACE, Level::DEBUG, Level::INFO, Level::WARN, Level::ERROR];
            let found = levels.iter().find(|level| targets.would_enable(target, level));
            assert_eq!(found, Some(&last), "{filter}");
        }
    }

    #[test]
    fn a_misspelt_level_gets_a_warning() {
        let mut warnings = Vec::new();
        targets("warning,INFO,audit,ramkeep_master,hyper=debug", |line| warnings.push(line));
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert!(warnings[0].starts_with("`warning` of --trace is taken as a module"));
    }

    #[test]
    fn only_the_malformed_part_of_a_filter_gets_a_warning() {
        let mut warnings = Vec::new();
        targets("warn,,ramkeep_master=loud", |line| warnings.push(line));
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert!(warnings[0].starts_with("ignoring `ramkeep_master=loud` of --trace: "));
    }
}
