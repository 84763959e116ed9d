//! `put`, `get`, `rm`, `incr`, `expire`, `persist` and `ttl`: one object, one operation.

use std::ffi::OsString;
use std::io::Read;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::time::Duration;

use clap::Args;
use ramkeep_cli_support::connect::{ConnectArgs, operation_failed};
use ramkeep_cli_support::coordinators::write_failed;
use ramkeep_cli_support::failure::{Failure, FailureKind};
use ramkeep_cli_support::output::{
    Printer, counter_json, escaped, object_json, put_bytes, ttl_ms, value_text,
};
use ramkeep_cli_support::units::time_to_live;
use ramkeep_client::{NewObject, NewValue, Reject, Table, Version};
use ramkeep_wire::limits::{MAX_KEY, MAX_VALUE};
use serde_json::{Map, Value};

/// Stands for standard input in place of a value.
const STANDARD_INPUT: &str = "-";

/// Which object.
#[derive(Clone, Debug, Args)]
pub(crate) struct ObjectArgs {
    /// The table's name
    table: String,
    /// The key
    key: OsString,
}

impl ObjectArgs {
    fn key(&self) -> &[u8] {
        self.key.as_bytes()
    }

    /// Opens the object's table, unless the key is too long.
    async fn open(&self, connect: &ConnectArgs) -> Result<Table, Failure> {
        let bytes = self.key().len();
        if bytes > MAX_KEY {
            return Err(FailureKind::Limit.saying(format_args!(
                "the key has {bytes} bytes, and at most {MAX_KEY} are allowed; use a shorter key"
            )));
        }
        connect.table(&self.table).await
    }

    fn absent(&self) -> Failure {
        FailureKind::NotFound.saying(format_args!(
            "table {} has no key {}",
            self.table,
            escaped(self.key())
        ))
    }

    /// The key and one more field.
    fn json(&self, name: &str, value: impl Into<Value>) -> Value {
        let mut object = Map::new();
        put_bytes(&mut object, "key", self.key());
        object.insert(name.to_owned(), value.into());
        object.into()
    }
}

/// Arguments of `put`.
#[derive(Clone, Debug, Args)]
pub(crate) struct PutArgs {
    #[command(flatten)]
    place: ObjectArgs,
    /// The value; - reads it from standard input
    #[arg(allow_hyphen_values = true)]
    value: OsString,
    /// Store a value of - as it is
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
    /// Let the object expire when the old one would have
    #[arg(long, conflicts_with = "ttl")]
    keep_ttl: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `get`.
#[derive(Clone, Debug, Args)]
pub(crate) struct GetArgs {
    #[command(flatten)]
    place: ObjectArgs,
    /// Also let the object expire after this time from now on, such as 30s
    #[arg(long, value_name = "DURATION", value_parser = time_to_live)]
    touch: Option<Duration>,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `rm`.
#[derive(Clone, Debug, Args)]
pub(crate) struct RmArgs {
    #[command(flatten)]
    place: ObjectArgs,
    /// Only if the object has exactly this version
    #[arg(long, value_name = "VERSION", conflicts_with = "if_exists")]
    if_version: Option<u64>,
    /// Only if there is such an object; a missing one is a failure in any case
    #[arg(long)]
    if_exists: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `incr`.
#[derive(Clone, Debug, Args)]
pub(crate) struct IncrArgs {
    #[command(flatten)]
    place: ObjectArgs,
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
    place: ObjectArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `expire`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ExpireArgs {
    #[command(flatten)]
    place: ObjectArgs,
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
pub(crate) async fn put(args: &PutArgs, output: Printer) -> Result<(), Failure> {
    let value = value(&args.value, args.literal)?;
    let reject = match (args.if_version, args.if_absent, args.if_exists) {
        (Some(version), ..) => Reject::unless_version(Version(version)),
        (None, true, _) => Reject::exists(),
        (None, false, true) => Reject::absent(),
        (None, false, false) => Reject::never(),
    };
    let ObjectArgs { table, .. } = &args.place;
    let opened = args.place.open(&args.connect).await?;
    let (key, value, ttl) = (args.place.key(), NewValue::Bytes(&value), args.ttl);
    let written = match args.keep_ttl {
        true => opened.put_keeping_ttl(key, value, reject).await,
        false => opened.put(key, NewObject { value, ttl }, reject).await,
    };
    let version = match written {
        Ok(version) => version,
        Err(error) => return Err(write_failed(&args.connect, table, &error).await),
    };
    let json = args.place.json("version", version.0);
    Ok(output.line(format_args!("version {version}"), &json)?)
}

/// Prints a value. A pipe gets exactly its bytes.
pub(crate) async fn get(args: &GetArgs, output: Printer) -> Result<(), Failure> {
    let ObjectArgs { table, .. } = &args.place;
    let opened = args.place.open(&args.connect).await?;
    let found = match args.touch {
        Some(ttl) => match opened.touch(args.place.key(), ttl).await {
            Ok(found) => found,
            Err(error) => return Err(write_failed(&args.connect, table, &error).await),
        },
        None => {
            let read = opened.read(args.place.key()).await;
            read.map_err(|error| operation_failed(table, &error))?
        }
    };
    let object = found.ok_or_else(|| args.place.absent())?;
    if output.is_json() {
        let json = object_json(args.place.key(), &object);
        Ok(output.line("", &json)?)
    } else {
        Ok(output.bytes(&value_text(&object))?)
    }
}

/// Removes an object and shows the version that it had.
pub(crate) async fn rm(args: &RmArgs, output: Printer) -> Result<(), Failure> {
    let reject = match (args.if_version, args.if_exists) {
        (Some(version), _) => Reject::unless_version(Version(version)),
        (None, true) => Reject::absent(),
        (None, false) => Reject::never(),
    };
    let ObjectArgs { table, .. } = &args.place;
    let opened = args.place.open(&args.connect).await?;
    let removed = opened.remove_with(args.place.key(), reject).await;
    let removed = removed.map_err(|error| operation_failed(table, &error))?;
    let version = removed.ok_or_else(|| args.place.absent())?;
    let json = args.place.json("version", version.0);
    Ok(output.line(format_args!("removed version {version}"), &json)?)
}

/// Adds to a counter and shows its new value.
pub(crate) async fn incr(args: &IncrArgs, output: Printer) -> Result<(), Failure> {
    let ObjectArgs { table, .. } = &args.place;
    let opened = args.place.open(&args.connect).await?;
    let sum = match args.ttl {
        Some(ttl) => opened.increment_for(args.place.key(), args.n, ttl).await,
        None => opened.increment(args.place.key(), args.n).await,
    };
    let value = match sum {
        Ok(value) => value,
        Err(error) => return Err(write_failed(&args.connect, table, &error).await),
    };
    let json = args.place.json("value", counter_json(value));
    Ok(output.line(value, &json)?)
}

/// Lets an object expire and shows its new version.
pub(crate) async fn expire(args: &ExpireArgs, output: Printer) -> Result<(), Failure> {
    let unless = |version| Reject::unless_version(Version(version));
    let term = (args.ttl, args.if_version.map_or_else(Reject::never, unless));
    set_ttl(&args.place, &args.connect, Some(term), output).await
}

/// Keeps an object from expiring and shows its new version.
pub(crate) async fn persist(args: &KeyArgs, output: Printer) -> Result<(), Failure> {
    set_ttl(&args.place, &args.connect, None, output).await
}

/// Shows how long an object still lives.
pub(crate) async fn ttl(args: &KeyArgs, output: Printer) -> Result<(), Failure> {
    let ObjectArgs { table, .. } = &args.place;
    let opened = args.place.open(&args.connect).await?;
    let read = opened.read(args.place.key()).await;
    let found = read.map_err(|error| operation_failed(table, &error))?;
    let left = found.ok_or_else(|| args.place.absent())?.ttl.map(ttl_ms);
    let text = match left {
        Some(ms) => ms.div_ceil(1_000).to_string(),
        None => "none".to_owned(),
    };
    Ok(output.line(text, &args.place.json("ttl_ms", left))?)
}

async fn set_ttl(
    place: &ObjectArgs,
    connect: &ConnectArgs,
    term: Option<(Duration, Reject)>,
    output: Printer,
) -> Result<(), Failure> {
    let opened = place.open(connect).await?;
    let changed = match term {
        Some((ttl, reject)) => opened.expire_with(place.key(), ttl, reject).await,
        None => opened.persist(place.key()).await,
    };
    let version = match changed {
        Ok(version) => version.ok_or_else(|| place.absent())?,
        Err(error) => return Err(write_failed(connect, &place.table, &error).await),
    };
    let json = place.json("version", version.0);
    Ok(output.line(format_args!("version {version}"), &json)?)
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
        return Err(FailureKind::Limit.saying(format_args!(
            "the value has more than the {MAX_VALUE} bytes that are allowed; split it over keys"
        )));
    }
    Ok(value)
}
