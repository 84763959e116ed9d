//! The process: real files, real sockets, and servers made of threads of this test.
#![cfg(feature = "shell")]

mod alone;
mod group;
#[allow(unreachable_pub, reason = "a module of a test")]
mod machines;
#[allow(unreachable_pub, reason = "a module of a test")]
mod server;
