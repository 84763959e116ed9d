//! The files that show which role a directory belongs to. A process creates no files in a directory
//! of the other role.

/// In a coordinator's directory, from its first start on.
pub const JOURNAL: &str = "journal";
/// In the directory of a server with a backup, from its first start on.
pub const FRAMES: &str = "frames";
/// In the directory of a server that has kept a mirror of the journal.
pub const MIRROR: &str = "mirror";
