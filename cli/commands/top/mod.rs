//! `ramkeep top`: each server's memory, load and latency.

mod load;
mod screen;

use std::io::{self, IsTerminal};
use std::time::Duration;

use clap::Args;
use ramkeep_command_runtime::{ConnectArgs, Failure, Printer, units};

use self::load::Sampler;

#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    /// Print one interval and end, as with --json or without a terminal
    #[arg(long)]
    once: bool,
    /// The time over which rates are measured
    #[arg(long, default_value = "1s", value_parser = units::interval)]
    interval: Duration,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl TopArgs {
    pub(crate) async fn run(&self, output: Printer) -> Result<(), Failure> {
        let mut sampler = Sampler::new(&self.connect)?;
        // Servers report running totals, so a rate needs two samples.
        let first = sampler.next().await?;
        if !self.once && !output.is_json() && io::stdout().is_terminal() {
            return screen::watch(sampler, first, self.interval).await;
        }
        tokio::time::sleep(self.interval).await;
        let load = sampler.next().await?;
        Ok(output.line(load.text(), &load.json())?)
    }
}
