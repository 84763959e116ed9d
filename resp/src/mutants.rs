//! The faults that tests can plant in this crate; see [`planted`].

planted::mutants! {
    /// Export and load: a part counts for a root whatever its stamp.
    GATHER_IGNORES_STAMPS = "gather-ignores-stamps",
    /// Export and check: a part that does not fit means damage, although the root may have changed.
    DAMAGE_UNCHECKED = "damage-unchecked",
    /// Load and repair: a key gets its collection although the lease of the parts has had a break.
    STORE_WITHOUT_LEASE = "store-without-lease",
    /// Repair: a key gets the salvaged collection although it has changed meanwhile.
    REPAIR_OVERWRITES = "repair-overwrites",
    /// Collector: parts go because of a change of their key that no disk has yet.
    COLLECT_UNSYNCED = "collect-unsynced",
}
