//! A crowd: hundreds of transactions of one client, which all read one popular key.
//!
//! They come in *waves*. In a wave, each member reads the popular key and changes a key of its own. One writer reads
//! some members' keys and changes the popular key, so a lost shared lock shows as a write skew.

use std::time::Duration;

use ramkeep_client::session::{CallId, ClientSession, NotStarted, OpId};
use ramkeep_client::{Error, Outcome};
use ramkeep_wire::coordinator::{Answer, Request};
use ramkeep_wire::{Micros, TableId};

use super::transacting::Transacting;
use super::{DEADLINE, Desk, JobStep, MAP_POLL, OpResult, take_results};
use crate::context::Context;
use crate::rng::Rng;
use crate::workload::bank::{Business, POPULAR};

const TABLE: &str = "crowd";
/// The members whose keys the writer reads.
const REVIEWED: u64 = 4;
/// The transactions that each member begins in the last wave after the writer has ended.
const LAST_ROUNDS: u64 = 3;

/// What a wave has taken.
#[derive(Clone, Debug, Default)]
pub struct Wave {
    pub members: u64,
    /// When the writer has ended. Its deadline bounds the time until then.
    pub written: Micros,
    pub ended: Micros,
    /// The conflicts of the members' last transactions.
    pub late_conflicts: u64,
    pub failure: Option<Error>,
}

/// The operations of one call.
#[derive(Debug)]
struct OpenCall {
    call: CallId,
    begun: Vec<Result<OpId, NotStarted>>,
}

#[derive(Debug, Default)]
struct Member {
    /// Its transactions in this wave that have not begun.
    left: u64,
    running: Option<(Box<Transacting>, OpenCall)>,
}

/// The members, of which the first is the writer.
#[derive(Debug)]
pub struct Crowd {
    rng: Rng,
    table: Option<TableId>,
    opening: Option<OpenCall>,
    members: Vec<Member>,
    /// The waves that have not begun, when the next is due, and the transactions of a member in each.
    waves: u64,
    next_wave: Micros,
    rounds: u64,
    is_in_wave: bool,
    /// The wave that has begun last.
    pub wave: Wave,
}

impl Crowd {
    #[must_use]
    pub fn new(mut rng: Rng) -> Self {
        Self {
            table: None,
            opening: None,
            members: Vec::from_iter((0..rng.below(100..400)).map(|_| Member::default())),
            waves: rng.below(3..8),
            next_wave: Micros(0),
            rounds: 1,
            is_in_wave: false,
            wave: Wave::default(),
            rng,
        }
    }

    /// Begins no further wave.
    pub fn stop(&mut self) {
        self.waves = 0;
    }

    /// Begins one more wave, in which the members go on while the writer runs, and for some transactions after that.
    pub fn begin_last_wave(&mut self) {
        self.waves = 1;
        self.rounds = LAST_ROUNDS;
        self.next_wave = Micros(0);
    }

    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.waves == 0 && !self.is_in_wave
    }

    /// When [`Crowd::act`] is due.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Micros> {
        (self.waves > 0 && !self.is_in_wave && self.opening.is_none()).then_some(self.next_wave)
    }

    /// Lets all members go on that can.
    pub fn act<L: Clone>(&mut self, context: &mut Context<'_>, session: &mut ClientSession<L>) {
        let Some(table) = self.table else { return self.open_table(context.now, session) };
        if self.next_timeout().is_some_and(|at| at <= context.now) {
            self.waves -= 1;
            self.is_in_wave = true;
            self.members.iter_mut().for_each(|member| member.left = self.rounds);
            self.members[0].left = 1;
            let members = self.members.len() as u64;
            self.wave = Wave { members, ..Wave::default() };
        }
        if !self.is_in_wave {
            return;
        }
        for at in 0..self.members.len() {
            while self.step_member(at, table, context, session) {}
        }
        if self.members.iter().all(|member| member.running.is_none()) {
            self.is_in_wave = false;
            self.wave.ended = context.now;
            self.next_wave = context.now + self.rng.micros(1..1_000_000);
        }
    }

    fn open_table<L: Clone>(&mut self, now: Micros, session: &mut ClientSession<L>) {
        if let Some(OpenCall { call, begun }) = self.opening.take_if(|it| session.is_over(it.call))
        {
            if let Ok(Outcome::Answer(answer)) = take_results(session, call, begun).remove(0)
                && let Answer::Table(table) = *answer
            {
                self.table = Some(table.table);
            }
        } else if self.next_timeout().is_some_and(|at| at <= now) {
            self.next_wave = now + MAP_POLL;
            // A commit needs the map.
            if session.map_number() == 0 {
                session.refresh_map();
                return;
            }
            let call = session.open();
            let request = Request::CreateTable { name: TABLE.to_owned(), once: None };
            self.opening =
                Some(OpenCall { call, begun: vec![session.ask(call, request, now + DEADLINE)] });
        }
    }

    fn draw_business(&mut self, at: usize) -> Business {
        if at > 0 {
            return Business::Skew(POPULAR + at as u64, POPULAR);
        }
        let first = POPULAR + self.rng.below(1..self.wave.members - REVIEWED);
        Business::Review([POPULAR].into_iter().chain(first..first + REVIEWED).collect())
    }

    /// Goes on with a member's transaction, or begins its next. Returns whether it did.
    fn step_member<L: Clone>(
        &mut self,
        at: usize,
        table: TableId,
        context: &mut Context<'_>,
        session: &mut ClientSession<L>,
    ) -> bool {
        let waits_for_writer = self.rounds == LAST_ROUNDS
            && self.members[0].running.is_some()
            && self.wave.failure.is_none();
        let member = &mut self.members[at];
        let deadline = context.now + DEADLINE;
        let over = member.running.take_if(|(_, open)| session.is_over(open.call));
        let results: Vec<OpResult>;
        let mut transaction;
        if let Some((running, OpenCall { call, begun })) = over {
            transaction = running;
            results = take_results(session, call, begun);
        } else if member.running.is_none() && member.left > 0 {
            member.left -= u64::from(!waits_for_writer);
            transaction =
                Box::new(Transacting::new(context, self.draw_business(at), false, deadline));
            results = Vec::new();
        } else {
            return false;
        }
        let call = session.open();
        let tables = &[table; 2];
        let mut desk =
            Desk { context, session, tables, journal: None, call, deadline, begun: Vec::new() };
        match transaction.step(&mut desk, results) {
            Ok(JobStep::Waits) => {
                self.members[at].running =
                    Some((transaction, OpenCall { call, begun: desk.begun }));
            }
            ended => {
                session.close(call);
                if at == 0 {
                    self.wave.written = context.now;
                } else if self.members[at].left == 0 {
                    self.wave.late_conflicts += transaction.conflicts;
                }
                if let Err(error) = ended {
                    self.record_failure(context, error);
                }
            }
        }
        true
    }

    fn record_failure(&mut self, context: &mut Context<'_>, error: Error) {
        if !error.is_safe_to_repeat() && !matches!(error, Error::Timeout { .. }) {
            context.history.attempts.violations.push(format!("a crowd was told {error:?}"));
        }
        self.wave.failure.get_or_insert(error);
    }
}

impl Wave {
    /// How long the members have taken after the write.
    #[must_use]
    pub fn duration(&self) -> Duration {
        self.ended.since(self.written)
    }
}
