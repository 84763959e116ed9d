//! The output queue of a subscriber.
//!
//! # Invariants
//! 1. All subscribers of a topic share one copy of a message, and a long message is written to each socket in
//!    pieces. So a message of 16 MiB for 1,000 subscribers takes about 16 MiB of memory, and not 16 GiB.

use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;

use crate::data::{Charge, WorkMemory};
use crate::limits::MAX_UNREAD_MESSAGES;
use crate::protocol::{Protocol, Reply};

const EMPTY_STRING: &str = "$0\r\n\r\n";

/// A message or a confirmation.
#[derive(Debug)]
pub(super) struct SharedPush {
    pub(super) reply: Reply,
    charge: Charge,
}

impl SharedPush {
    /// Creates a push, or returns `None` if the front has no memory for it.
    pub(super) fn new(memory: &WorkMemory, words: Vec<Reply>) -> Option<Rc<Self>> {
        let reply = Reply::Push(words);
        let mut charge = memory.charge();
        charge.resize(reply.memory()).ok()?;
        Some(Rc::new(Self { reply, charge }))
    }

    /// Splits a message into its header words and its payload. Returns `None` for a confirmation.
    fn as_message(&self) -> Option<(&[Reply], &Bytes)> {
        let Reply::Push(words) = &self.reply else { return None };
        let [header @ .., Reply::Bulk(payload)] = &words[..] else { return None };
        Some((header, payload))
    }

    fn message_bytes(&self) -> usize {
        self.as_message().map_or(0, |_| self.charge.bytes())
    }
}

/// The pushes of one subscriber, in order.
#[derive(Debug)]
pub(super) struct UnreadPushes {
    queue: VecDeque<Rc<SharedPush>>,
    of_queue: Charge,
    message_bytes: usize,
    /// The unwritten rest of a long payload. Its push is kept too, so that the memory stays charged.
    begun: Option<(Bytes, Rc<SharedPush>)>,
}

impl UnreadPushes {
    pub(super) fn new(memory: &WorkMemory) -> Self {
        Self { queue: VecDeque::new(), of_queue: memory.charge(), message_bytes: 0, begun: None }
    }

    /// Queues a push. On overflow, clears the queue and returns the reason to close the subscriber.
    pub(super) fn add(
        &mut self,
        memory: &WorkMemory,
        push: Option<&Rc<SharedPush>>,
    ) -> Result<(), &'static str> {
        // The charge for a short message is never refused. So while memory is short, also check the sum of
        // the unread messages.
        let fits = self.of_queue.resize(self.queue_bytes()).is_ok()
            && (!memory.is_short() || memory.charge().resize(self.message_bytes).is_ok());
        let why = match push.filter(|_| fits) {
            Some(push) if self.message_bytes + push.message_bytes() <= MAX_UNREAD_MESSAGES => {
                self.message_bytes += push.message_bytes();
                self.queue.push_back(push.clone());
                return Ok(());
            }
            Some(_) => "it has too many unread messages",
            None => "--work-memory has no room for its messages",
        };
        while self.pop().is_some() {}
        Err(why)
    }

    fn queue_bytes(&self) -> usize {
        self.queue.capacity() * size_of::<Rc<SharedPush>>()
    }

    pub(super) fn pop(&mut self) -> Option<Rc<SharedPush>> {
        let push = self.queue.pop_front()?;
        self.message_bytes -= push.message_bytes();
        if self.queue.is_empty() {
            self.queue.shrink_to(4);
            self.of_queue.force(self.queue_bytes());
        }
        Some(push)
    }

    pub(super) fn write(
        &mut self,
        protocol: Protocol,
        out: &mut Vec<u8>,
        max_bytes: usize,
    ) -> bool {
        let before = out.len();
        self.write_rest(out, max_bytes);
        while out.len() < max_bytes
            && let Some(push) = self.pop()
        {
            let Some((header, payload)) =
                push.as_message().filter(|(_, payload)| payload.len() > max_bytes)
            else {
                push.reply.write(protocol, out);
                continue;
            };
            // The header is encoded with an empty payload, whose length is then replaced. So the
            // payload is never copied whole.
            Reply::Push([header, &[Bytes::new().into()]].concat()).write(protocol, out);
            out.truncate(out.len() - EMPTY_STRING.len());
            out.extend(format!("${}\r\n", payload.len()).bytes());
            self.begun = Some((payload.clone(), push));
            self.write_rest(out, max_bytes);
        }
        out.len() > before
    }

    /// Continues a partly written payload, until it ends or `out` has `max_bytes`.
    pub(super) fn write_rest(&mut self, out: &mut Vec<u8>, max_bytes: usize) {
        if let Some((rest, _)) = &mut self.begun {
            out.extend_from_slice(
                &rest.split_to(rest.len().min(max_bytes.saturating_sub(out.len()))),
            );
        }
        if self.begun.take_if(|(rest, _)| rest.is_empty()).is_some() {
            out.extend(b"\r\n");
        }
    }
}
