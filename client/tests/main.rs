//! The client's integration tests, and the tests of its examples, in one binary.
#![cfg(feature = "shell")]
#![forbid(unsafe_code)]
#![allow(clippy::unwrap_used, reason = "a failed step of a test is its failure")]

mod common;
mod environment;
mod failures;
mod guest;
mod membership;
mod required_locks;
mod session;
mod transactions;

#[path = "../examples"]
#[allow(dead_code, reason = "no test calls the `main` of an example")]
mod examples {
    mod cache;
    mod compare_and_swap;
    mod counter;
    mod lock;
    mod rate_limiter;
    mod sessions;
}
