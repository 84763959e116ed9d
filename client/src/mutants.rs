//! The faults that tests can plant in this crate; see [`planted`].

planted::mutants! {
    /// Client: what may have been applied goes out again as another call.
    RETRY_AS_ANOTHER_CALL = "retry-as-another-call",
}
