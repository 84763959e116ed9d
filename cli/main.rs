//! `ramkeep`: the command line. One binary is every process of a cluster and every tool around it.
//!
//! # Invariants
//! 1. Standard output carries results only; with `--json` it carries JSON only. Traces and failures
//!    go to standard error, a failure in one line, which with `--json` is a JSON object.
//! 2. The exit code says what kind of failure it is, as `docs/errors.md` lists them.
#![forbid(unsafe_code)]
// These macros panic when their output fails. See `output` and `spool`.
#![deny(clippy::print_stderr, clippy::print_stdout)]

mod access;
mod addresses;
mod args;
mod bench;
mod cert;
mod cluster;
mod columns;
mod config;
mod connect;
mod constants;
mod coordinator;
mod coordinators;
mod credentials;
mod data;
mod data_watch;
mod diagnosis;
mod drill;
mod failure;
mod global;
mod growth;
mod load;
mod machine;
mod output;
mod process;
mod processes;
mod quota;
mod recovery;
mod rescue;
mod runtime;
mod save;
mod scan;
mod server;
mod servers;
mod settings;
mod spool;
mod status;
mod table;
mod trace;
mod units;
mod up;
mod upgrade;

use std::process::ExitCode;

use clap::CommandFactory;

use crate::args::{Cli, CliCommand};
use crate::config::ConfigArgs;
use crate::failure::Failure;
use crate::output::Printer;
use crate::runtime::block_on;
use crate::settings::Layers;

fn main() -> ExitCode {
    process::take_name();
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
    if serves(&cli.command)
        && let Err(error) = spool::start()
    {
        return Failure::new(format_args!("cannot start a thread: {error}")).report(output);
    }
    trace::start(cli.global.trace.as_deref(), cli.global.verbose);
    layers.warn_of_unknown_variables(output);
    if !cli.global.core_dumps {
        process::leave_no_core();
        // The programs that a drill runs open its network namespaces through /proc.
        if !matches!(cli.command, CliCommand::Drill(_)) {
            process::forbid_dumps();
        }
    }
    let code = match run(cli, &layers) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => layers.explain(failure).report(output),
    };
    spool::flush();
    code
}

/// Whether the command runs until it is stopped, and others depend on it.
fn serves(command: &CliCommand) -> bool {
    match command {
        CliCommand::Coordinator(args) => args.serves(),
        other => matches!(other, CliCommand::Up(_) | CliCommand::Server(_)),
    }
}

fn run(cli: Cli, layers: &Layers) -> Result<(), Failure> {
    let output = Printer::new(cli.global.json);
    match cli.command {
        CliCommand::Up(args) => up::run(&args, &cli.global),
        CliCommand::Coordinator(args) => coordinator::run(&args, output),
        CliCommand::Server(args) => server::run(&args, output),
        CliCommand::Cert(args) => cert::run(&args, output),
        CliCommand::Status(args) => block_on(status::run(&args, output)),
        CliCommand::Recovery(args) => block_on(recovery::run(&args, output)),
        CliCommand::Upgrade(args) => block_on(upgrade::run(&args, output)),
        CliCommand::Table(args) => block_on(table::run(&args, output)),
        CliCommand::Grant(args) => block_on(args.run(true, output)),
        CliCommand::Revoke(args) => block_on(args.run(false, output)),
        CliCommand::User(args) => block_on(args.run(output)),
        CliCommand::Put(args) => block_on(data::put(&args, output)),
        CliCommand::Get(args) => block_on(data::get(&args, output)),
        CliCommand::Rm(args) => block_on(data::rm(&args, output)),
        CliCommand::Incr(args) => block_on(data::incr(&args, output)),
        CliCommand::Expire(args) => block_on(data::expire(&args, output)),
        CliCommand::Persist(args) => block_on(data::persist(&args, output)),
        CliCommand::Ttl(args) => block_on(data::ttl(&args, output)),
        CliCommand::Scan(args) => block_on(scan::scan(&args, output)),
        CliCommand::Load(args) => block_on(args.run(output)),
        CliCommand::Export(args) => block_on(scan::export(&args, output)),
        CliCommand::Bench(args) => args.run(&cli.global),
        CliCommand::Drill(args) => drill::run(&args, &cli.global.of_drill()),
        CliCommand::Config(ConfigArgs::Show(args)) => block_on(args.run(layers, output)),
    }
}
