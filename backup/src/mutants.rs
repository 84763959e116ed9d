//! The faults that tests can plant in this crate; see [`planted`].

planted::mutants! {
    /// Backup: evicts a replica that a standby has borrowed.
    EVICT_LENT_FRAME = "evict-lent-frame",
    /// Backup: acknowledges before the certificate's slot is written.
    ACK_BEFORE_CERTIFICATE = "ack-before-certificate",
    /// Backup: writes the certificate over the one in use, instead of in the other slot.
    CERTIFICATE_IN_PLACE = "certificate-in-place",
    /// Backup: takes bytes of a replication epoch below the one it holds.
    ACCEPT_STALE_EPOCH = "accept-stale-epoch",
    /// Backup: shows copies in progress in its inventory.
    SHOW_INCOMPLETE = "show-incomplete",
    /// Backup: waits out a grant without the margin for another's clock.
    NO_CLOCK_MARGIN = "no-clock-margin",
    /// Backup: answers recovery after a restart without waiting out what it may have granted
    /// before.
    FORGET_GRANTS = "forget-grants",
    /// Backup: answers recovery at once when the master is fenced, not when its grant is over.
    INVENTORY_BEFORE_WAITING = "inventory-before-waiting",
    /// Backup: goes on taking bytes from a master that it has fenced.
    HEAR_FENCED = "hear-fenced",
    /// Connections: neither side checks which server a message is addressed to.
    IGNORE_SERVER_ID = "ignore-server-id",
    /// Backup: frees the replicas of a crashed master at once.
    FREE_THE_CRASHED = "free-the-crashed",
    /// Backup: writes a checkpoint before its bytes are synced.
    CHECKPOINT_BEFORE_CONTENTS = "checkpoint-before-contents",
    /// Backup: after a reboot, believes a certificate slot that is newer than the checkpoint.
    TRUST_UNSYNCED_SLOT = "trust-unsynced-slot",
    /// Backup: marks a checkpoint as final although it acknowledges more.
    ALL_CHECKPOINTS_FINAL = "all-checkpoints-final",
    /// Backup: goes on acknowledging after it has sealed.
    ACK_AFTER_SEAL = "ack-after-seal",
    /// Backup: with `--sync-every 0`, acknowledges before the sync.
    ACK_BEFORE_SYNC = "ack-before-sync",
    /// Backup: frees an inherited replica before the new copy is synced.
    SUPERSEDE_UNSYNCED = "supersede-unsynced",
    /// Backup: counts a checkpoint that a killed process wrote as synced.
    TRUST_INHERITED_CHECKPOINT = "trust-inherited-checkpoint",
    /// Backup: expects a sync to write what a failed sync of an earlier process has left.
    FORGET_FAILED_SYNC = "forget-failed-sync",
    /// Backup: may give the older of two equal copies the newer checkpoint.
    INHERIT_IN_FRAME_ORDER = "inherit-in-frame-order",
    /// Backup: takes more than its disk can write on battery.
    IGNORE_BATTERY = "ignore-battery",
    /// Backup: reuses a freed frame while its contents are still lent.
    REUSE_LENT_FRAME = "reuse-lent-frame",
    /// Backup: reattaches a replica from before a reboot, although it has no checkpoint.
    REATTACH_AFTER_REBOOT = "reattach-after-reboot",
    /// Backup: reports the end of a log as secured before it is synced.
    SECURED_UNSYNCED = "secured-unsynced",
    /// Backup: tells a server that stops that it keeps the replicas, although its directory is lost.
    VOUCH_FOR_ANY_DIRECTORY = "vouch-for-any-directory",
    /// Backup: says so before a sync has shown that its disk still works.
    VOUCH_WITHOUT_A_SYNC = "vouch-without-a-sync",
    /// Backup: does not load a lent replica again whose pages the kernel has taken.
    TRUST_LENT_PAGES = "trust-lent-pages",
    /// Backup: keeps all lent replicas in RAM, although the server has no room for them.
    PIN_BEYOND_ROOM = "pin-beyond-room",
    /// Backup: takes any number of replicas after its disk has failed, although they cannot leave RAM.
    FAILED_DISK_TAKES_ALL_RAM = "failed-disk-takes-all-ram",
}
