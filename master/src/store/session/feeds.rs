//! Opens and releases the feeds of prefixes, and answers with their changes. A page is shown when the log is durable up to
//! the moment at which it was made (rule `every-change-or-reset`).

use ramkeep_wire::data::{ChangesRequest, FollowAnswer, FollowRequest, Item, Status};
use ramkeep_wire::envelope::Header;
use ramkeep_wire::limits::{MAX_KEY, MAX_TABLETS_PER_TABLE};
use ramkeep_wire::{KeyHash, postcards};

use super::batch::OperationBatch;
use super::replies::response;
use crate::log::Visibility;
use crate::state::{OpenWait, RefusedOp, WaitSubject, are_valid_ranges};

const INVALID: RefusedOp = RefusedOp(Status::Invalid);
/// Maximum ranges per request. Tablets can split while a client goes from master to master.
const MAX_RANGES: usize = 4 * MAX_TABLETS_PER_TABLE;

impl OperationBatch<'_> {
    pub(super) fn follow(&mut self, reply: &Header, item: &Item<'_>) -> Result<(), RefusedOp> {
        let request: FollowRequest = postcards::decode(item.value).or(Err(INVALID))?;
        let table = item.table;
        if request.hashes.is_empty() {
            let waits = &mut self.writer.as_mut().expect("it is locked").waits;
            waits.release_feed(table, &request.prefix, self.waits);
            let released = response(item.id, Status::Ok, &[]);
            self.output.put(Visibility::UNCONDITIONAL, false, reply, &released);
            return Ok(());
        }
        if request.prefix.len() > MAX_KEY || !are_valid_ranges(&request.hashes, MAX_RANGES) {
            return Err(INVALID);
        }
        self.tablets.served(table, &[], request.hashes[0].0)?;
        // A feed that began during a handover would not end with it.
        if self.tablets.is_frozen(table, KeyHash(0), KeyHash(u64::MAX)) {
            return Err(RefusedOp(Status::RetryLater));
        }
        let feeds = &mut self.writer.as_mut().expect("it is locked").waits.feeds;
        let cursor = feeds.follow(table, &request.prefix, &self.waits.feed_share);
        let cursor = cursor.ok_or(RefusedOp(Status::OutOfMemory))?;
        let (_, others) = self.tablets.divide(table, &request.hashes);
        let answer = postcards::encode(&FollowAnswer { cursor, others });
        let opened = response(item.id, Status::Ok, &answer);
        self.output.put(Visibility::UNCONDITIONAL, false, reply, &opened);
        Ok(())
    }

    pub(super) fn wait_for_changes(
        &mut self,
        reply: &Header,
        item: &Item<'_>,
    ) -> Result<(), RefusedOp> {
        let request: ChangesRequest = postcards::decode(item.value).or(Err(INVALID))?;
        let feeds = &mut self.writer.as_mut().expect("it is locked").waits.feeds;
        feeds.resume(item.table, &request.prefix, &self.waits.feed_share);
        let subject = WaitSubject::Feed(request);
        self.answer_or_park(reply, item, KeyHash::from_prefix(item.key), subject)
    }

    /// Answers a wait for a feed, unless it has neither ended nor a change. Returns whether it did.
    ///
    /// A master that has lost the table knows no cursor, so it needs no check of its tablets.
    pub(super) fn answer_feed_wait(
        &mut self,
        open: &OpenWait,
        request: &ChangesRequest,
        has_ended: bool,
    ) -> bool {
        let writer = self.writer.as_mut().expect("it is locked");
        let durable = self.store.durability().visibility(writer.log().appended_position());
        planted::hook!(FEED_BEFORE_DURABLE => let durable = Visibility::UNCONDITIONAL);
        let (status, page, visibility) = match writer.waits.feeds.page(open.table, request) {
            None => (Status::Absent, &[][..], Visibility::UNCONDITIONAL),
            Some([]) if !has_ended => return false,
            Some([]) => (Status::Ok, &[][..], Visibility::UNCONDITIONAL),
            Some(page) => (Status::Ok, page, durable),
        };
        self.output.put(visibility, false, &open.reply, &response(open.id, status, page));
        true
    }
}
