//! The faults that tests can plant in this crate; see [`planted`].

planted::mutants! {
    /// Server: returns its leases when it leaves, and goes on answering reads.
    LEAVE_WITHOUT_FENCE = "leave-without-fence",
    /// Server: an order under an old ballot is carried out.
    OBEY_OLD_BALLOTS = "obey-old-ballots",
    /// Server: follows a rescued group that has lost a decision on which it has acted.
    FOLLOW_ANY_LINEAGE = "follow-any-lineage",
    /// Server: a replaced connection to a backup is kept as current.
    KEEP_OLD_LINK = "keep-old-link",
    /// Server: confirms a server list before the backup has fenced its crashed servers.
    KNOW_BEFORE_FENCING = "know-before-fencing",
    /// Server: a recovery is not told that a fetch was lost.
    FORGET_LOST_FETCH = "forget-lost-fetch",
    /// Server: it goes on after it was declared crashed.
    OUTLIVE_THE_DECISION = "outlive-the-decision",
    /// Server: decides a transaction by votes that are not durable yet.
    BELIEVE_EARLY_VOTES = "believe-early-votes",
    /// Server: commits an abandoned transaction whose primary lock is on no disk.
    COMMIT_UNSYNCED_LOCK = "commit-unsynced-lock",
    /// Waits: a master without its lease says that a key is unchanged.
    WAIT_WITHOUT_LEASE = "wait-without-lease",
    /// Server: stops with the last copy of its log in its memory.
    STOP_WITHOUT_SAVING = "stop-without-saving",
    /// Server: goes by its wall clock, however far that is from the cluster's time.
    TRUST_WALL_CLOCK = "trust-wall-clock",
}
