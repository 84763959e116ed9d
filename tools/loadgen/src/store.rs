//! Prepares the store that the flags name: a Redis, an existing cluster, or a temporary one.

use ramkeep_client::{Client, Error};
use ramkeep_cluster::Cluster;
use ramkeep_command_runtime::cluster::plan::plan_cluster;
use ramkeep_command_runtime::{
    DEFAULT_REPLICAS, Failure, FailureKind, Global, Printer, Size, UpArgs, spool,
};
use ramkeep_resp::shell::copy::{RedisSource, SourceTls};
use ramkeep_wire::coordinator::ServerState;
use ramkeep_wire::plural;
use serde_json::{Value, json};

use crate::args::BenchStoreArgs;
use crate::mix::{BenchOp, OperationMix};
use crate::placement;
use crate::targets::{BenchTarget, RedisTarget, RedisWait};
use crate::workload::Workload;

/// The table that is used unless another is named.
const DEFAULT_TABLE: &str = "bench";
/// The servers of a temporary cluster.
const DEFAULT_SERVERS: u32 = 3;
/// The memory of each of them.
const DEFAULT_MEMORY: Size = Size(1 << 30);

/// A store that is ready for the load.
pub(crate) struct PreparedStore {
    pub(crate) name: &'static str,
    pub(crate) target: BenchTarget,
    /// The temporary cluster, which ends with the benchmark.
    pub(crate) cluster: Option<Cluster>,
    /// What the report says about the store.
    pub(crate) description: Value,
}

impl PreparedStore {
    /// Connects to the store. Replaces the ranges of `workload` if the table cannot be ordered.
    pub(crate) async fn open(
        args: &BenchStoreArgs,
        workload: &mut Workload,
        is_filled: bool,
        global: &Global,
    ) -> Result<Self, Failure> {
        let output = Printer::new(global.json);
        warn_of_ignored_flags(args, output);
        if let Some(url) = &args.redis {
            return Self::redis(args, url, workload, output).await;
        }
        let mut connect = args.connect.clone();
        let mut cluster = None;
        if connect.coordinators.is_none() {
            let started = cluster.insert(start_cluster(args, global).await?);
            connect.coordinators = Some(started.addresses.clone());
        }
        let client = connect.client().await?;
        let table = args.table.clone().unwrap_or_else(|| DEFAULT_TABLE.to_owned());
        if args.together {
            client.keep_together(&table, true).await?;
        }
        prepare_table(&client, &table, &mut workload.mix, is_filled, output).await?;
        if args.spread {
            placement::spread(&client, &table, connect.deadline, output).await?;
        }
        let masters = placement::masters_of(&client, &table).await.ok();
        // A user without the right to the status can still measure.
        let status = client.status().await.ok();
        let poll = args.client_poll.unwrap_or_default();
        let description = json!({
            "protocol": "native",
            "temporary": cluster.is_some(),
            "memory": cluster.is_some().then(|| args.memory.unwrap_or(DEFAULT_MEMORY).0),
            "servers": status.as_ref().map(|status| status.servers.iter().filter(|server| server.entry.state != ServerState::Crashed).count()),
            "replicas": status.as_ref().map(|status| status.settings.replicas),
            "table": table,
            "together": args.together,
            "spread": args.spread,
            "masters": masters,
            "fast_commits": args.fast_commits,
            "transport": connect.credentials.transport.to_string(),
            "encrypt": connect.credentials.encrypt,
            "insecure": connect.credentials.insecure,
            "client_poll": poll.to_string(),
        });
        let builder = Client::builder().coordinators(connect.addresses()).poll_mode(poll);
        let builder = connect.credentials.apply_to(builder).deadline(connect.deadline);
        let target = BenchTarget::Native { builder, table, has_fast_commits: args.fast_commits };
        Ok(Self { name: "ramkeep", target, cluster, description })
    }

    async fn redis(
        args: &BenchStoreArgs,
        url: &str,
        workload: &Workload,
        output: Printer,
    ) -> Result<Self, Failure> {
        if workload.mix.read == BenchOp::Range {
            return Err(Failure::usage("--workload e needs ranges of keys, which Redis lacks"));
        }
        let authorities = args.redis_authority.clone();
        let tls = SourceTls { authorities, certificate: None, key: None };
        let server = RedisSource::from_url(url, tls, |why| output.warn("ignored", why));
        let server = server.map_err(|why| Failure::usage(format_args!("--redis: {why}")))?;
        let replicas = args.wait.filter(|replicas| *replicas > 0);
        if args.wait_aof && replicas.is_none() {
            return Err(Failure::usage("--wait-aof needs a --wait of at least 1"));
        }
        let wait = replicas.map(|replicas| RedisWait { replicas, is_synced: args.wait_aof });
        let mut redis = RedisTarget::new(server, wait, args.connect.deadline);
        let mut description = redis.discover().await?;
        if redis.is_cluster() && workload.transaction_keys > 1 {
            return Err(Failure::usage(
                "a Redis Cluster has no transactions across slots; use --transaction-keys 1, or a \
                 single Redis",
            ));
        }
        description["wait"] = replicas.into();
        description["wait_aof"] = args.wait_aof.into();
        let name = match () {
            () if description["ramkeep_version"].is_string() => "front",
            () if description["valkey_version"].is_string() => "valkey",
            () => "redis",
        };
        Ok(Self { name, target: BenchTarget::Redis(redis), cluster: None, description })
    }
}

fn warn_of_ignored_flags(args: &BenchStoreArgs, output: Printer) {
    let is_redis = args.redis.is_some();
    if !is_redis && args.connect.coordinators.is_none() {
        return;
    }
    let store = if is_redis { "--redis" } else { "an existing cluster" };
    for (flag, is_ignored) in [
        ("--servers", args.servers.is_some()),
        ("--backups", args.backups.is_some()),
        ("--replicas", args.replicas.is_some()),
        ("--memory", args.memory.is_some()),
        ("--table", is_redis && args.table.is_some()),
        ("--together", is_redis && args.together),
        ("--fast-commits", is_redis && args.fast_commits),
        ("--client-poll", is_redis && args.client_poll.is_some()),
    ] {
        if is_ignored {
            output.warn("ignored", &format!("{flag} has no effect with {store}"));
        }
    }
}

async fn start_cluster(args: &BenchStoreArgs, global: &Global) -> Result<Cluster, Failure> {
    let credentials = &args.connect.credentials;
    // Bad credentials get one message here, instead of one from each process.
    credentials.identity()?;
    let mut up = UpArgs {
        servers: args.servers.unwrap_or(DEFAULT_SERVERS),
        backups: args.backups.unwrap_or(0),
        port: 0,
        transport: credentials.transport,
        key_file: credentials.key_file.clone(),
        encrypt: credentials.encrypt && credentials.key_file.is_some(),
        insecure: credentials.insecure,
        ..UpArgs::default()
    };
    up.settings.replicas = args.replicas.unwrap_or(DEFAULT_REPLICAS);
    up.memory = args.memory.unwrap_or(DEFAULT_MEMORY);
    if !global.json {
        spool::log_line(format_args!(
            "starting a cluster: {}, {}",
            plural::count(up.servers, "server"),
            plural::count(up.backups, "backup")
        ));
    }
    Ok(Cluster::start(plan_cluster(&up, global, &[])?, |_| {}).await?)
}

async fn prepare_table(
    client: &Client,
    name: &str,
    mix: &mut OperationMix,
    is_filled: bool,
    output: Printer,
) -> Result<(), Failure> {
    let table =
        if is_filled { client.open_table(name).await } else { client.create_table(name).await };
    table.map_err(|error| match error {
        Error::UnknownTable(_) => FailureKind::NoTable
            .with_message(format_args!("there is no table {name}; run without --no-fill first")),
        error => error.into(),
    })?;
    if mix.read == BenchOp::Range {
        match client.create_ordered_table(name).await {
            Err(why @ Error::Denied) => {
                let text =
                    format!("scans stand in for ranges, because the table is not ordered: {why}");
                output.warn("not_ordered", &text);
                mix.read = BenchOp::Scan;
            }
            ordered => drop(ordered?),
        }
    }
    Ok(())
}
