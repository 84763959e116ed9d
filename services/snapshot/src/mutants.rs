//! The faults that tests can plant in this crate; see [`planted`].

planted::mutants! {
    /// Snapshot: masters pause one after another, each only until it has answered.
    CUT_ONE_BY_ONE = "cut-one-by-one",
    /// Snapshot: a cut counts although the tablet map has changed meanwhile.
    CUT_IGNORES_MAP = "cut-ignores-map",
    /// Snapshot: segments are stored without verifying their checksums.
    EXPORT_UNVERIFIED = "export-unverified",
    /// Snapshot: the reader takes entries from before a tablet's takeover.
    READER_IGNORES_TAKEOVER = "reader-ignores-takeover",
    /// Snapshot: the reader skips tombstones.
    READER_IGNORES_TOMBSTONES = "reader-ignores-tombstones",
    /// Snapshot: the reader leaves out the changes of keys that are still locked.
    READER_IGNORES_LOCKS = "reader-ignores-locks",
    /// Restore: objects keep their versions in the place of any table, whatever its origin.
    RESTORE_TRUSTS_NAME = "restore-trusts-name",
    /// Restore: a dropped table counts as if it had never existed.
    RESTORE_FORGETS_DROPS = "restore-forgets-drops",
}
