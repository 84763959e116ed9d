//! The operator's manual agrees with the binary: its names exist, and its examples run.

mod commands;
mod configuration;
mod examples;
mod help;
mod monitoring;
pub(crate) mod page;
mod sizing;
