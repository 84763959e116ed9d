//! Data operations: batches of items in one envelope, answered by batches of items.
//!
//! Each file draws the layout that it reads and writes.

mod addition;
mod attributes;
mod dated;
mod error;
mod feed;
mod range;
mod request;
mod response;
mod scan;
mod usage;
mod wait;

pub use addition::Addition;
pub use attributes::Attributes;
pub use dated::ReadDates;
pub use error::DataError;
pub use feed::{ChangesRequest, FeedChange, FeedCursor, FollowAnswer, FollowRequest};
pub use range::{CountRequest, HashRanges, RangeCount, RangeHeader, RangeRequest, SortedObject};
pub use request::{
    ITEM_HEADER_LEN, Item, Items, Op, REQUEST_HEADER_LEN, RejectRules, begin_request, flags,
    item_len, set_count, set_lease,
};
pub use response::{RESPONSE_ITEM_LEN, ResponseItem, Status};
pub use scan::{ScanBounds, ScanCursor, ScanObject};
pub use usage::{Departure, DepartureCause, EvictionTask, TableCounts, TableUsage, UsageRequest};
pub use wait::KeyWait;
