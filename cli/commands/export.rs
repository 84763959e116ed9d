//! `ramkeep export`: writes the objects of a table as lines that `load` can read.

use std::ffi::OsString;
use std::io::{self, BufWriter, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use ramkeep_command_runtime::output::StandardOutput;
use ramkeep_command_runtime::save::PartialFile;
use ramkeep_command_runtime::{ConnectArgs, Failure, Printer};
use ramkeep_transfer::export::{ExportSource, ExportedObject};
use ramkeep_transfer::object_lines::{OUTPUT_BUFFER, ObjectLines};
use ramkeep_wire::plural;
use serde_json::json;

#[derive(Clone, Debug, Args)]
pub(crate) struct ExportArgs {
    /// The table's name
    table: String,
    /// The file to write or replace; - is standard output
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Only keys that begin with this, with all parts of their Redis collections
    #[arg(long, env = "RAMKEEP_EXPORT_PREFIX")]
    prefix: Option<OsString>,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl ExportArgs {
    /// Writes every object as a line of JSON.
    pub(crate) async fn run(&self, output: Printer) -> Result<(), Failure> {
        let name = &self.table;
        let prefix = self.prefix.as_deref().unwrap_or_default().as_bytes();
        let source = ExportSource::open(&self.connect, name, prefix).await?;
        let file = self.file.display().to_string();
        if file == "-" {
            let mut out = BufWriter::with_capacity(OUTPUT_BUFFER, StandardOutput::lock());
            let mut lines = ObjectLines::default();
            let mut write = |found: &ExportedObject| {
                Ok(lines.write(&mut out, &found.key, &found.object, found.deadline)?)
            };
            source.each(&mut write).await?;
            return Ok(out.flush()?);
        }
        let objects = self.save(&source).await?;
        let json = json!({ "table": name, "file": file, "objects": objects });
        Ok(output
            .line(format!("{} of {name} into {file}", plural::count(objects, "object")), &json)?)
    }

    /// Writes the file, and returns the number of objects. The file has a temporary name at first,
    /// so an interrupted export leaves nothing behind.
    async fn save(&self, source: &ExportSource<'_>) -> Result<u64, Failure> {
        let path = &self.file;
        let cannot =
            |error: io::Error| Failure::new(format!("cannot write {}: {error}", path.display()));
        // The final rename would replace a link, a pipe or a device, and not write to it.
        if path.symlink_metadata().is_ok_and(|found| !found.is_file()) {
            let why = "it is not a plain file; leave it out and redirect standard output";
            return Err(cannot(io::Error::other(why)));
        }
        let partial = PartialFile::create_with_signals(path, 0o600).map_err(cannot)?;
        let mut out = BufWriter::with_capacity(OUTPUT_BUFFER, partial.file());
        let mut lines = ObjectLines::default();
        let style = ProgressStyle::with_template("{pos} objects").expect("a constant template");
        let bar = ProgressBar::no_length().with_style(style);
        let mut write = |found: &ExportedObject| {
            bar.inc(1);
            lines.write(&mut out, &found.key, &found.object, found.deadline).map_err(cannot)
        };
        source.each(&mut write).await?;
        out.into_inner().map_err(|error| cannot(error.into_error()))?;
        partial.finish().map_err(cannot)?;
        Ok(bar.position())
    }
}
