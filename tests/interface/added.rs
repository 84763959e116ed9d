//! What the client and the testkit have gained since 0.1.6, used as a program could use it.
//!
//! This file only grows. It names only `ramkeep_client`, `ramkeep_testkit`, `std` and `tokio`.
//! Functions that nothing calls need only compile.
