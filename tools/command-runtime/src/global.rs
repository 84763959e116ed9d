//! The flags that every command has.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

/// Flags of every command.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Common options")]
pub struct Global {
    /// JSON on standard output, one object a line, and nothing else there
    #[arg(long, global = true)]
    pub json: bool,
    /// TOML file with flags under their own names
    #[arg(long, global = true, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Log more on standard error
    #[arg(long, short, global = true)]
    pub verbose: bool,
    /// What to log on standard error, as in info,ramkeep_master=debug
    #[arg(long, global = true, value_name = "FILTER")]
    pub trace: Option<String>,
    /// The form of the lines on standard error
    #[arg(long, global = true, value_name = "FORMAT", default_value = "text")]
    pub log_format: LogFormat,
    /// Let the system dump the memory of processes that fail, with data and keys in it
    #[arg(long, global = true)]
    pub core_dumps: bool,
    /// Print errors as text despite --json, which only the parent process reads
    #[arg(long, global = true, hide = true)]
    pub text_errors: bool,
}

/// The form of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// For people
    #[default]
    Text,
    /// One object a line
    Json,
}

impl Global {
    /// The flags for a drill's processes. They log only warnings, since the drill reports its
    /// faults.
    pub fn for_drill(&self) -> Self {
        let mut global = self.clone();
        if !global.verbose {
            global.trace.get_or_insert_with(|| "warn".to_owned());
        }
        global
    }
}
