//! Non-blocking output for long-running processes. Standard error and standard output each have a
//! queue and a writer thread. Other commands write directly.
//!
//! A write to a pipe that nobody reads blocks. If a server logged directly, a stalled log collector
//! could stop its workers, and it would be declared crashed. Losing lines is the smaller harm.
//!
//! # Invariants
//! 1. After [`start`], no other thread waits for output or fails with it. Only [`flush`] waits, and
//!    for a bounded time.
//! 2. A full queue drops its oldest lines, so the last lines before an exit stay.
//! 3. Every line is written or counted. The count is logged when the output works again.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::collections::VecDeque;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::panic::PanicHookInfo;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::{Condvar, Mutex};
use ramkeep_rpc::ProcessHealth;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use serde_json::{Value, json};
use tracing::Level;

/// Capacity of each queue, in bytes.
const MAX_QUEUED_BYTES: usize = 1 << 20;
/// Timeout for flushing the queues at exit.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a line of standard output waits for earlier lines of standard error.
const ORDERING_TIMEOUT: Duration = Duration::from_millis(250);
/// Interval between attempts to report dropped lines while the queue is empty.
const REPORT_RETRY_INTERVAL: Duration = Duration::from_secs(1);

static IS_STARTED: AtomicBool = AtomicBool::new(false);
static IS_JSON: AtomicBool = AtomicBool::new(false);
static STDERR: Spool = Spool::new();
static STDOUT: Spool = Spool::new();

/// Sends all further output through the queues, the message of a panic too.
pub fn start() -> io::Result<()> {
    let spawn = |name: &str, write: fn()| {
        let thread = std::thread::Builder::new().name(name.to_owned());
        thread.spawn(move || {
            ramkeep_memory::block_write_signals();
            write();
        })
    };
    spawn("ramkeep-stderr", write_stderr)?;
    spawn("ramkeep-stdout", write_stdout)?;
    IS_STARTED.store(true, Ordering::Release);
    std::panic::set_hook(Box::new(report_panic));
    Ok(())
}

/// Whether this process serves, and so queues its output.
pub(crate) fn is_started() -> bool {
    IS_STARTED.load(Ordering::Acquire)
}

/// Makes [`log_line`] write JSON, in the form of the events of `tracing`.
pub fn use_json_format() {
    IS_JSON.store(true, Ordering::Release);
}

/// Writes a line to standard error. Never fails.
pub fn log_line(line: impl std::fmt::Display) {
    log_at(Level::WARN, &line.to_string());
}

/// Writes the reason why a process ends to standard error.
pub(crate) fn log_error(line: impl std::fmt::Display) {
    log_at(Level::ERROR, &line.to_string());
}

/// Writes a JSON line, regardless of the log format.
pub(crate) fn log_object(object: &Value) {
    log(format!("{object}\n").into_bytes(), false);
}

fn log_at(level: Level, line: &str) {
    let text = as_json(level, line).unwrap_or_else(|| format!("{line}\n"));
    log(text.into_bytes(), false);
}

/// The line with its newline, if the log is JSON.
fn as_json(level: Level, message: &str) -> Option<String> {
    IS_JSON.load(Ordering::Acquire).then(|| {
        let event = json!({
            "timestamp": humantime::format_rfc3339_micros(SystemTime::now()).to_string(),
            "level": level.as_str(),
            "fields": { "message": message },
            "target": "ramkeep",
        });
        format!("{event}\n")
    })
}

/// Writes text that ends with its newline to standard error. Never fails.
pub fn log(text: Vec<u8>, is_audit: bool) {
    if is_started() {
        STDERR.push(SpooledLine { text, is_audit });
    } else {
        // This error cannot be reported anywhere, and must not change the exit code.
        let _ = io::stderr().write_all(&text);
    }
}

/// Queues a line for standard output.
pub(crate) fn announce(line: &str) {
    debug_assert!(is_started());
    STDOUT.push(SpooledLine { text: format!("{line}\n").into_bytes(), is_audit: false });
}

/// Waits until the queued lines are written, for at most `FLUSH_TIMEOUT`.
pub fn flush() {
    let until = Instant::now() + FLUSH_TIMEOUT;
    STDOUT.wait_until_written(until);
    STDERR.wait_until_written(until);
}

fn report_panic(panic: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    let name = thread.name().unwrap_or("<unnamed>");
    log_error(format_args!("thread '{name}' {panic}"));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        log_error(backtrace);
    }
    flush();
}

fn write_stderr() {
    let mut sink = LineSink::new(io::stderr());
    STDERR.drain(|line, dropped| {
        if dropped.lines > 0 && sink.write(&dropped.report("standard error")) {
            *dropped = DroppedLines::NONE;
        }
        // No line may overtake the report, which marks the gap.
        line.is_some_and(|line| dropped.lines == 0 && sink.write(line))
    });
}

fn write_stdout() {
    let mut sink = LineSink::new(io::stdout());
    STDOUT.drain(|line, dropped| {
        let Some(line) = line else { return false };
        STDERR.wait_until_written(Instant::now() + ORDERING_TIMEOUT);
        let is_written = sink.write(line);
        if is_written && dropped.lines > 0 {
            log(dropped.report("standard output"), false);
            *dropped = DroppedLines::NONE;
        }
        is_written
    });
}

struct SpooledLine {
    text: Vec<u8>,
    is_audit: bool,
}

/// Counts of dropped lines that have not been reported yet.
#[derive(Clone, Copy)]
struct DroppedLines {
    lines: u64,
    of_audit: u64,
}

impl DroppedLines {
    const NONE: Self = Self { lines: 0, of_audit: 0 };

    fn count(&mut self, line: &SpooledLine) {
        self.lines += 1;
        self.of_audit += u64::from(line.is_audit);
        ProcessHealth::update(|health| {
            health.dropped_lines += 1;
            health.dropped_audit_lines += u64::from(line.is_audit);
        });
    }

    /// Formats the warning about these lines. It bypasses the log filter.
    fn report(self, output: &str) -> Vec<u8> {
        let now = humantime::format_rfc3339_micros(SystemTime::now());
        let lines = self.lines;
        let of_audit = self.of_audit;
        let pid = std::process::id();
        let message = format!(
            "lines were dropped, because {output} was full, closed or not read dropped={lines} \
             of_audit={of_audit} pid={pid}"
        );
        let text = as_json(Level::WARN, &message)
            .unwrap_or_else(|| format!("{now}  WARN ramkeep: {message}\n"));
        text.into_bytes()
    }
}

struct Spool {
    queue: Mutex<LineQueue>,
    filled: Condvar,
    written: Condvar,
}

struct LineQueue {
    lines: VecDeque<SpooledLine>,
    bytes: usize,
    /// Lines dropped since the writer last took a line.
    overflow: DroppedLines,
    is_writing: bool,
}

impl LineQueue {
    fn pop(&mut self) -> Option<SpooledLine> {
        let line = self.lines.pop_front()?;
        self.bytes -= line.text.len();
        Some(line)
    }
}

impl Spool {
    const fn new() -> Self {
        Self {
            queue: Mutex::new(LineQueue {
                lines: VecDeque::new(),
                bytes: 0,
                overflow: DroppedLines::NONE,
                is_writing: false,
            }),
            filled: Condvar::new(),
            written: Condvar::new(),
        }
    }

    fn push(&self, line: SpooledLine) {
        let mut queue = self.queue.lock();
        while queue.bytes + line.text.len() > MAX_QUEUED_BYTES
            && let Some(oldest) = queue.pop()
        {
            queue.overflow.count(&oldest);
        }
        queue.bytes += line.text.len();
        queue.lines.push_back(line);
        drop(queue);
        self.filled.notify_one();
    }

    fn wait_until_written(&self, until: Instant) {
        // A line leaves the queue before it is written.
        let is_busy = |queue: &mut LineQueue| queue.is_writing || !queue.lines.is_empty();
        self.written.wait_while_until(&mut self.queue.lock(), is_busy, until);
    }

    /// Calls `write` for ever: with each line, and now and then without one while there are dropped
    /// lines to report. `write` returns whether it wrote the line.
    fn drain(&self, mut write: impl FnMut(Option<&[u8]>, &mut DroppedLines) -> bool) {
        let mut dropped = DroppedLines::NONE;
        loop {
            let line = self.next(&mut dropped);
            let is_written = write(line.as_ref().map(|line| &line.text[..]), &mut dropped);
            if let Some(line) = line.filter(|_| !is_written) {
                dropped.count(&line);
            }
        }
    }

    fn next(&self, dropped: &mut DroppedLines) -> Option<SpooledLine> {
        let mut queue = self.queue.lock();
        if queue.lines.is_empty() {
            queue.is_writing = false;
            self.written.notify_all();
            match dropped.lines {
                0 => self.filled.wait(&mut queue),
                _ => drop(self.filled.wait_for(&mut queue, REPORT_RETRY_INTERVAL)),
            }
        }
        queue.is_writing = true;
        let overflow = std::mem::replace(&mut queue.overflow, DroppedLines::NONE);
        dropped.lines += overflow.lines;
        dropped.of_audit += overflow.of_audit;
        queue.pop()
    }
}

/// Writes each line with one system call, so that processes that share a pipe do not mix their
/// lines. Takes no lock of the standard library.
struct LineSink<F> {
    file: F,
    /// Whether the last write left a partial line.
    is_torn: bool,
}

impl<F: AsFd> LineSink<F> {
    fn new(file: F) -> Self {
        let is_torn = false;
        Self { file, is_torn }
    }

    /// Returns whether all of the line was written.
    fn write(&mut self, line: &[u8]) -> bool {
        // Ends the partial line, so that it does not spoil this one too.
        if self.is_torn && write_until_error(self.file.as_fd(), b"\n") == 0 {
            return false;
        }
        let written = write_until_error(self.file.as_fd(), line);
        self.is_torn = (1..line.len()).contains(&written);
        written == line.len()
    }
}

/// Writes until an error, and returns the number of bytes written.
fn write_until_error(file: BorrowedFd<'_>, bytes: &[u8]) -> usize {
    let mut written = 0;
    while written < bytes.len() {
        match rustix::io::write(file, &bytes[written..]) {
            Ok(count @ 1..) => written += count,
            Err(Errno::INTR) => {}
            // Another process has made the shared file non-blocking.
            Err(Errno::AGAIN) if poll(&mut [PollFd::new(&file, PollFlags::OUT)], None).is_ok() => {}
            Ok(0) | Err(_) => break,
        }
    }
    written
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::process::{Command, Stdio};

    use super::*;

    const LINES: u64 = 50_000;

    /// Runs the test `name` in a process of its own, where `child` gets queued output. Returns when
    /// `child` has returned. The process ends when its standard input is closed.
    fn run_in_child(name: &str, stderr: Stdio, child: fn()) -> std::process::Child {
        const IS_CHILD: &str = "SPOOL_TEST_CHILD";
        if std::env::var_os(IS_CHILD).is_some() {
            start().unwrap();
            child();
            io::stdout().write_all(b"\0\n").unwrap();
            io::stdin().read_to_end(&mut Vec::new()).unwrap();
            flush();
            std::process::exit(0);
        }
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", &format!("spool::tests::{name}")]);
        command.env(IS_CHILD, "1").stderr(stderr);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().unwrap();
        let mut byte = [1];
        while byte != [0] {
            let stdout = process.stdout.as_mut().unwrap();
            stdout.read_exact(&mut byte).unwrap();
        }
        process
    }

    #[test]
    fn every_line_is_written_or_counted_and_a_panic_arrives_last() {
        let name = "every_line_is_written_or_counted_and_a_panic_arrives_last";
        let mut process = run_in_child(name, Stdio::piped(), || {
            for number in 0..LINES {
                log(format!("line {number:090}\n").into_bytes(), true);
            }
            assert!(ProcessHealth::now().dropped_audit_lines > 0);
            // The thread must exit although the output is not being read yet.
            assert!(std::thread::spawn(|| panic!("the end")).join().is_err());
        });
        let mut lines = io::BufRead::lines(io::BufReader::new(process.stderr.take().unwrap()));
        let mut seen = 0;
        let mut counted = 0;
        let mut next = || lines.next().expect("the panic is told").unwrap();
        while let Some(line) = Some(next()).filter(|line| line != "the end") {
            seen += u64::from(line.starts_with("line "));
            let count = line.split([' ', '=']).skip_while(|w| *w != "of_audit");
            counted += count.skip(1).take(1).flat_map(str::parse::<u64>).sum::<u64>();
        }
        drop(lines);
        assert!(process.wait().unwrap().success());
        assert!(counted > 0);
        assert_eq!(seen + counted, LINES);
    }
}
