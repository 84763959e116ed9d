//! Non-blocking output for long-running processes. Standard error and standard output each have a
//! queue and a writer thread. Other commands write directly.
//!
//! A write to a pipe that nobody reads blocks. If a server logged directly, a stalled log collector
//! could stop its workers, and it would be declared crashed. Losing lines is the smaller harm.
//!
//! # Invariants
//! 1. After [`start`], no other thread waits for output or fails with it. Only [`flush`] and the
//!    report of a panic wait, and for a bounded time.
//! 2. A full queue drops its oldest lines, so the last lines before an exit stay.
//! 3. Every line is written or counted. The count is logged when the output works again.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::{Condvar, Mutex};
use ramkeep_rpc::ProcessHealth;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use serde_json::{Value, json};
use tracing::Level;

use crate::panics;

/// Capacity of each queue, in bytes.
const MAX_QUEUED_BYTES: usize = 1 << 20;
/// Timeout for flushing the queues at exit.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a line of standard output waits for earlier lines of standard error.
const ORDERING_TIMEOUT: Duration = Duration::from_millis(250);
/// Interval between attempts to report dropped lines while the queue is empty.
const REPORT_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which a thread that has panicked checks whether the queue is empty.
const PANIC_POLL_INTERVAL: Duration = Duration::from_millis(1);

static IS_STARTED: AtomicBool = AtomicBool::new(false);
static IS_JSON: AtomicBool = AtomicBool::new(false);
static STDERR: Spool = Spool::new();
static STDOUT: Spool = Spool::new();

/// Sends all further output through the queues.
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
    log(formatted(level, line), false);
}

/// The line with its newline, in the format of the log.
fn formatted(level: Level, line: &str) -> Vec<u8> {
    as_json(level, line).unwrap_or_else(|| format!("{line}\n")).into_bytes()
}

/// The line with its newline, if the log is JSON.
fn as_json(level: Level, message: &str) -> Option<String> {
    IS_JSON.load(Ordering::Acquire).then(|| {
        let event = json!({
            "timestamp": ramkeep_time_text::format_rfc3339_micros(SystemTime::now()),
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

/// Waits until the queued lines are written, for at most `FLUSH_TIMEOUT`. Call it before an exit or
/// an `exec`: it does not return if another thread has panicked.
pub fn flush() {
    let until = Instant::now() + FLUSH_TIMEOUT;
    STDOUT.wait_until_written(until);
    STDERR.wait_until_written(until);
    panics::await_abort_if_panicked();
}

/// Waits until the lines for standard error are written, at most `until` then. It never waits for
/// the lock, which a thread that has panicked keeps for ever.
pub(crate) fn await_earlier_lines(until: Instant) {
    while STDERR.queue.try_lock().is_none_or(|queue| queue.is_busy()) && Instant::now() < until {
        std::thread::sleep(PANIC_POLL_INTERVAL);
    }
}

/// Writes to standard error without the queue and without a lock. It may block.
pub(crate) fn log_error_directly(line: &str) {
    ramkeep_memory::block_write_signals();
    write_until_error(io::stderr().as_fd(), &formatted(Level::ERROR, line));
}

/// As [`log_error_directly`], but drops the line if standard error is full.
pub(crate) fn log_error_if_room(line: &str) {
    // A pipe that is ready takes 4,096 bytes, which is enough for this much text, also as JSON.
    const MAX_BYTES: usize = 512;
    let stderr = io::stderr();
    if poll(&mut [PollFd::new(&stderr, PollFlags::OUT)], Some(&Timespec::default())) == Ok(1) {
        log_error_directly(&line[..line.floor_char_boundary(MAX_BYTES)]);
    }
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
        let now = ramkeep_time_text::format_rfc3339_micros(SystemTime::now());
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
    fn is_busy(&self) -> bool {
        // A line leaves the queue before it is written.
        self.is_writing || !self.lines.is_empty()
    }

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
        panics::panic_if_planted(&line.text);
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
        self.written.wait_while_until(&mut self.queue.lock(), |queue| queue.is_busy(), until);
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
    use std::os::unix::process::ExitStatusExt;
    use std::process::{Child, Command, Stdio};
    use std::sync::Barrier;

    use ramkeep_cluster::blocking::eventually;
    use rustix::process::{DumpableBehavior, Signal, set_dumpable_behavior};

    use super::*;

    const LINES: u64 = 50_000;
    /// Set in a process that [`run_in_child`] has started.
    const IS_CHILD: &str = "SPOOL_TEST_CHILD";

    /// Runs the current test in a process of its own, where `child` has the output and the panic
    /// hook of a server. Returns when `child` has returned, or the process has ended. The process
    /// exits when its standard input is closed.
    fn run_in_child(stderr: Stdio, child: fn()) -> Child {
        if std::env::var_os(IS_CHILD).is_some() {
            set_dumpable_behavior(DumpableBehavior::NotDumpable).unwrap();
            panics::abort_on_panic();
            start().unwrap();
            child();
            io::stdout().write_all(b"\0\n").unwrap();
            io::stdin().read_to_end(&mut Vec::new()).unwrap();
            flush();
            std::process::exit(0);
        }
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", std::thread::current().name().unwrap()]);
        command.env(IS_CHILD, "1").env_remove("RUST_BACKTRACE").stderr(stderr);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().unwrap();
        let mut output = io::BufReader::new(process.stdout.as_mut().unwrap());
        io::BufRead::skip_until(&mut output, 0).unwrap();
        process
    }

    /// Checks that `child` aborts its process, also if standard error is full. Returns the log.
    fn log_of_abort(child: fn()) -> String {
        let (_unread, mut full) = io::pipe().unwrap();
        rustix::io::ioctl_fionbio(&full, true).unwrap();
        while full.write(&[0; 4096]).is_ok() {}
        rustix::io::ioctl_fionbio(&full, false).unwrap();
        let [_, free] = [full.into(), Stdio::piped()].map(|stderr| {
            let mut process = run_in_child(stderr, child);
            drop(process.stdin.take());
            let status = eventually("the process ends", || process.try_wait().unwrap());
            process.kill().unwrap();
            assert_eq!(status.unwrap().signal(), Some(Signal::ABORT.as_raw()));
            process
        });
        io::read_to_string(free.stderr.unwrap()).unwrap()
    }

    /// Runs `work` on another thread, and returns once that has panicked.
    fn panic_on_thread(work: fn()) {
        std::thread::spawn(work);
        await_panic();
    }

    fn await_panic() {
        eventually("a panic", || panics::has_panicked().then_some(())).unwrap();
    }

    #[test]
    fn every_line_is_written_or_counted() {
        let mut process = run_in_child(Stdio::piped(), || {
            for number in 0..LINES {
                log(format!("line {number:090}\n").into_bytes(), true);
            }
            assert!(ProcessHealth::now().dropped_audit_lines > 0);
            log_line("the end");
        });
        let mut lines = io::BufRead::lines(io::BufReader::new(process.stderr.take().unwrap()));
        let mut seen = 0;
        let mut counted = 0;
        let mut next = || lines.next().expect("the last line stays").unwrap();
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

    #[test]
    fn a_panic_of_a_task_aborts_after_the_earlier_lines() {
        let log = log_of_abort(|| {
            panic_on_thread(|| {
                log_line("earlier");
                let runtime = crate::runtime::current_thread().unwrap();
                drop(runtime.block_on(runtime.spawn(async { panic!("in a task") })));
            });
        });
        assert!(log.starts_with("earlier\nthread '") && log.ends_with("in a task\n"), "{log}");
    }

    #[test]
    #[cfg_attr(not(debug_assertions), ignore = "needs overflow checks")]
    fn a_panic_of_the_thread_that_writes_the_log_is_logged() {
        let log = log_of_abort(|| {
            use_json_format();
            // The queue has not counted this line, so the writer's subtraction overflows.
            STDERR.queue.lock().lines.push_back(SpooledLine { text: vec![0], is_audit: false });
            STDERR.filled.notify_one();
            await_panic();
        });
        let event: Value = log.parse().unwrap();
        assert!(
            event["fields"]["message"].as_str().unwrap().starts_with("thread 'ramkeep-stderr'"),
            "{log}"
        );
    }

    #[test]
    fn two_panics_at_once_are_logged_although_one_holds_the_lock_of_the_log() {
        static BOTH: Barrier = Barrier::new(2);
        let log = log_of_abort(|| {
            std::thread::spawn(|| {
                let _held = STDERR.queue.lock();
                BOTH.wait();
                panic!("with the lock");
            });
            panic_on_thread(|| {
                BOTH.wait();
                panic!("without it");
            });
        });
        assert!(log.contains("with the lock") && log.contains("without it"), "{log}");
    }
}
