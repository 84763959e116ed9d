//! Traces on standard error, quiet unless asked for.

use std::io::{self, IsTerminal, Write};

use ramkeep_cli_support::failure::one_line;
use ramkeep_cli_support::spool;
use tracing::Metadata;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::Directive;
use tracing_subscriber::fmt::MakeWriter;

/// Starts tracing with `filter` (as in `info,ramkeep_master=debug`). The default is `debug` when
/// `verbose`, else warnings and audit events.
pub(crate) fn start(filter: Option<&str>, verbose: bool) {
    let fallback = if verbose { "debug" } else { "warn,audit=info" };
    let parts = filter.unwrap_or(fallback).split(',');
    let valid: Vec<_> = parts.filter(|part| is_directive(part)).collect();
    tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::new(valid.join(",")))
        .with_writer(TraceWriter { is_audit: false })
        .with_ansi(io::stderr().is_terminal())
        .init();
}

/// Reports a malformed part of a filter. The library would panic if it could not print that.
fn is_directive(part: &str) -> bool {
    let tell = |error: &_| spool::say(one_line(&format!("ignoring `{part}`: {error}")));
    !part.is_empty() && part.parse::<Directive>().inspect_err(tell).is_ok()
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
