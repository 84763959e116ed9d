//! Prints a drill's events as they happen (except with `--json`), and draws them at the end.

use std::fmt::Display;
use std::path::Path;
use std::time::Instant;

use parking_lot::Mutex;
use ramkeep_command_runtime::{Failure, Global, Printer};
use serde_json::Value;

use super::counts::ms;
use super::picture::{self, LiveBytes, Mark, Part, Scene};
use super::workload::{KeyGroup, WorkloadState};

/// The events of a drill since its start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeline {
    start: Instant,
    output: Printer,
    is_verbose: bool,
    /// Lives as long as the process.
    recording: &'static Mutex<Recording>,
}

/// The data recorded for the picture.
#[derive(Debug, Default)]
struct Recording {
    /// The picture's title. Defaults to the name of the first mark.
    title: Option<String>,
    marks: Vec<Mark>,
    parts: Vec<Part>,
    bytes: Vec<LiveBytes>,
    /// The longest outage that was drawn.
    drawn_ms: Option<f64>,
}

impl Timeline {
    /// A timeline that starts now.
    pub(crate) fn new(global: &Global) -> Self {
        Self {
            start: Instant::now(),
            output: Printer::new(global.json),
            is_verbose: global.verbose,
            recording: Box::leak(Box::default()),
        }
    }

    /// Prints a line with the time since the start.
    pub(crate) fn print(self, what: impl Display) {
        if !self.output.is_json() {
            let at = self.start.elapsed().as_secs_f64();
            // The drill continues when standard output is closed.
            let _ = self.output.line(format!("{at:8.3} s  {what}"), &Value::Null);
        }
    }

    /// Records and prints an event, with the time since the first event. The text before a colon is
    /// its label in the picture.
    pub(crate) fn record(self, at: Instant, what: impl Display) {
        let what = what.to_string();
        let name = what.split(':').next().unwrap_or_default().to_owned();
        self.recording.lock().marks.push(Mark { at, name });
        self.tell(at, what);
    }

    /// Prints an event that the picture leaves out.
    pub(crate) fn tell(self, at: Instant, what: impl Display) {
        let first = self.recording.lock().marks.first().map_or(at, |mark| mark.at);
        self.print(format_args!("{:8.1} ms  {what}", ms(at.duration_since(first))));
    }

    /// Prints an inner step, with `--verbose` only.
    pub(crate) fn detail(self, at: Instant, what: impl Display) {
        if self.is_verbose {
            self.tell(at, what);
        }
    }

    /// Adds an interval to the picture.
    pub(crate) fn part(self, part: Part) {
        self.recording.lock().parts.push(part);
    }

    /// Sets the picture's title.
    pub(crate) fn title(self, title: impl Display) {
        self.recording.lock().title = Some(title.to_string());
    }

    /// Adds the present live bytes of the masters to the picture, by id.
    pub(crate) fn record_bytes(self, masters: Vec<(u64, u64)>) {
        let at = Instant::now();
        self.recording.lock().bytes.push(LiveBytes { at, masters });
    }

    /// Removes all earlier events and intervals from the picture.
    pub(crate) fn begin_picture(self) {
        let mut recording = self.recording.lock();
        recording.marks.clear();
        recording.parts.clear();
    }

    /// Draws the picture, unless an earlier round drew a longer outage. `affected` selects the key
    /// groups of killed servers.
    pub(crate) fn draw(
        self,
        path: &Path,
        drill: &str,
        outage_ms: f64,
        shared: &WorkloadState,
        affected: impl Fn(&KeyGroup) -> bool,
    ) -> Result<(), Failure> {
        let mut recording = self.recording.lock();
        if recording.drawn_ms.is_some_and(|drawn| drawn >= outage_ms) {
            return Ok(());
        }
        recording.drawn_ms = Some(outage_ms);
        let first = recording.marks.first().map_or("", |mark| &mark.name);
        let title = recording.title.as_deref().unwrap_or(first);
        let span = picture::span(&recording.marks);
        let samples = span.map(|(from, to)| shared.samples.between(from, to));
        let affected: Vec<bool> = shared.groups.iter().map(affected).collect();
        let scene = Scene {
            title: &format!("{drill}: {title}"),
            marks: &recording.marks,
            parts: &recording.parts,
            samples: &samples.unwrap_or_default(),
            affected: &affected,
            bytes: &recording.bytes,
        };
        picture::save(&scene, path)?;
        drop(recording);
        self.print(format_args!("picture: {}", path.display()));
        Ok(())
    }
}
