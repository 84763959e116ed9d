//! Finds out where a source has its keys: on which nodes, and in which databases.
//!
//! # Invariants
//! 1. Keys that a copy cannot reach are an error or a warning, never a success with fewer keys.
//! 2. `INFO` only saves requests. A source may refuse it.

use bytes::Bytes;

use super::reading::words;
use super::source::{RedisLink, RedisSource, request};
use crate::limits::DATABASES;
use crate::protocol::Reply;

/// Maximum number of databases that are probed if the source does not list them.
const MAX_PROBED_DATABASES: u32 = 65_536;

/// A Redis process whose keys are copied.
pub(super) struct SourceNode {
    pub(super) source: RedisSource,
    pub(super) databases: Vec<u8>,
}

/// Discovers the nodes of a source, and connects to each, so that few copies fail halfway.
pub(super) async fn survey(source: &RedisSource) -> Result<Vec<SourceNode>, String> {
    let mut link = source.connect().await?;
    let info = link.text_of("INFO").await?.unwrap_or_default();
    if info.contains("ramkeep_version:") {
        return Err("the source is a front of Ramkeep; take a snapshot of its cluster".to_owned());
    }
    refuse_a_sentinel(&mut link, &info).await?;
    let databases = match source.db {
        Some(db) => vec![db],
        None => databases(&mut link, &info).await?,
    };
    let sources = if source.is_only_node {
        vec![source.clone()]
    } else {
        masters(&mut link, source, &info).await?
    };
    let node = |source| SourceNode { source, databases: databases.clone() };
    Ok(sources.into_iter().map(node).collect())
}

impl RedisLink {
    /// The text of a reply, or the error that Redis gives instead.
    async fn text_of(&mut self, command: &str) -> Result<Result<String, String>, String> {
        Ok(match self.reply_to(request(command, [])).await? {
            Reply::Error(why) => Err(why),
            Reply::Bulk(text) => Ok(String::from_utf8_lossy(&text).into_owned()),
            _ => Ok(String::new()),
        })
    }
}

/// Fails for a Sentinel: it has no keys, and its masters may need other credentials.
async fn refuse_a_sentinel(link: &mut RedisLink, info: &str) -> Result<(), String> {
    let masters = match link.reply_to(request("SENTINEL MASTERS", [])).await? {
        Reply::Array(masters) => masters,
        _ if info.contains("_mode:sentinel") => Vec::new(),
        _ => return Ok(()),
    };
    let mut why = "the source is a Sentinel, which has no keys; copy from its master".to_owned();
    for master in masters {
        let fields = words(master)?;
        let field = |name: &str| {
            let pair = fields.as_chunks::<2>().0.iter().find(|pair| pair[0] == name);
            String::from_utf8_lossy(pair.map_or(&b"?"[..], |pair| &pair[1]))
        };
        why += &format!("; {} is at {}:{}", field("name"), field("ip"), field("port"));
    }
    Err(why)
}

/// The databases that may have keys.
async fn databases(link: &mut RedisLink, info: &str) -> Result<Vec<u8>, String> {
    // Each node of a cluster lists only its own databases.
    let is_listed = info.contains("# Keyspace") && !info.contains("cluster_enabled:1");
    let number = |line: &str| line.strip_prefix("db")?.split_once(":keys=")?.0.parse().ok();
    let all = if is_listed {
        info.lines().filter_map(number).collect()
    } else {
        probe_databases(link).await?
    };
    let fitting = |db: u32| {
        let fitting = u8::try_from(db).ok().filter(|db| *db < DATABASES);
        fitting.ok_or_else(|| {
            format!(
                "Redis has keys in database {db}, and Ramkeep has {DATABASES} databases; name one \
                 in the URL"
            )
        })
    };
    all.into_iter().map(fitting).collect()
}

/// Finds the selectable databases. Beyond Ramkeep's range, only the first with keys is returned.
async fn probe_databases(link: &mut RedisLink) -> Result<Vec<u32>, String> {
    let mut all = vec![0];
    for db in 1..MAX_PROBED_DATABASES {
        match link.text_of(&format!("SELECT {db}")).await? {
            Err(why) if why.starts_with("NOPERM") => {
                return Err(format!(
                    "Redis refuses SELECT, so other databases may have keys too: {why}; name the \
                     database in the URL, as in redis://HOST/0"
                ));
            }
            Err(_) => break,
            Ok(_) if db < DATABASES.into() => all.push(db),
            Ok(_) => {
                let (keys, next) = link.page(request("SCAN", []), 0).await?;
                if !keys.is_empty() || next.is_some() {
                    all.push(db);
                    break;
                }
            }
        }
    }
    Ok(all)
}

/// The masters of a Redis Cluster, or else the source itself.
async fn masters(
    link: &mut RedisLink,
    source: &RedisSource,
    info: &str,
) -> Result<Vec<RedisSource>, String> {
    const ALONE: &str = "copy each master with --only-this-node";
    let nodes = match link.text_of("CLUSTER NODES").await? {
        Ok(nodes) => nodes,
        Err(why) if is_cluster(link, info).await? => {
            return Err(format!(
                "the source is a node of a Redis Cluster, and refuses to name the others: {why}; \
                 {ALONE}"
            ));
        }
        Err(_) => return Ok(vec![source.clone()]),
    };
    let masters = Vec::from_iter(nodes.lines().filter_map(|line| master(line, source)));
    if masters.is_empty() {
        return Err(format!(
            "the source is a node of a Redis Cluster in which no master has slots; {ALONE}"
        ));
    }
    for master in &masters {
        let failed =
            |why| format!("a master of the Redis Cluster fails: {why}; mend that, or {ALONE}");
        master.connect().await.map_err(failed)?;
    }
    Ok(masters)
}

/// Detects a Redis Cluster node. Only such a node refuses to read keys of two slots at once.
async fn is_cluster(link: &mut RedisLink, info: &str) -> Result<bool, String> {
    let refusal = link.text_of("EXISTS a b").await?.err().unwrap_or_default();
    let has_slots = ["CROSSSLOT", "MOVED", "CLUSTERDOWN"].map(|word| refusal.starts_with(word));
    Ok(info.contains("cluster_enabled:1") || has_slots.contains(&true))
}

/// The node in a line of `CLUSTER NODES`, if it is a master with slots:
/// `ID IP:PORT@BUS[,HOSTNAME[,...]] FLAGS MASTER PING PONG EPOCH LINK SLOTS...`
fn master(line: &str, asked: &RedisSource) -> Option<RedisSource> {
    let [_, address, flags, _, _, _, _, _, _, ..] = Vec::from_iter(line.split(' '))[..] else {
        return None;
    };
    let mut node = asked.clone();
    if !flags.contains("myself") {
        let (ip, port) = address.split('@').next()?.rsplit_once(':')?;
        let name = address.split(',').nth(1).filter(|name| !name.is_empty());
        node.host = name.unwrap_or(ip).to_owned();
        // A node without a port fails when it is dialled.
        node.port = port.parse().unwrap_or(0);
    }
    flags.contains("master").then_some(node)
}

/// Whether the source knows times to live of fields, as Redis does from 7.4 on.
pub(super) async fn has_expiring_fields(link: &mut RedisLink) -> Result<bool, String> {
    let query = request("HTTL key FIELDS 1", [&Bytes::from("field")]);
    Ok(match link.reply_to(query).await? {
        Reply::Error(why) => !why.to_ascii_lowercase().contains("unknown command"),
        _ => true,
    })
}
