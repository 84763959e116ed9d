//! The operator's manual agrees with the binary: its names exist, and its examples run.

mod commands;
mod configuration;
mod examples;
mod help;
mod monitoring;
mod page;
mod sizing;
