//! The faults that tests can plant in this crate; see [`planted`].

planted::mutants! {
    /// Export and load: a part counts for a root whatever its stamp.
    GATHER_IGNORES_STAMPS = "gather-ignores-stamps",
    /// Export and check: a part that does not fit means damage, although the root may have changed.
    DAMAGE_UNCHECKED = "damage-unchecked",
    /// Load and repair: a key gets its collection although the lease of the parts has lapsed.
    STORE_WITHOUT_LEASE = "store-without-lease",
    /// Repair: a key gets the salvaged collection although it has changed meanwhile.
    REPAIR_OVERWRITES = "repair-overwrites",
    /// Collector: parts go because of a change of their key that no disk has yet.
    COLLECT_UNSYNCED = "collect-unsynced",
    /// Collector: parts go although their key uses them.
    COLLECT_USED = "collect-used",
    /// Front: part 0 of a renamed collection names its former key.
    RENAME_UNREGISTERED = "rename-unregistered",
    /// Front: part 0 keeps its first bound, however many parts the collection gets.
    BOUND_UNREGISTERED = "bound-unregistered",
    /// Front: a split leaves its last node whatever entries remain.
    UNEVEN_SPLIT = "uneven-split",
    /// Front: a limit that Redis lacks is an ordinary error, so its `MULTI` or script keeps its other changes.
    LIMIT_KEEPS_CHANGES = "limit-keeps-changes",
    /// Front: a batch goes on although one of its commands has dropped their collection.
    BATCH_DROPS_CHANGES = "batch-drops-changes",
    /// Front: a cached node is used whatever its stamp.
    CACHE_IGNORES_STAMPS = "cache-ignores-stamps",
    /// Front: a part with another stamp means damage, although its key may have changed.
    LATE_PART_UNCHECKED = "late-part-unchecked",
    /// Front: `EXEC` does not compare the stamps of watched keys.
    WATCH_UNCHECKED = "watch-unchecked",
    /// Front: the fields of hashes expire by the front's clock.
    FIELDS_FOLLOW_FRONT = "fields-follow-front",
    /// Front: a read that finds a field overdue does not write that into the hash.
    FIELD_EXPIRY_UNRECORDED = "field-expiry-unrecorded",
    /// Front: `EXEC` does not look whether a field of a watched hash has expired.
    WATCH_IGNORES_FIELDS = "watch-ignores-fields",
    /// Front: the commands of a pipeline take effect in any order.
    PIPELINES_UNORDERED = "pipelines-unordered",
    /// Front: reads count as of one instant although a key has changed meanwhile.
    EVERY_READ_SETTLED = "every-read-settled",
    /// Pub/sub: a front goes on although messages are missing.
    GAP_UNNOTICED = "gap-unnoticed",
    /// Pub/sub: a subscription is confirmed before the front has read the log's end.
    SUBSCRIBE_WITHOUT_READ = "subscribe-without-read",
    /// Blocking: an element is dropped if its client has left during the commit.
    NO_PUT_BACK = "no-put-back",
    /// Blocking: a client that leaves its wait list does not wake the next.
    TURN_NOT_PASSED = "turn-not-passed",
    /// Blocking: the deadline ends a commit that may have an element.
    POP_ENDS_AT_DEADLINE = "pop-ends-at-deadline",
}
