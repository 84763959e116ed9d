//! The protocol between masters and their standbys (`docs/design/standbys.md`). The store's part is
//! in `store/standby/`.

mod appointing;
mod followed;
mod repair;

pub(crate) use appointing::{Appointer, LogOutline};
pub(crate) use followed::Following;
pub(crate) use repair::{FetchedRepair, Repair};
