//! The `INFO` of a Redis, and whether it shows that this Redis has all its data.

use super::reading::field;
use super::source::RedisLink;

/// The reply to `INFO`.
pub(super) struct NodeInfo {
    /// It is empty if the source refuses the command.
    pub(super) text: String,
}

impl NodeInfo {
    pub(super) async fn read(link: &mut RedisLink) -> Result<Self, String> {
        Ok(Self { text: link.text_of("INFO").await?.unwrap_or_default() })
    }

    pub(super) fn field(&self, name: &str) -> Option<&str> {
        self.text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
    }

    /// The value of a field that is a count, or 0 without one.
    pub(super) fn count(&self, name: &str) -> u64 {
        self.field(name).and_then(|text| text.parse().ok()).unwrap_or(0)
    }

    pub(super) fn is_of_cluster(&self) -> bool {
        self.field("cluster_enabled") == Some("1")
    }

    /// Fails if the source still reads its data from a file or from its master. Without `INFO`, its
    /// other commands say so.
    pub(super) fn check_loaded(&self) -> Result<(), String> {
        match self.field("loading") {
            Some("1") => {
                Err("the source is still loading its data; wait until its INFO shows loading:0"
                    .to_owned())
            }
            _ => Ok(()),
        }
    }

    /// Fails for a replica that may lack writes of its master. One that has never synced answers as an
    /// empty Redis does.
    pub(super) async fn check_synced(&self, link: &mut RedisLink) -> Result<(), String> {
        match self.field("master_link_status") {
            Some("up") => Ok(()),
            Some(_) => {
                let [host, port] = ["master_host", "master_port"].map(|name| self.field(name).unwrap_or("?"));
                Err(format!(
                    "the source is a replica that is not in sync with its master; copy from that master at \
                     {host}:{port}, or wait until the replica's INFO shows master_link_status:up. If the master is \
                     lost, and the replica's data is what you want, send the replica `REPLICAOF NO ONE`"
                ))
            }
            None if self.field("role").is_none() && is_replica(link).await? => Err(
                "the source is a replica and refuses INFO, so it may not be in sync with its master; copy from \
                 that master, or as a user who may run INFO"
                    .to_owned(),
            ),
            None => Ok(()),
        }
    }
}

/// Every user may run `HELLO`, which Redis has from 6.0 on.
async fn is_replica(link: &mut RedisLink) -> Result<bool, String> {
    let role = link.inquire("HELLO 2").await?.ok().and_then(|hello| field(&hello, "role"));
    Ok(role.is_some_and(|role| role == "replica"))
}
