//! What a master's store promises, shown from outside.
#![allow(clippy::unwrap_used)]

mod calls;
mod calls_model;
mod cleaning;
mod cleaning_model;
mod concurrent;
mod corruption;
mod crowds;
mod direct;
mod durable;
mod expiry;
mod fairness;
mod log;
mod memory;
mod model;
mod overdraft;
mod quotas;
mod ranges;
mod renewal;
mod replay;
mod replay_model;
mod restore;
mod scan;
mod session;
mod shrinking;
mod support;
mod syncing;
mod tablets;
mod transactions;
mod work;
