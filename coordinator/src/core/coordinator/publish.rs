//! Passes the leader's messages to servers through the [`Publisher`](crate::core::publishing).

use ramkeep_wire::coordinator::{Answer, TabletState};
use ramkeep_wire::order::OrderCommand;

use super::Coordinator;
use crate::core::publishing::Publication;

impl Coordinator {
    /// Makes later messages wait for the last binding decision.
    pub(super) fn bind(&mut self) {
        if self.leads() {
            self.leader.publisher.bind(self.now, self.last_binding);
        }
    }

    /// Sends a message at once, or when the decisions so far are published.
    pub(super) fn publish(&mut self, message: Publication) {
        if let Some(message) = self.leader.publisher.pass(message) {
            self.deliver(message);
        }
    }

    /// Answers a request that has waited. Servers have confirmed its decision, unless they are down.
    pub(super) fn answer_settled(&mut self, token: u64, answer: Box<Answer>) {
        let may_be_unpublished = match &*answer {
            Answer::Table(table) => {
                table.tablets.iter().any(|tablet| tablet.state != TabletState::Normal)
            }
            Answer::Dropped => true,
            _ => false,
        };
        if may_be_unpublished {
            self.publish(Publication::TableChanged { token, answer });
        } else {
            self.reply(token, *answer);
        }
    }

    pub(super) fn release_published(&mut self) {
        let mut publisher = std::mem::take(&mut self.leader.publisher);
        let before = publisher.published();
        let released = publisher.release(&self.view());
        // The mirrors must learn how far decisions are published.
        self.dirty |= publisher.published() != before;
        self.leader.publisher = publisher;
        released.into_iter().for_each(|message| self.deliver(message));
    }

    fn deliver(&mut self, message: Publication) {
        match message {
            Publication::Order(server, command) => self.send_order(server, command),
            Publication::Enlisted { token, answer, .. } => self.reply_decided(token, *answer),
            Publication::EpochRecorded { token, .. } => {
                self.reply_decided(token, Answer::EpochRecorded);
            }
            Publication::TableChanged { token, answer } => self.reply(token, *answer),
        }
    }

    /// A server cannot report before it knows its id, so its silence does not count until then.
    pub(super) fn excuse_enlisting(&mut self) {
        for server in self.leader.publisher.enlisting() {
            if let Some(watch) = self.leader.detector.watch(server) {
                watch.mark_alive(self.now);
            }
        }
    }

    pub(super) fn feed_mirrors(&mut self) {
        let mut publisher = std::mem::take(&mut self.leader.publisher);
        let parts = publisher.poll_parts(&self.view(), self.ballot(), self.applied);
        self.leader.publisher = publisher;
        for (server, part) in parts {
            self.send_order(server, OrderCommand::Mirror(part));
        }
    }
}
