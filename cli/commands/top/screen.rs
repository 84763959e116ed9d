//! Draws the load on a terminal, until a key or a signal ends it.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::time::{Duration, Instant};

use ramkeep_cli_support::{Failure, StopSignals, one_line};
use ramkeep_monitor::verdict::Level;
use ratatui::crossterm::event::{self, KeyCode, KeyModifiers};
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Stylize};
use ratatui::text::Line;
use ratatui::widgets::{Block, Paragraph, RenderDirection, Row, Sparkline, Table};
use ratatui::{DefaultTerminal, Frame};
use tokio::time::sleep;

use super::load::{ClusterLoad, HEADINGS, Sampler};

/// The pause between two looks at the keyboard.
const KEYS_EVERY: Duration = Duration::from_millis(100);
/// Figures count as old when their successors are this late.
const LATE: Duration = Duration::from_secs(2);
/// The intervals that the chart keeps, and the reasons that stand under the verdict.
const MAX_HISTORY: usize = 500;
const MAX_REASONS: usize = 4;

struct Screen {
    load: ClusterLoad,
    taken: Instant,
    interval: Duration,
    /// Why the last look has failed.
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
    let sampling = async {
        loop {
            sleep(interval).await;
            let load = sampler.next().await;
            screen.borrow_mut().update(load);
        }
    };
    let ended = match ratatui::try_init() {
        Ok(mut terminal) => tokio::select! {
            ended = show(&mut terminal, &screen) => ended,
            ended = sampling => ended,
            _ = signals.recv() => Ok(()),
        },
        Err(error) => Err(error),
    };
    let ended = ended.and(ratatui::try_restore());
    ended
        .map_err(|error| Failure::new(format_args!("cannot use the terminal: {error}; try --once")))
}

async fn show(terminal: &mut DefaultTerminal, screen: &RefCell<Screen>) -> io::Result<()> {
    loop {
        while event::poll(Duration::ZERO)? {
            let Some(key) = event::read()?.as_key_press_event() else {
                continue;
            };
            match key.code {
                KeyCode::Char('q') | KeyCode::Esc => return Ok(()),
                KeyCode::Char('c') if key.modifiers == KeyModifiers::CONTROL => return Ok(()),
                KeyCode::Up => screen.borrow_mut().scroll(-1),
                KeyCode::Down => screen.borrow_mut().scroll(1),
                _ => {}
            }
        }
        terminal.draw(|frame| screen.borrow().draw(frame))?;
        sleep(KEYS_EVERY).await;
    }
}

fn color(level: Level) -> Color {
    match level {
        Level::Good => Color::Green,
        Level::Risk => Color::Yellow,
        Level::Down => Color::Red,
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
                self.scroll(0);
            }
            Err(failure) => self.failure = Some(one_line(&failure.to_string())),
        }
    }

    fn scroll(&mut self, by: isize) {
        let last = self.load.servers.len().saturating_sub(1);
        self.scrolled = self.scrolled.saturating_add_signed(by).min(last);
    }

    /// The verdict, or that it is old.
    fn heading(&self) -> Vec<Line<'_>> {
        let age = self.taken.elapsed();
        let verdict = &self.load.verdict;
        if self.failure.is_some() || age > self.interval + LATE {
            let why = self.failure.as_deref().unwrap_or("waiting for the leader");
            let text = format!("These figures are {} s old: {why}", age.as_secs());
            return vec![Line::from(text).bold().red()];
        }
        let reasons = verdict.reasons.iter().take(MAX_REASONS);
        let headline = Line::from(self.load.headline()).bold().fg(color(verdict.level));
        Vec::from_iter([headline].into_iter().chain(reasons.map(|one| one_line(one).into())))
    }

    fn draw(&self, frame: &mut Frame<'_>) {
        let heading = self.heading();
        let heights = [
            Constraint::Length(heading.len() as u16),
            Constraint::Length(6),
            Constraint::Fill(1),
            Constraint::Length(1),
        ];
        let [top, chart, table, keys] = Layout::vertical(heights).areas(frame.area());
        frame.render_widget(Paragraph::new(heading), top);
        let title = match self.history.front() {
            Some(last) => format!(" {last} operations a second "),
            None => " measuring ".to_owned(),
        };
        let shown = self.history.iter().take(chart.width.saturating_sub(2).into());
        let line =
            Sparkline::default().data(shown.copied()).direction(RenderDirection::RightToLeft);
        frame.render_widget(line.cyan().block(Block::bordered().title(title)), chart);
        self.draw_servers(frame, table);
        frame.render_widget(Line::from("q: quit   up, down: scroll").dim(), keys);
    }

    fn draw_servers(&self, frame: &mut Frame<'_>, area: Rect) {
        let row = |cells: [String; 10]| {
            Row::new(cells.into_iter().zip(HEADINGS).map(|(cell, heading)| {
                match heading.starts_with('>') {
                    true => Line::from(cell).right_aligned(),
                    false => Line::from(cell),
                }
            }))
        };
        let headings = HEADINGS.map(|one| one.trim_start_matches('>').to_owned());
        let mut widths = headings.each_ref().map(String::len);
        let rows = Vec::from_iter(self.load.servers.iter().skip(self.scrolled).map(|one| {
            let cells = one.cells();
            for (width, cell) in widths.iter_mut().zip(&cells) {
                *width = cell.chars().count().max(*width);
            }
            match one.level {
                Level::Good => row(cells),
                level => row(cells).fg(color(level)),
            }
        }));
        let table = Table::new(rows, widths.map(|width| width as u16));
        frame.render_widget(table.header(row(headings).bold()), area);
    }
}
