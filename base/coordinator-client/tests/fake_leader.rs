//! A coordinator on real sockets whose answers a test gives. The tests of the client and of the
//! server, and a fuzz target, include this file too.

use std::sync::Arc;

use ramkeep_rpc::{Batch, Peer, Router, Session, Wake};
use ramkeep_wire::coordinator::{Answer, Request, Response};
use ramkeep_wire::envelope::{self, Kind};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::{Ballot, Micros, postcards};

/// Answers under `ballot`. Each connection gets its function from `connected`, and a request for
/// which that returns `None` gets no answer.
pub(crate) fn router<A>(ballot: Ballot, connected: impl Fn() -> A + Send + Sync + 'static) -> Router
where
    A: Fn(Request) -> Option<Answer> + Send + 'static,
{
    let open = move |_: &Peer, _: Wake| -> Box<dyn Session> {
        Box::new(FakeLeader { ballot, answer: connected() })
    };
    Router::new().route(&[Kind::CoordinatorRequest], Arc::new(open))
}

struct FakeLeader<A> {
    ballot: Ballot,
    answer: A,
}

impl<A: Fn(Request) -> Option<Answer> + Send + 'static> Session for FakeLeader<A> {
    fn handle_batch(
        &mut self,
        _: Micros,
        batch: &mut Batch<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        for asked in batch {
            let request = postcards::decode(asked.payload).expect("a well-formed request");
            if let Some(answer) = (self.answer)(request) {
                let response = postcards::encode(&Response::new(self.ballot, answer));
                envelope::append(out, asked.header.reply(Kind::CoordinatorResponse), &response);
            }
        }
        Ok(())
    }
}
