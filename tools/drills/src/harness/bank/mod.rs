//! Accounts and their audit.

pub(crate) mod hashes;
pub(crate) mod journal;
pub(crate) mod native;
