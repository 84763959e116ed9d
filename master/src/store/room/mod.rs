//! The room in a master's memory: how many bytes are left for objects, how many segments the log may
//! have, and what each table may take.

mod account;
mod limits;
mod need;
mod overdraft;
mod quotas;
mod resident;
mod write_rate;

pub(super) use account::{Account, LEAST_SEGMENTS, stays};
pub(super) use need::Need;
pub(super) use overdraft::Overdraft;
pub(super) use quotas::CountedObject;
pub(super) use quotas::{Quotas, width};
pub(super) use write_rate::WriteRate;
