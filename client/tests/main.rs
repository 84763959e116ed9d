//! The client's integration tests, and the tests of its examples, in one binary.
#![cfg(feature = "shell")]
#![forbid(unsafe_code)]
#![allow(clippy::unwrap_used, reason = "a failed step of a test is its failure")]

// The testkit needs Linux. Elsewhere, the tests take turns on a cluster that runs apart.
#[cfg(not(target_os = "linux"))]
extern crate self as ramkeep_testkit;
#[cfg(not(target_os = "linux"))]
use remote::Cluster;

#[cfg(target_os = "linux")]
mod access;
mod blocking;
#[cfg(target_os = "linux")]
mod common;
#[cfg(target_os = "linux")]
mod environment;
#[cfg(target_os = "linux")]
mod failures;
#[cfg(target_os = "linux")]
mod guest;
#[cfg(target_os = "linux")]
mod logs;
mod membership;
#[cfg(not(target_os = "linux"))]
mod remote;
mod required_locks;
#[cfg(target_os = "linux")]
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
