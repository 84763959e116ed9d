//! Finds what a copy leaves behind although every key is copied: settings, code, users, and evicted keys.

use std::collections::BTreeSet;

use bytes::Bytes;
use ramkeep_client::Error;

use super::node_info::NodeInfo;
use super::reading::{field, words};
use super::source::RedisLink;
use crate::commands::excerpt;
use crate::core::{EventClasses, table_name};
use crate::protocol::Reply;
use crate::shell::Front;

/// What the cluster lacks after a copy.
#[derive(Debug, Default)]
pub struct CopyOmissions {
    /// A sentence for each thing of the source that is not a key, with advice if there is any.
    pub left_behind: BTreeSet<String>,
    /// The keys that the source has evicted during the copy. It may have read some of them before.
    pub evicted_by_source: u64,
    /// The keys that the cluster has evicted from the copied databases meanwhile.
    pub evicted_by_cluster: u64,
}

/// A kind of thing that a source lists with one command.
struct SourceFeature {
    command: &'static str,
    /// The sentence for the command's reply, unless the source has no such thing.
    describe: fn(Reply) -> Option<String>,
}

const FEATURES: [SourceFeature; 4] = [
    SourceFeature { command: "FUNCTION LIST", describe: functions },
    SourceFeature { command: "MODULE LIST", describe: modules },
    SourceFeature { command: "ACL USERS", describe: users },
    SourceFeature { command: "CONFIG GET notify-keyspace-events", describe: notifications },
];

fn joined(names: impl IntoIterator<Item = Bytes>) -> Option<String> {
    // Sorted, so that all masters of a Redis Cluster give the same sentence.
    let names = BTreeSet::from_iter(names.into_iter().map(|name| excerpt(&name)));
    (!names.is_empty()).then(|| Vec::from_iter(names).join(", "))
}

/// The values that the items of a list have in the field `name`.
fn names_in(list: Reply, name: &'static str) -> Option<String> {
    let Reply::Array(items) = list else { return None };
    joined(items.iter().filter_map(|item| field(item, name)))
}

fn functions(list: Reply) -> Option<String> {
    let names = names_in(list, "library_name")?;
    Some(format!(
        "libraries of functions are not copied: {names}; Ramkeep has no FCALL, so send their code with EVAL"
    ))
}

fn modules(list: Reply) -> Option<String> {
    let names = names_in(list, "name")?;
    Some(format!(
        "modules are not copied, nor their indexes: {names}; Ramkeep has none of their commands"
    ))
}

fn users(list: Reply) -> Option<String> {
    let names = joined(words(list).ok()?.into_iter().filter(|name| name != "default"))?;
    Some(format!(
        "users are not copied: {names}; make them with `ramkeep resp password` and `ramkeep grant`"
    ))
}

fn notifications(setting: Reply) -> Option<String> {
    let letters = words(setting).ok()?.pop().filter(|letters| !letters.is_empty())?;
    let advice = match EventClasses::parse(&letters).filter(|classes| classes.is_on()) {
        Some(sent) => format!(
            "for del, expired and evicted, send a front `CONFIG SET notify-keyspace-events {sent}`"
        ),
        None => "Ramkeep sends none of these events".to_owned(),
    };
    Some(format!(
        "the setting notify-keyspace-events {} is not copied; {advice}",
        excerpt(&letters)
    ))
}

fn eviction_policy(info: &NodeInfo) -> Option<String> {
    let policy = info.field("maxmemory_policy").filter(|policy| *policy != "noeviction")?;
    let nearest = if policy.starts_with("volatile") { "volatile-lru" } else { "allkeys-lru" };
    Some(format!(
        "the eviction policy {policy} is not copied, and without one a full database refuses writes; send a front \
         `CONFIG SET maxmemory-policy {nearest}`"
    ))
}

fn memory_limit(info: &NodeInfo, db: u8) -> Option<String> {
    let bytes = Some(info.count("maxmemory")).filter(|bytes| *bytes > 0)?;
    Some(format!(
        "the maxmemory of {bytes} bytes is not copied; limit each database, as in `ramkeep table quota {} {bytes}`",
        table_name(db)
    ))
}

impl CopyOmissions {
    /// Adds what a node has beside its keys, after these were copied. `before` is its state before the
    /// copy. Advice takes the database `example`.
    pub(super) async fn add_node(
        &mut self,
        link: &mut RedisLink,
        before: &NodeInfo,
        example: Option<u8>,
    ) -> Result<(), String> {
        let info = NodeInfo::read(link).await?;
        self.evicted_by_source +=
            info.count("evicted_keys").saturating_sub(before.count("evicted_keys"));
        self.left_behind.extend(eviction_policy(&info));
        self.left_behind.extend(memory_limit(&info, example.unwrap_or(0)));
        let mut refused = Vec::from_iter(info.text.is_empty().then_some("INFO"));
        for SourceFeature { command, describe } in FEATURES {
            match link.inquire(command).await? {
                Ok(reply) => self.left_behind.extend(describe(reply)),
                Err(why) if why.starts_with("NOPERM") => refused.push(command),
                // This Redis has no such feature.
                Err(_) => {}
            }
        }
        if !refused.is_empty() {
            self.left_behind.insert(format!(
                "the source refuses {}, so the copy cannot name all that it leaves behind",
                refused.join(", ")
            ));
        }
        Ok(())
    }
}

impl Front {
    /// The keys that the cluster has evicted from these databases so far.
    pub(super) async fn evicted_keys(&self, databases: &BTreeSet<u8>) -> Result<u64, String> {
        let evicted_from = async |db: u8| match self.core.databases.existing(db).await? {
            Some(table) => Ok(table.usage(|_| None).await?.counts().evicted),
            None => Ok(0),
        };
        let mut sum = 0;
        for db in databases {
            sum += match evicted_from(*db).await {
                Ok(count) => count,
                // The copy may lack the right to read.
                Err(Error::Denied) => 0,
                Err(error) => return Err(error.to_string()),
            };
        }
        Ok(sum)
    }
}
