//! `INFO`. The figures of keys and memory are the cluster's, and the others are this front's.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::{join, join_all};
use ramkeep_client::Error;
use ramkeep_client::internal::{UsageOfMasters, headroom};
use ramkeep_monitor::FrontReport;
use ramkeep_wire::data::TableCounts;
use ramkeep_wire::eviction::EvictionPolicy;
use tokio::time::timeout;

use super::ClientHost;
use super::clients::{ClientRecord, ClientRecords};
use super::config::policy_name;
use super::introspection::REDIS_VERSION;
use crate::core::{FrontCore, User};
use crate::limits::{DATABASES, MAX_CONNECTIONS};
use crate::protocol::Reply;

/// Timeout after which `INFO` answers with cached figures. Clients send it when they connect.
const USAGE_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the leader's part. It is shorter, because a front serves its clients without a leader too.
const ROOM_TIMEOUT: Duration = Duration::from_millis(200);
/// How often the coordinators are asked for the tables of unused databases, and for the free room.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest time over which the rate of commands is measured.
const RATE_WINDOW: Duration = Duration::from_millis(500);

/// The state that a front keeps between `INFO` calls.
#[derive(Debug)]
pub(super) struct InfoState {
    started: Instant,
    pub(super) port: Cell<u16>,
    pub(super) clients: Rc<ClientRecords>,
    searched: Cell<Option<Instant>>,
    usage: RefCell<BTreeMap<u8, UsageOfMasters>>,
    /// The bytes that all databases together can have before writes are refused, if the leader has told them.
    capacity: Cell<Option<u64>>,
    /// The counters at the last `CONFIG RESETSTAT`. The metrics are never reset.
    at_reset: RefCell<FrontReport>,
    /// When the rate was last measured, and the commands until then.
    measured: Cell<(Instant, u64)>,
    rate: Cell<u64>,
}

impl InfoState {
    pub(super) fn new() -> Self {
        let started = Instant::now();
        Self {
            started,
            port: Cell::default(),
            clients: Rc::default(),
            searched: Cell::default(),
            usage: RefCell::default(),
            capacity: Cell::default(),
            at_reset: RefCell::default(),
            measured: Cell::new((started, 0)),
            rate: Cell::default(),
        }
    }

    /// The commands a second since the last `INFO`.
    fn rate(&self, commands: u64) -> u64 {
        let (since, earlier) = self.measured.get();
        if since.elapsed() >= RATE_WINDOW {
            self.rate.set(((commands - earlier) as f64 / since.elapsed().as_secs_f64()) as u64);
            self.measured.set((Instant::now(), commands));
        }
        self.rate.get()
    }

    fn server(&self) -> Vec<String> {
        let uptime = self.started.elapsed().as_secs();
        vec![
            field("redis_version", REDIS_VERSION),
            field("ramkeep_version", env!("CARGO_PKG_VERSION")),
            field("redis_mode", "standalone"),
            field("os", "Linux"),
            field("arch_bits", usize::BITS),
            field("process_id", std::process::id()),
            field("tcp_port", self.port.get()),
            field("uptime_in_seconds", uptime),
            field("uptime_in_days", uptime / 86_400),
        ]
    }
}

fn field(name: &str, value: impl std::fmt::Display) -> String {
    format!("{name}:{value}\r\n")
}

/// Formats a size in bytes, and in Redis's human-readable form.
fn size_fields(name: &str, bytes: u64) -> String {
    let human = match bytes.checked_ilog(1_024).unwrap_or(0) {
        0 => format!("{bytes}B"),
        power => {
            let unit = char::from(b"BKMGTPE"[power as usize]);
            format!("{:.2}{unit}", bytes as f64 / 1_024_f64.powi(power as i32))
        }
    };
    field(name, bytes) + &field(&format!("{name}_human"), human)
}

fn total(usage: &BTreeMap<u8, UsageOfMasters>) -> TableCounts {
    let mut sum = TableCounts::default();
    usage.values().for_each(|masters| sum += masters.counts());
    sum
}

fn keyspace(usage: &BTreeMap<u8, UsageOfMasters>) -> Vec<String> {
    let used = usage
        .iter()
        .map(|(db, masters)| (db, masters.counts()))
        .filter(|(_, counts)| counts.keys > 0);
    used.map(|(db, counts)| {
        format!("db{db}:keys={},expires={},avg_ttl=0\r\n", counts.keys, counts.expiring)
    })
    .collect()
}

fn command_statistics(report: &FrontReport) -> Vec<String> {
    let lines = BTreeMap::from_iter(&report.commands).into_iter().map(|(name, tally)| {
        let each = tally.micros as f64 / tally.calls as f64;
        format!(
            "cmdstat_{name}:calls={},usec={},usec_per_call={each:.2},rejected_calls=0,failed_calls={}\r\n",
            tally.calls, tally.micros, tally.failed
        )
    });
    lines.collect()
}

impl FrontCore<ClientHost> {
    /// Answers `INFO` for a user who has selected `db`.
    pub(super) async fn info(&self, user: &User, db: u8, wanted: &[Bytes]) -> Reply {
        let is_named =
            |name: &str| wanted.iter().any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
        let wants = |section: &str| {
            let is_default =
                section != "Commandstats" && (wanted.is_empty() || is_named("default"));
            is_default || [section, "all", "everything"].into_iter().any(is_named)
        };
        if ["Memory", "Stats", "Keyspace"].into_iter().any(wants) {
            self.refresh_usage().await;
        }
        let state = &self.host.info;
        let mut usage = state.usage.borrow().clone();
        usage.retain(|db, _| self.databases.may_read(user, *db));
        let report = self.host.report.lock().since(&state.at_reset.borrow());
        let errors = report.errors.iter();
        let errors = errors.map(|(code, count)| format!("errorstat_{code}:count={count}\r\n"));
        let count = |predicate: fn(&ClientRecord) -> bool| {
            state.clients.borrow().values().filter(|client| predicate(client)).count()
        };
        let clients = vec![
            field("connected_clients", report.connections),
            field("maxclients", MAX_CONNECTIONS),
            field("blocked_clients", count(ClientRecord::is_blocked)),
            field("pubsub_clients", count(ClientRecord::is_subscribed)),
        ];
        let sections = [
            ("Server", state.server()),
            ("Clients", clients),
            ("Memory", self.memory_fields(db, &usage)),
            ("Persistence", vec![field("loading", 0), field("aof_enabled", 0)]),
            ("Stats", self.statistics(&report, total(&usage))),
            ("Replication", vec![field("role", "master"), field("connected_slaves", 0)]),
            ("Commandstats", command_statistics(&report)),
            ("Errorstats", errors.collect()),
            ("Cluster", vec![field("cluster_enabled", 0)]),
            ("Keyspace", keyspace(&usage)),
        ];
        let selected = sections.iter().filter(|(name, _)| wants(name));
        let texts = selected.map(|(name, fields)| format!("# {name}\r\n{}", fields.concat()));
        Reply::Text(Vec::from_iter(texts).join("\r\n"))
    }

    /// Asks the masters of all databases for their counts, and the leader for the free room.
    async fn refresh_usage(&self) {
        let state = &self.host.info;
        let searches = self.databases.was_invalidated.take()
            || state.searched.get().is_none_or(|at| at.elapsed() >= LOOKUP_INTERVAL);
        if searches {
            state.searched.set(Some(Instant::now()));
        }
        let refresh = async |db: u8| {
            let table = match self.databases.known(db) {
                None if searches => self.databases.existing(db).await?,
                None => return Ok(()),
                known => known,
            };
            match table {
                Some(table) => {
                    let usage = table.usage(|_| None).await?;
                    state.usage.borrow_mut().insert(db, usage);
                }
                None => drop(state.usage.borrow_mut().remove(&db)),
            }
            Ok(())
        };
        let room = async {
            if searches { headroom(&self.host.client).await.ok().flatten() } else { None }
        };
        let counts = timeout(USAGE_TIMEOUT, join_all((0..DATABASES).map(refresh)));
        let (results, room) = join(counts, timeout(ROOM_TIMEOUT, room)).await;
        if let Ok(Some(room)) = room {
            let used = total(&state.usage.borrow()).bytes;
            state.capacity.set(Some(used.saturating_add(room.bytes_until_full)));
        }
        if results.is_ok_and(|all| all.contains(&Err(Error::TableNotFound))) {
            self.databases.invalidate();
        }
    }

    /// The quota and the eviction policy of a database.
    pub(super) async fn limits_of(&self, db: u8) -> (Option<u64>, EvictionPolicy) {
        let _ = timeout(USAGE_TIMEOUT, self.databases.existing(db)).await;
        self.known_limits(db)
    }

    fn known_limits(&self, db: u8) -> (Option<u64>, EvictionPolicy) {
        self.databases.known(db).map(|table| self.databases.limits_of(table.id)).unwrap_or_default()
    }

    fn memory_fields(&self, db: u8, usage: &BTreeMap<u8, UsageOfMasters>) -> Vec<String> {
        let (quota, policy) = self.known_limits(db);
        let masters =
            usage.values().flat_map(|all| &all.masters).map(|usage| (usage.master, usage.memory));
        let used = total(usage).bytes;
        // The databases that this user may not read count on neither side. Redis shows no limit as 0.
        let hidden = total(&self.host.info.usage.borrow()).bytes.saturating_sub(used);
        let capacity = self.host.info.capacity.get().map(|all| all.saturating_sub(hidden).max(1));
        vec![
            size_fields("used_memory", used),
            size_fields("total_system_memory", BTreeMap::from_iter(masters).values().sum()),
            size_fields("maxmemory", quota.into_iter().chain(capacity).min().unwrap_or(0)),
            field("maxmemory_policy", policy_name(policy)),
            field("ramkeep_work_memory", self.memory.used()),
        ]
    }

    fn statistics(&self, report: &FrontReport, counts: TableCounts) -> Vec<String> {
        vec![
            field("total_connections_received", report.connections_opened),
            field("total_commands_processed", report.calls()),
            field(
                "instantaneous_ops_per_sec",
                self.host.info.rate(self.host.report.lock().calls()),
            ),
            field("rejected_connections", report.refused),
            field("expired_keys", counts.expired),
            field("evicted_keys", counts.evicted),
            field("keyspace_hits", self.lookups.get().hits),
            field("keyspace_misses", self.lookups.get().misses),
            field("total_error_replies", report.errors.values().sum::<u64>()),
        ]
    }

    /// Resets this front's own statistics.
    pub(super) fn reset_statistics(&self) {
        self.host.info.at_reset.replace(self.host.report.lock().clone());
        self.lookups.take();
    }
}
