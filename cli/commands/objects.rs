//! The commands on one object. A new one needs a variant of [`ObjectCommand`] and its function.

use std::ffi::OsString;
use std::io::Read;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::time::Duration;

use clap::{Args, Subcommand};
use ramkeep_client::{Error, NewObject, NewValue, Reject, Table, Version};
use ramkeep_command_runtime::connect::operation_failed;
use ramkeep_command_runtime::output::{
    counter_json, escaped, object_json, put_bytes, ttl_ms, value_text,
};
use ramkeep_command_runtime::shortages::write_failed;
use ramkeep_command_runtime::units::time_to_live;
use ramkeep_command_runtime::{ConnectArgs, Failure, FailureKind, Printer};
use ramkeep_wire::limits::{MAX_KEY, MAX_VALUE};
use serde_json::{Map, Value};

use super::lock::LockArgs;
use super::resp::warn_of_front_format;
use super::watch::WatchArgs;

/// Stands for standard input in place of a value.
const STANDARD_INPUT: &str = "-";

/// The commands, in the order of the help.
#[derive(Debug, Subcommand)]
pub(crate) enum ObjectCommand {
    /// Set the value of a key
    Put(PutArgs),
    /// Show the value of a key
    Get(GetArgs),
    /// Remove a key
    Rm(RmArgs),
    /// Add to a counter and show it
    Incr(IncrArgs),
    /// Let a key expire after some time
    Expire(ExpireArgs),
    /// Keep a key from expiring
    Persist(KeyArgs),
    /// Show the seconds until a key expires, or `none`
    Ttl(KeyArgs),
    /// Show the state of a key, and again after each change
    ///
    /// A line has the version and the value, or `absent`. Changes in quick succession can merge.
    ///
    /// With --prefix, a line has `written` or `removed`, and the key. The line `reset` comes first, and again
    /// whenever changes may have been missed.
    Watch(WatchArgs),
    /// Run a command while holding a lock
    ///
    /// Waits for the lock, renews it, and exits with the command's code. The command gets the fencing token
    /// in RAMKEEP_FENCING_TOKEN. If the lock is lost, the command is stopped, and this exits with 5.
    /// `ramkeep get TABLE KEY` shows who holds a lock.
    Lock(LockArgs),
}

impl ObjectCommand {
    /// Runs the operation and prints its result.
    pub(crate) async fn run(&self, output: Printer) -> Result<(), Failure> {
        match self {
            Self::Put(args) => put(args, output).await,
            Self::Get(args) => get(args, output).await,
            Self::Rm(args) => rm(args, output).await,
            Self::Incr(args) => incr(args, output).await,
            Self::Expire(args) => expire(args, output).await,
            Self::Persist(args) => persist(args, output).await,
            Self::Ttl(args) => ttl(args, output).await,
            Self::Watch(args) => args.run(output).await,
            Self::Lock(args) => args.run(output).await,
        }
    }
}

/// Arguments that name an object.
#[derive(Clone, Debug, Args)]
pub(super) struct ObjectArgs {
    /// The table's name
    pub(super) table: String,
    /// The key
    pub(super) key: OsString,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct PutArgs {
    #[command(flatten)]
    object: ObjectArgs,
    /// The value; - reads it from standard input
    #[arg(allow_hyphen_values = true)]
    value: OsString,
    /// Store the value - literally, instead of reading standard input
    #[arg(long)]
    literal: bool,
    /// Only if the object has exactly this version
    #[arg(long, value_name = "VERSION", conflicts_with_all = ["if_absent", "if_exists"])]
    if_version: Option<u64>,
    /// Only if there is no such object
    #[arg(long, conflicts_with = "if_exists")]
    if_absent: bool,
    /// Only if there is such an object
    #[arg(long)]
    if_exists: bool,
    /// Let the object expire after this time, such as 30s; without it the object stays
    #[arg(long, value_name = "DURATION", value_parser = time_to_live)]
    ttl: Option<Duration>,
    /// Keep the expiry time of the object that is overwritten
    #[arg(long, conflicts_with = "ttl")]
    keep_ttl: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct GetArgs {
    #[command(flatten)]
    object: ObjectArgs,
    /// Also let the object expire after this time from now on, such as 30s
    #[arg(long, value_name = "DURATION", value_parser = time_to_live)]
    touch: Option<Duration>,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct RmArgs {
    #[command(flatten)]
    object: ObjectArgs,
    /// Only if the object has exactly this version
    #[arg(long, value_name = "VERSION", conflicts_with = "if_exists")]
    if_version: Option<u64>,
    /// Only if there is such an object; a missing one is a failure in any case
    #[arg(long)]
    if_exists: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct IncrArgs {
    #[command(flatten)]
    object: ObjectArgs,
    /// What to add
    #[arg(default_value_t = 1, allow_negative_numbers = true)]
    n: i64,
    /// Let the counter expire after this time, such as 60s, unless it has a time to live already
    #[arg(long, value_name = "DURATION", value_parser = time_to_live, env = "RAMKEEP_INCR_TTL")]
    ttl: Option<Duration>,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `persist` and `ttl`.
#[derive(Clone, Debug, Args)]
pub(crate) struct KeyArgs {
    #[command(flatten)]
    object: ObjectArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct ExpireArgs {
    #[command(flatten)]
    object: ObjectArgs,
    /// How long the object lives from now on, such as 30s
    #[arg(value_parser = time_to_live)]
    ttl: Duration,
    /// Only if the object has exactly this version
    #[arg(long, value_name = "VERSION", env = "RAMKEEP_EXPIRE_IF_VERSION")]
    if_version: Option<u64>,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Sets a value and shows the new version.
async fn put(args: &PutArgs, output: Printer) -> Result<(), Failure> {
    let value = value(&args.value, args.literal)?;
    let reject =
        if args.if_absent { Reject::exists() } else { condition(args.if_version, args.if_exists) };
    let at = OpenedKey::open(&args.object, &args.connect).await?;
    let value = NewValue::Bytes(&value);
    let ttl = args.ttl;
    let written = if args.keep_ttl {
        at.table.put_keeping_ttl(at.key, value, reject).await
    } else {
        at.table.put(at.key, NewObject { value, ttl }, reject).await
    };
    at.print_version(Some(at.explain_write(written).await?), output)
}

/// Prints a value. A pipe gets exactly its bytes.
async fn get(args: &GetArgs, output: Printer) -> Result<(), Failure> {
    let at = OpenedKey::open(&args.object, &args.connect).await?;
    let found = match args.touch {
        Some(ttl) => at.explain_write(at.table.touch(at.key, ttl).await).await?,
        None => at.explain(at.table.read(at.key).await)?,
    };
    let object = at.found(found)?;
    warn_of_front_format(output, at.key, &object);
    Ok(match output.is_json() {
        true => output.line("", &object_json(at.key, &object)),
        false => output.bytes(&value_text(&object)),
    }?)
}

/// Removes an object and shows the version that it had.
async fn rm(args: &RmArgs, output: Printer) -> Result<(), Failure> {
    let at = OpenedKey::open(&args.object, &args.connect).await?;
    let reject = condition(args.if_version, args.if_exists);
    let version = at.found(at.explain(at.table.remove_with(at.key, reject).await)?)?;
    let json = at.json("version", version.0.into());
    Ok(output.line(format_args!("removed version {version}"), &json)?)
}

/// Adds to a counter and shows its new value.
async fn incr(args: &IncrArgs, output: Printer) -> Result<(), Failure> {
    let at = OpenedKey::open(&args.object, &args.connect).await?;
    let sum = match args.ttl {
        Some(ttl) => at.table.increment_for(at.key, args.n, ttl).await,
        None => at.table.increment(at.key, args.n).await,
    };
    let sum = at.explain_write(sum).await?;
    Ok(output.line(sum, &at.json("value", counter_json(sum)))?)
}

/// Lets an object expire and shows its new version.
async fn expire(args: &ExpireArgs, output: Printer) -> Result<(), Failure> {
    let at = OpenedKey::open(&args.object, &args.connect).await?;
    let reject = condition(args.if_version, false);
    let changed = at.table.expire_with(at.key, args.ttl, reject).await;
    at.print_version(at.explain_write(changed).await?, output)
}

/// Keeps an object from expiring and shows its new version.
async fn persist(args: &KeyArgs, output: Printer) -> Result<(), Failure> {
    let at = OpenedKey::open(&args.object, &args.connect).await?;
    let changed = at.table.persist(at.key).await;
    at.print_version(at.explain_write(changed).await?, output)
}

/// Shows an object's remaining time to live.
async fn ttl(args: &KeyArgs, output: Printer) -> Result<(), Failure> {
    let at = OpenedKey::open(&args.object, &args.connect).await?;
    let object = at.found(at.explain(at.table.read(at.key).await)?)?;
    let left = object.ttl.map(ttl_ms);
    let text = left.map_or("none".to_owned(), |ms| ms.div_ceil(1_000).to_string());
    Ok(output.line(text, &at.json("ttl_ms", left.into()))?)
}

/// A key with its open table, and the context for error messages.
pub(super) struct OpenedKey<'a> {
    pub(super) table: Table,
    table_name: &'a str,
    pub(super) key: &'a [u8],
    connect: &'a ConnectArgs,
}

impl<'a> OpenedKey<'a> {
    /// Opens the object's table, unless the key is too long.
    pub(super) async fn open(
        object: &'a ObjectArgs,
        connect: &'a ConnectArgs,
    ) -> Result<Self, Failure> {
        let bytes = object.key.len();
        if bytes > MAX_KEY {
            return Err(FailureKind::Limit.with_message(format_args!(
                "the key has {bytes} bytes, and at most {MAX_KEY} are allowed; use a shorter key"
            )));
        }
        Ok(Self {
            table: connect.table(&object.table).await?,
            table_name: &object.table,
            key: object.key.as_bytes(),
            connect,
        })
    }

    pub(super) fn explain<T>(&self, result: Result<T, Error>) -> Result<T, Failure> {
        result.map_err(|error| operation_failed(self.table_name, &error))
    }

    /// Explains a failed write. Queries the cluster if a shortage may be the cause.
    pub(super) async fn explain_write<T>(&self, result: Result<T, Error>) -> Result<T, Failure> {
        match result {
            Ok(done) => Ok(done),
            Err(error) => Err(write_failed(self.connect, self.table_name, &error).await),
        }
    }

    /// Fails if the operation found no object.
    fn found<T>(&self, found: Option<T>) -> Result<T, Failure> {
        found.ok_or_else(|| {
            let table = self.table_name;
            let key = escaped(self.key);
            FailureKind::NotFound.with_message(format_args!("table {table} has no key {key}"))
        })
    }

    fn print_version(&self, version: Option<Version>, output: Printer) -> Result<(), Failure> {
        let version = self.found(version)?;
        let json = self.json("version", version.0.into());
        Ok(output.line(format_args!("version {version}"), &json)?)
    }

    /// Builds a JSON object with the key and one more field.
    pub(super) fn json(&self, name: &str, value: Value) -> Value {
        let mut object = Map::new();
        put_bytes(&mut object, "key", self.key);
        object.insert(name.to_owned(), value);
        object.into()
    }
}

/// The condition of `--if-version` and `--if-exists`.
fn condition(if_version: Option<u64>, if_exists: bool) -> Reject {
    match (if_version, if_exists) {
        (Some(version), _) => Reject::unless_version(Version(version)),
        (None, true) => Reject::absent(),
        (None, false) => Reject::never(),
    }
}

fn value(argument: &OsString, literal: bool) -> Result<Vec<u8>, Failure> {
    if literal || argument != STANDARD_INPUT {
        return Ok(argument.clone().into_vec());
    }
    let mut value = Vec::new();
    // One byte more than is allowed, to notice a value that is too long.
    std::io::stdin()
        .take(MAX_VALUE as u64 + 1)
        .read_to_end(&mut value)
        .map_err(|error| Failure::new(format_args!("cannot read standard input: {error}")))?;
    if value.len() > MAX_VALUE {
        return Err(FailureKind::Limit.with_message(format_args!(
            "the value has more than the {MAX_VALUE} bytes that are allowed; split it over keys"
        )));
    }
    Ok(value)
}
