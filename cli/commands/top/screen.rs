//! Draws the load on a terminal, until a key or a signal ends it.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, Write};
use std::time::{Duration, Instant};

use crossterm::cursor::{Hide, MoveTo, Show};
use crossterm::event::{self, Event, KeyCode, KeyModifiers};
use crossterm::style::{Color, Print, StyledContent, Stylize};
use crossterm::terminal::{self, Clear, ClearType, EnterAlternateScreen, LeaveAlternateScreen};
use crossterm::{execute, queue};
use ramkeep_command_runtime::{Failure, StopSignals, one_line};
use ramkeep_monitor::verdict::Level;
use ramkeep_wire::plural;
use tokio::time::sleep;

use super::load::{ClusterLoad, Sampler};

const KEY_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Delay of the next sample after which the display counts as stale.
const STALE_AFTER: Duration = Duration::from_secs(2);
/// Maximum number of samples that the chart keeps.
const MAX_HISTORY: usize = 500;
const MAX_REASONS: usize = 4;
/// The height of the chart inside its frame.
const CHART_ROWS: u64 = 4;
/// A cell of the chart, by the eighths of it that are filled.
const BARS: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

type ScreenLine = StyledContent<String>;

struct Screen {
    load: ClusterLoad,
    taken: Instant,
    interval: Duration,
    /// The error of the last poll, if it failed.
    failure: Option<String>,
    /// The throughput, the newest first.
    history: VecDeque<u64>,
    /// The servers that are scrolled out at the top.
    scrolled: usize,
}

pub(super) async fn watch(
    mut sampler: Sampler,
    load: ClusterLoad,
    interval: Duration,
) -> Result<(), Failure> {
    let mut signals = StopSignals::listen()?;
    let screen = RefCell::new(Screen {
        load,
        taken: Instant::now(),
        interval,
        failure: None,
        history: VecDeque::new(),
        scrolled: 0,
    });
    // Sampling runs beside drawing, so that the keys work while the leader does not answer.
    let sampling = async {
        loop {
            sleep(interval).await;
            let load = sampler.next().await;
            screen.borrow_mut().update(load);
        }
    };
    let ended = match take_terminal() {
        Ok(()) => tokio::select! {
            ended = show(&screen) => ended,
            ended = sampling => ended,
            _ = signals.recv() => Ok(()),
        },
        Err(error) => Err(error),
    };
    // Also after a failure, which may have left the terminal in raw mode.
    let ended = ended.and(restore_terminal());
    ended
        .map_err(|error| Failure::new(format_args!("cannot use the terminal: {error}; try --once")))
}

fn take_terminal() -> io::Result<()> {
    // A panic aborts the process, so no destructor could restore the terminal.
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        drop(restore_terminal());
        usual(panic);
    }));
    terminal::enable_raw_mode()?;
    execute!(io::stdout(), EnterAlternateScreen, Hide)
}

fn restore_terminal() -> io::Result<()> {
    terminal::disable_raw_mode()?;
    execute!(io::stdout(), LeaveAlternateScreen, Show)
}

async fn show(screen: &RefCell<Screen>) -> io::Result<()> {
    let mut shown = Vec::new();
    loop {
        while event::poll(Duration::ZERO)? {
            let Event::Key(key) = event::read()? else {
                // A terminal that was resized may have lost what it showed.
                shown.clear();
                continue;
            };
            match key.code {
                KeyCode::Char('q') | KeyCode::Esc => return Ok(()),
                // In raw mode, Ctrl-C is a key and sends no signal.
                KeyCode::Char('c') if key.modifiers == KeyModifiers::CONTROL => return Ok(()),
                KeyCode::Up => screen.borrow_mut().scroll(-1),
                KeyCode::Down => screen.borrow_mut().scroll(1),
                _ => {}
            }
        }
        let (width, height) = terminal::size()?;
        let lines = screen.borrow().lines(width.into(), height.into());
        draw(&lines, &shown, width.into())?;
        shown = lines;
        sleep(KEY_POLL_INTERVAL).await;
    }
}

/// Writes the lines that differ from those that are `shown`, cut to the terminal's width.
fn draw(lines: &[ScreenLine], shown: &[ScreenLine], width: usize) -> io::Result<()> {
    let mut out = io::BufWriter::new(io::stdout());
    for (row, line) in lines.iter().enumerate() {
        if shown.get(row) != Some(line) {
            let cut = line.style().apply(fitted(line.content(), width));
            queue!(out, MoveTo(0, row as u16), Clear(ClearType::CurrentLine), Print(cut))?;
        }
    }
    out.flush()
}

/// Truncates a line to `width`, but never inside a number.
fn fitted(line: &str, width: usize) -> &str {
    let Some((end, next)) = line.char_indices().nth(width) else {
        return line;
    };
    let word_start = line[..end].rfind(' ').map_or(0, |space| space + 1);
    let word = line[word_start..].split(' ').next().unwrap_or_default();
    let cuts_number = next != ' ' && word.contains(|ch: char| ch.is_ascii_digit());
    &line[..if cuts_number { word_start } else { end }]
}

fn color(level: Level) -> Color {
    match level {
        Level::Good => Color::DarkGreen,
        Level::Lost => Color::DarkMagenta,
        Level::Risk => Color::DarkYellow,
        Level::Down => Color::DarkRed,
    }
}

impl Screen {
    fn update(&mut self, load: Result<ClusterLoad, Failure>) {
        match load {
            Ok(load) => {
                self.history.push_front(load.throughput());
                self.history.truncate(MAX_HISTORY);
                self.load = load;
                self.taken = Instant::now();
                self.failure = None;
                // The list of servers may have become shorter.
                self.scroll(0);
            }
            Err(failure) => self.failure = Some(one_line(&failure.to_string())),
        }
    }

    fn scroll(&mut self, by: isize) {
        let last = self.load.servers.len().saturating_sub(1);
        self.scrolled = self.scrolled.saturating_add_signed(by).min(last);
    }

    /// Formats the verdict, or a warning that the data is stale.
    fn heading(&self) -> Vec<ScreenLine> {
        let age = self.taken.elapsed();
        let verdict = &self.load.verdict;
        if self.failure.is_some() || age > self.interval + STALE_AFTER {
            let why = self.failure.as_deref().unwrap_or("waiting for the leader");
            let text = format!("These figures are {} s old: {why}", age.as_secs());
            return vec![text.bold().dark_red()];
        }
        let reasons = verdict.reasons.iter().take(MAX_REASONS);
        let headline = self.load.headline().bold().with(color(verdict.level));
        Vec::from_iter(
            [headline].into_iter().chain(reasons.map(|reason| one_line(reason).stylize())),
        )
    }

    /// One line for each row of the terminal.
    fn lines(&self, width: usize, height: usize) -> Vec<ScreenLine> {
        let mut lines = self.heading();
        lines.extend(chart(&self.history, width).into_iter().map(Stylize::dark_cyan));
        let table = format!("{:#}", self.load.columns());
        let mut rows = table.lines().map(str::to_owned);
        lines.extend(rows.next().map(Stylize::bold));
        for (row, server) in rows.zip(&self.load.servers).skip(self.scrolled) {
            lines.push(match server.level {
                Level::Good => row.stylize(),
                level => row.with(color(level)),
            });
        }
        lines.resize(height.saturating_sub(1), String::new().stylize());
        lines.push("q: quit   up, down: scroll".to_owned().dim());
        lines
    }
}

/// The throughput as bars in a frame, with the newest at the right.
fn chart(history: &VecDeque<u64>, width: usize) -> Vec<String> {
    let inner = width.saturating_sub(2);
    let title = match history.front() {
        Some(last) => format!(" {} a second ", plural::count(last, "operation")),
        None => " measuring ".to_owned(),
    };
    let shown = || history.iter().copied().take(inner).rev();
    let most = shown().max().unwrap_or(0).max(1);
    let mut lines = vec![format!("┌{title:─<inner$}┐")];
    for row in (0..CHART_ROWS).rev() {
        let eighths = shown().map(|rate| (rate * CHART_ROWS * 8 / most).saturating_sub(row * 8));
        let bars = String::from_iter(eighths.map(|count| BARS[count.min(8) as usize]));
        lines.push(format!("│{bars:>inner$}│"));
    }
    lines.push(format!("└{}┘", "─".repeat(inner)));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_width_cuts_a_figure() {
        let line = "12 up  3.2MiB 104500 <512µs";
        let words = Vec::from_iter(line.split_whitespace());
        for width in 0..40 {
            let shown = fitted(line, width);
            assert!(shown.chars().count() <= width);
            assert!(shown.split_whitespace().all(|word| word == "u" || words.contains(&word)));
        }
        assert_eq!(fitted(line, 13), "12 up  3.2MiB");
        assert_eq!(fitted(line, 27), line);
    }

    #[test]
    fn the_chart_is_scaled_to_the_bars_that_fit() {
        let history = VecDeque::from([32, 12, 0, 999]);
        assert_eq!(chart(&history, 5)[1..], ["│  █│", "│  █│", "│ ▄█│", "│ ██│", "└───┘"]);
        assert_eq!(chart(&VecDeque::new(), 15)[0], "┌ measuring ──┐");
        assert_eq!(chart(&history, 0).len(), 6);
    }
}
