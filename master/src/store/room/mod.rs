//! Memory accounting: the free bytes for objects (the *room*), the log's limit on segments, and the
//! quotas of tables.

mod account;
mod allowance;
mod need;
mod overdraft;
mod quotas;

pub(super) use account::{Account, CLEANER_RESERVE, MIN_SEGMENTS, charged_len};
pub(super) use allowance::WriteId;
pub(super) use need::MemoryNeed;
pub(super) use overdraft::Overdraft;
pub(super) use quotas::CountedObject;
pub(super) use quotas::{Quotas, width};
