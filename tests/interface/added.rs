//! What the client and the testkit have gained since 0.1.1, used as a program could use it.
//!
//! This file only grows. It names only `ramkeep_client`, `ramkeep_testkit`, `std` and `tokio`.
//! Functions that nothing calls need only compile.

#[test]
fn an_inherited_client_has_an_error_of_its_own() {
    assert!(!ramkeep_client::Error::Forked.is_safe_to_repeat());
}
