//! The rig that all tests of the master share.
//!
//! A [`Rig`] is a whole master with a clock and fake backups. A test of the store alone needs
//! neither: it takes a [`store()`], talks to it over a [`Connection`], and plays replication with
//! [`make_durable`].

mod backup;
mod connection;
mod durable;
mod log;
mod master;
mod pages;
mod recovery;
mod replay;
mod standby;
mod store;

pub(crate) use backup::*;
pub(crate) use connection::*;
pub(crate) use durable::*;
pub(crate) use log::*;
pub(crate) use master::*;
pub(crate) use pages::*;
pub(crate) use recovery::*;
pub(crate) use replay::*;
pub(crate) use standby::*;
pub(crate) use store::*;
