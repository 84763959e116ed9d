//! Commits the consecutive `MULTI`s of a pipeline together. One by one, each would wait for its own round
//! trips, and for its own sync.

use std::collections::VecDeque;
use std::time::Instant;

use super::session::RespSession;
use crate::commands::{Runner, SessionCommand};
use crate::core::{AtomicJob, ParsedRequest, Step};
use crate::limits::MAX_GROUP_BYTES;
use crate::protocol::Reply;

/// The commands of each whole `MULTI` at the start of `requests`. It ends before one that has anything
/// but commands on the keys of the selected database.
fn leading_transactions(requests: &VecDeque<ParsedRequest>) -> Vec<Vec<&Step>> {
    let mut whole = Vec::new();
    let mut open: Option<Vec<&Step>> = None;
    let mut bytes = 0;
    for step in requests.iter().map_while(|parsed| parsed.as_ref().ok()) {
        match (&step.command.runner, &mut open) {
            (Runner::Session(SessionCommand::Multi), None) => open = Some(Vec::new()),
            (Runner::Session(SessionCommand::Exec), Some(_)) if bytes < MAX_GROUP_BYTES => {
                whole.extend(open.take());
            }
            (Runner::Data(_), Some(steps)) if step.command.database.is_none() => {
                bytes += step.size();
                steps.push(step);
            }
            _ => break,
        }
    }
    whole
}

/// Answers some `MULTI`s at the start of `requests`. Returns false, and does nothing, unless there are
/// several. The session must be logged in, and neither watch keys nor be inside a `MULTI`.
pub(super) async fn answer_transactions(
    session: &RespSession<'_>,
    requests: &mut VecDeque<ParsedRequest>,
    out: &mut Vec<u8>,
) -> bool {
    let transactions = leading_transactions(requests);
    if transactions.len() < 2 {
        return false;
    }
    let began = Instant::now();
    let lengths = Vec::from_iter(transactions.iter().map(Vec::len));
    // The steps are copied, so that the requests of jobs that do not run stay in their place.
    let jobs = transactions.into_iter().map(|steps| AtomicJob {
        db: session.db,
        steps: steps.into_iter().cloned().collect(),
        watched: Vec::new(),
    });
    let caller = &session.record.caller;
    let (results, _) = session.front.core.submit(session.user(), caller, jobs.collect()).await;
    let ended = Instant::now();
    let mut answer = |reply: &Reply, since| {
        let step = requests.pop_front().and_then(Result::ok).expect("each job has its requests");
        session.record.latest.set(Some((step.command.name, began)));
        session.reply(step.command.name, reply, since, out);
    };
    let queued = Reply::Status("QUEUED".into());
    for (result, length) in results.into_iter().zip(lengths) {
        answer(&Reply::OK, ended);
        (0..length).for_each(|_| answer(&queued, ended));
        let reply = match result {
            Ok(done) => done.map_or(Reply::NullArray, |(replies, _)| Reply::Array(replies)),
            Err(fault) => fault.into(),
        };
        answer(&reply, began);
    }
    true
}
