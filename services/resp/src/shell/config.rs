//! `CONFIG`: the settings that clients expect of Redis.

use bytes::Bytes;
use ramkeep_client::Error;
use ramkeep_client::internal::set_eviction;
use ramkeep_wire::eviction::EvictionPolicy;

use super::session::RespSession;
use crate::commands::{Args, excerpt, wrong_subcommand};
use crate::core::{CommandFault, EventClasses, table_name};
use crate::data::{CommandResult, Pattern, PatternSteps, Stop};
use crate::limits::{DATABASES, MAX_CONNECTIONS, MAX_REQUEST};
use crate::protocol::Reply;
use crate::protocol::numbers::integer;

/// The settings that only tune how Redis lays out its memory. No command computes another result for them.
const ENCODING_SETTINGS: [&str; 14] = [
    "hash-max-listpack-entries",
    "hash-max-listpack-value",
    "hash-max-ziplist-entries",
    "hash-max-ziplist-value",
    "list-compress-depth",
    "list-max-listpack-size",
    "list-max-ziplist-size",
    "set-max-intset-entries",
    "set-max-listpack-entries",
    "set-max-listpack-value",
    "zset-max-listpack-entries",
    "zset-max-listpack-value",
    "zset-max-ziplist-entries",
    "zset-max-ziplist-value",
];

/// The name of a policy in Redis.
pub(super) fn policy_name(policy: EvictionPolicy) -> &'static str {
    match policy {
        EvictionPolicy::None => "noeviction",
        EvictionPolicy::All => "allkeys-lru",
        EvictionPolicy::Expiring => "volatile-lru",
    }
}

/// The policy with the same eviction candidates as the Redis policy with this name.
fn policy_of(name: &[u8]) -> CommandResult<EvictionPolicy> {
    match excerpt(name).to_ascii_lowercase().as_str() {
        "noeviction" => Ok(EvictionPolicy::None),
        "allkeys-lru" | "allkeys-lfu" | "allkeys-random" => Ok(EvictionPolicy::All),
        "volatile-lru" | "volatile-lfu" | "volatile-random" | "volatile-ttl" => {
            Ok(EvictionPolicy::Expiring)
        }
        other => Err(format!(
            "CONFIG SET failed: '{other}' is no maxmemory-policy; use noeviction, allkeys-lru or volatile-lru"
        )
        .into()),
    }
}

/// The events that a value of `notify-keyspace-events` asks for. Only the empty value may send none.
fn events_of(letters: &[u8]) -> CommandResult<EventClasses> {
    let why = match EventClasses::parse(letters) {
        Some(classes) if classes.is_on() || letters.is_empty() => return Ok(classes),
        Some(_) => {
            "This value would send no event. Ramkeep sends only del (g), expired (x) and evicted (e); \
             use one of them with K or E, or the empty value for none."
        }
        None => "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.",
    };
    Err(format!(
        "CONFIG SET failed (possibly related to argument 'notify-keyspace-events') - {why}"
    )
    .into())
}

impl RespSession<'_> {
    pub(super) async fn config(&self, mut args: Args<'_>) -> CommandResult {
        let subcommand = args.option().unwrap_or_default();
        match (subcommand.as_str(), args.rest) {
            ("get", patterns @ [_, ..]) => Ok(self.get_settings(patterns).await),
            ("set", pairs @ [_, _, ..]) if pairs.len() % 2 == 0 => self.set_settings(pairs).await,
            ("resetstat", []) => {
                self.front.core.reset_statistics();
                Ok(Reply::OK)
            }
            _ => Err(wrong_subcommand(args.name, &subcommand, "GET RESETSTAT SET")),
        }
    }

    async fn settings(&self) -> Vec<(&'static str, String)> {
        let core = &self.front.core;
        let (quota, policy) = core.limits_of(self.db).await;
        let events = core.notifications.read_setting(&core.databases).await;
        vec![
            ("appendonly", "no".to_owned()),
            ("databases", DATABASES.to_string()),
            ("maxclients", MAX_CONNECTIONS.to_string()),
            ("maxmemory", quota.unwrap_or(0).to_string()),
            ("maxmemory-policy", policy_name(policy).to_owned()),
            ("notify-keyspace-events", events.to_string()),
            ("proto-max-bulk-len", MAX_REQUEST.to_string()),
            ("save", String::new()),
            ("timeout", "0".to_owned()),
        ]
    }

    async fn get_settings(&self, patterns: &[Bytes]) -> Reply {
        let mut unwanted = self.settings().await;
        let mut wanted = Vec::new();
        for text in patterns {
            let pattern = Pattern::new(&text.to_ascii_lowercase());
            wanted.extend(unwanted.extract_if(.., |(name, _)| {
                pattern.is_match(name.as_bytes(), &mut PatternSteps::default()) == Ok(true)
            }));
        }
        wanted.sort_unstable();
        Reply::fields(wanted.into_iter().map(|(name, value)| (name, value.into())))
    }

    async fn set_settings(&self, pairs: &[Bytes]) -> CommandResult {
        let settings = self.settings().await;
        let mut policy = None;
        let mut events = None;
        for [name, value] in pairs.as_chunks().0 {
            let name = excerpt(name).to_ascii_lowercase();
            let holds = settings.iter().any(|(known, present)| *known == name && value == present);
            let refusal = format!("CONFIG SET failed: Ramkeep cannot change '{name}'");
            match name.as_str() {
                "maxmemory-policy" if self.user().is_operator() => policy = Some(policy_of(value)?),
                _ if holds => {}
                "maxmemory-policy" => {
                    return Err(Stop::Error(
                        "NOPERM only operators may change maxmemory-policy; see `ramkeep table evict`"
                            .to_owned(),
                    ));
                }
                "notify-keyspace-events" => events = Some(events_of(value)?),
                "maxmemory" => {
                    let table = table_name(self.db);
                    return Err(format!("{refusal}; use `ramkeep table quota {table} SIZE`").into());
                }
                name if ENCODING_SETTINGS.contains(&name) && is_size(value) => {}
                _ => return Err(refusal.into()),
            }
        }
        let core = &self.front.core;
        if let Some(classes) = events
            && classes != core.notifications.read_setting(&core.databases).await
        {
            let store = || core.notifications.store_setting(&core.databases, self.user(), classes);
            core.databases.with_fresh_tables(store).await?;
        }
        if let Some(policy) = policy {
            core.databases.with_fresh_tables(|| self.set_policy(policy)).await?;
        }
        Ok(Reply::OK)
    }

    /// Sets the policy of all databases. Missing tables are created, because they store it.
    async fn set_policy(&self, policy: EvictionPolicy) -> Result<(), CommandFault> {
        let core = &self.front.core;
        for db in 0..DATABASES {
            if policy.is_none() && core.databases.existing(db).await?.is_none() {
                continue;
            }
            let table = core.databases.open_cache(self.user(), db).await?;
            match set_eviction(&table.handle, policy).await {
                // A front with a client certificate may set the policy that already applies.
                Err(Error::Denied) if core.databases.limits_of(table.id).1 == policy => {}
                set => set?,
            }
            core.databases.record_eviction(table.id, policy);
        }
        Ok(())
    }
}

/// Whether a value is a number, with or without one of Redis's units, such as `1kb`.
fn is_size(value: &[u8]) -> bool {
    let value = value.to_ascii_lowercase();
    let units: [&[u8]; 7] = [b"kb", b"mb", b"gb", b"k", b"m", b"g", b"b"];
    let digits = units.iter().find_map(|unit| value.strip_suffix(*unit));
    integer(digits.unwrap_or(&value)).is_some()
}
