//! `ramkeep`: the command line. One binary is every process of a cluster and every tool around it.
//!
//! # Invariants
//! 1. Standard output carries results only; with `--json` it carries JSON only. Traces and failures
//!    go to standard error, a failure in one line, which with `--json` is a JSON object.
//! 2. The exit code says what kind of failure it is, as `docs/errors.md` lists them.
#![forbid(unsafe_code)]
// These macros panic when their output fails. See `output` and `spool` in `ramkeep-command-runtime`.
#![deny(clippy::print_stderr, clippy::print_stdout)]

mod commands;
mod http;
mod instances;
mod process;
mod settings;
mod terminal;

use std::process::ExitCode;

use clap::CommandFactory;
use ramkeep_command_runtime::{Failure, Printer, exits, panics, spool};

use crate::commands::{Cli, CliCommand, Reaper};
use crate::process::trace;
use crate::settings::Layers;

fn main() -> ExitCode {
    panics::abort_on_panic();
    ramkeep_memory::reset_child_signal();
    if Reaper::is_this_process() {
        return Reaper::serve();
    }
    process::set_name();
    let layers = Layers::read(Cli::command(), std::env::args_os().collect());
    let (cli, layers) = match layers.and_then(|layers| Ok((layers.parse::<Cli>()?, layers))) {
        Ok(parsed) => parsed,
        Err(failure) => {
            let json = std::env::args_os().any(|flag| flag == "--json")
                || std::env::var_os("RAMKEEP_JSON").is_some_and(|on| on == "true" || on == "1");
            return failure.report(Printer::new(json));
        }
    };
    let output = Printer::new(cli.global.json && !cli.global.text_errors);
    if cli.command.serves()
        && let Err(error) = spool::start()
    {
        return Failure::new(format_args!("cannot start a thread: {error}")).report(output);
    }
    trace::start(&cli.global);
    layers.warn_of_unknown_variables(output);
    if !cli.global.core_dumps {
        process::disable_core_dumps();
        // The programs that a drill runs open its network namespaces through /proc.
        if !matches!(cli.command, CliCommand::Drill(_)) {
            process::forbid_dumps();
        }
    }
    let ended = cli.command.run(&cli.global, &layers).map_err(|failure| layers.explain(failure));
    let flags = || layers.own().into_iter().map(|setting| setting.name).collect();
    let code = match exits::explain(ended, flags, output) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(output),
    };
    spool::flush();
    code
}
