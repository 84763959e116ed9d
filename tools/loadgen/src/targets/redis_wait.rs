//! What a write to a Redis waits for, as commands and the check of their reply.

use std::time::Duration;

use ramkeep_resp::protocol::Reply;
use ramkeep_wire::plural;

use super::redis_connection::EncodedCommands;

/// The confirmation that ends a write.
#[derive(Clone, Copy)]
pub(crate) struct RedisWait {
    pub(crate) replicas: u8,
    /// Whether the replicas must have synced the write. The primary's disk is left out, because
    /// Ramkeep too waits only for the disks of its backups.
    pub(crate) is_synced: bool,
}

impl RedisWait {
    pub(super) fn encode(self, deadline: Duration) -> EncodedCommands {
        let replicas = self.replicas.to_string();
        let millis = deadline.as_millis().max(1).to_string();
        let mut commands = EncodedCommands::of(&[b"WAIT", replicas.as_bytes(), millis.as_bytes()]);
        if self.is_synced {
            // `WAITAOF` alone would take a second. Its question reaches a replica together with the
            // write, so the answer lacks the sync, and the replica reports only once a second unasked.
            commands.push(&[b"WAITAOF", b"0", replicas.as_bytes(), millis.as_bytes()]);
        }
        commands
    }

    /// Why the reply does not confirm the writes, if it does not.
    pub(super) fn error_in(self, reply: &Reply) -> Option<String> {
        let wanted = self.replicas;
        // `WAITAOF` counts the primary first, and then the replicas.
        let count = if let Reply::Array(counts) = reply { counts.last() } else { Some(reply) };
        let mut error = match count {
            Some(Reply::Integer(replicas)) if *replicas >= i64::from(wanted) => return None,
            Some(Reply::Integer(replicas)) => format!(
                "only {} confirmed a write in time, but --wait asks for {wanted}",
                plural::count(replicas, "replica")
            ),
            Some(Reply::Error(why)) => why.trim_end().to_owned(),
            _ => "the reply to WAIT is no number".to_owned(),
        };
        if self.is_synced {
            error += "; --wait-aof needs Redis 7.2 or later, and replicas with `appendonly yes`";
        }
        Some(error)
    }
}

#[cfg(test)]
#[test]
fn only_the_disks_of_replicas_confirm_a_synced_write() {
    let wait = RedisWait { replicas: 2, is_synced: true };
    let error = |counts: [i64; 2]| wait.error_in(&Reply::Array(counts.map(Reply::Integer).into()));
    assert_eq!(error([0, 2]), None);
    assert!(error([1, 1]).unwrap().starts_with("only 1 replica confirmed"));
}
