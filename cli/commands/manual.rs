//! `ramkeep completions` and `ramkeep man-pages`: the help in the forms that packages install.

use std::io::Write;
use std::path::PathBuf;

use clap::{Args, Command};
use clap_complete::Shell;
use ramkeep_command_runtime::output::StandardOutput;
use ramkeep_command_runtime::{Failure, Printer};
use serde_json::json;

#[derive(Debug, Args)]
pub(crate) struct CompletionsArgs {
    /// The shell that will read the script
    shell: Shell,
}

impl CompletionsArgs {
    pub(crate) fn run(&self, mut command: Command, output: Printer) -> Result<(), Failure> {
        // The generator panics if its output fails.
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut command, "ramkeep", &mut script);
        if output.is_json() {
            let script = String::from_utf8_lossy(&script);
            return Ok(output.line("", &json!({ "script": script }))?);
        }
        let mut out = StandardOutput::lock();
        Ok(out.write_all(&script).and_then(|()| out.flush())?)
    }
}

#[derive(Debug, Args)]
pub(crate) struct ManPagesArgs {
    /// Where the pages go; it is made if it is missing
    directory: PathBuf,
}

impl ManPagesArgs {
    pub(crate) fn run(&self, command: Command, output: Printer) -> Result<(), Failure> {
        let directory = self.directory.display().to_string();
        std::fs::create_dir_all(&self.directory)
            .and_then(|()| clap_mangen::generate_to(command, &self.directory))
            .map_err(|error| Failure::new(format_args!("cannot write to {directory}: {error}")))?;
        let text = format!("the man pages are in {directory}");
        Ok(output.line(text, &json!({ "directory": directory }))?)
    }
}
