//! The faults that tests can plant in this crate; see [`planted`].

planted::mutants! {
    /// Client: retries a mutation that may have been applied under a new rpc id.
    RETRY_AS_ANOTHER_CALL = "retry-as-another-call",
    /// Client: does not validate the reads of a read-only transaction.
    SKIP_VALIDATION = "skip-validation",
    /// Client: drops the commit records of a transaction while some of its keys may still be locked.
    FORGET_BEFORE_DURABLE = "forget-before-durable",
    /// Client: a forked child uses the client that it has inherited.
    CHILD_USES_CLIENT = "child-uses-client",
    /// Locks: a holder renews the key although another client holds the lock.
    RENEW_ANY_VERSION = "renew-any-version",
    /// Locks: a newcomer takes a free lock although others wait for it.
    LOCK_SKIPS_QUEUE = "lock-skips-queue",
    /// Locks: a commit trusts the guard of a lock that it requires, and does not check the key.
    COMMIT_TRUSTS_GUARD = "commit-trusts-guard",
    /// Groups: removes entries from the roster although their members live.
    UNLIST_THE_LIVING = "unlist-the-living",
    /// Client: a batch that follows a restore keeps the results that it has from the old table.
    BATCH_MIXES_TABLES = "batch-mixes-tables",
    /// Client: decides a fast commit before its votes are synced.
    DECIDE_UNCONFIRMED = "decide-unconfirmed",
    /// Client: an attempt without changes does not validate an object that it has only assumed.
    ASSUMPTION_UNCHECKED = "assumption-unchecked",
    /// Client: a transaction fails because of an add, although what it has read has changed.
    FAILED_ADD_TRUSTS_READS = "failed-add-trusts-reads",
}
