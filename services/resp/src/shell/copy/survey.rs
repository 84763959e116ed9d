//! Finds out where a source has its keys: on which nodes, and in which databases.
//!
//! # Invariants
//! 1. Keys that a copy cannot reach are an error or a warning, never a success with fewer keys.
//! 2. A source may refuse `INFO`. Only a replica must answer it, to show that it has its master's data.

use bytes::Bytes;

use super::node_info::NodeInfo;
use super::reading::field;
use super::source::{RedisLink, RedisSource, request};
use crate::commands::excerpt;
use crate::limits::DATABASES;
use crate::protocol::Reply;

/// Maximum number of databases that are probed if the source does not list them.
const MAX_PROBED_DATABASES: u32 = 65_536;

/// A Redis process whose keys are copied.
pub(super) struct SourceNode {
    pub(super) source: RedisSource,
    pub(super) databases: Vec<u8>,
    /// Its state before the copy.
    pub(super) info: NodeInfo,
}

/// Discovers the nodes of a source, and connects to each, so that few copies fail halfway.
pub(super) async fn survey(source: &RedisSource) -> Result<Vec<SourceNode>, String> {
    let mut link = source.connect().await?;
    let info = NodeInfo::read(&mut link).await?;
    if info.field("ramkeep_version").is_some() {
        return Err("the source is a front of Ramkeep; run `ramkeep snapshot create DIR` on its cluster, and \
                    `ramkeep snapshot restore DIR` on this one".to_owned());
    }
    refuse_a_sentinel(&mut link, &info).await?;
    // The list of databases is incomplete too, until the source has all its data.
    info.check_loaded()?;
    let databases = match source.db {
        Some(db) => vec![db],
        None => databases(&mut link, &info).await?,
    };
    let sources = if source.is_only_node {
        vec![source.clone()]
    } else {
        masters(&mut link, source, &info).await?
    };
    drop(link);
    let mut nodes = Vec::new();
    for source in sources {
        let mut link = source.connect().await?;
        let info = NodeInfo::read(&mut link).await?;
        info.check_loaded()?;
        info.check_synced(&mut link).await?;
        nodes.push(SourceNode { source, databases: databases.clone(), info });
    }
    Ok(nodes)
}

/// Fails for a Sentinel: it has no keys, and its masters may need other credentials.
async fn refuse_a_sentinel(link: &mut RedisLink, info: &NodeInfo) -> Result<(), String> {
    let masters = match link.reply_to(request("SENTINEL MASTERS", [])).await? {
        Reply::Array(masters) => masters,
        _ if info.text.contains("_mode:sentinel") => Vec::new(),
        _ => return Ok(()),
    };
    let mut why = "the source is a Sentinel, which has no keys; copy from its master".to_owned();
    for master in masters {
        let [name, ip, port] =
            ["name", "ip", "port"].map(|name| excerpt(&field(&master, name).unwrap_or_default()));
        why += &format!("; {name} is at {ip}:{port}");
    }
    Err(why)
}

/// The databases that may have keys.
async fn databases(link: &mut RedisLink, info: &NodeInfo) -> Result<Vec<u8>, String> {
    // Each node of a cluster lists only its own databases.
    let is_listed = info.text.contains("# Keyspace") && !info.is_of_cluster();
    let number = |line: &str| line.strip_prefix("db")?.split_once(":keys=")?.0.parse().ok();
    let all = if is_listed {
        info.text.lines().filter_map(number).collect()
    } else {
        probe_databases(link).await?
    };
    let fitting = |db: u32| {
        let fitting = u8::try_from(db).ok().filter(|db| *db < DATABASES);
        fitting.ok_or_else(|| {
            let last = DATABASES - 1;
            format!(
                "Redis has keys in database {db}, and Ramkeep has only the databases 0 to {last}; swap it with \
                 an empty one of those, as in `SWAPDB {db} {last}`, or copy the others one by one, as in \
                 redis://HOST/0"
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
    info: &NodeInfo,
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
        return Err("the source is a node of a Redis Cluster in which no master has slots, so it serves no keys; \
                    give the URL of a cluster that works".to_owned());
    }
    for master in &masters {
        let failed = |why| {
            format!(
                "a master of the Redis Cluster fails: {why}; mend that, or send the others `CONFIG SET \
                 cluster-allow-reads-when-down yes` and {ALONE}"
            )
        };
        master.connect().await.map_err(failed)?;
    }
    Ok(masters)
}

/// Detects a Redis Cluster node. Only such a node refuses to read keys of two slots at once.
async fn is_cluster(link: &mut RedisLink, info: &NodeInfo) -> Result<bool, String> {
    let refusal = link.text_of("EXISTS a b").await?.err().unwrap_or_default();
    let has_slots = ["CROSSSLOT", "MOVED", "CLUSTERDOWN"].map(|word| refusal.starts_with(word));
    Ok(info.is_of_cluster() || has_slots.contains(&true))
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
