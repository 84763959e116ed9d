//! `ramkeep index`: make, list and drop the indexes of a table.

mod state;

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use indicatif::{ProgressBar, ProgressFinish};
use ramkeep_client::{Error, Range, Table};
use ramkeep_command_runtime::connect::operation_failed;
use ramkeep_command_runtime::coordinators::refusal;
use ramkeep_command_runtime::survey::copying_after_takeover;
use ramkeep_command_runtime::{Columns, ConnectArgs, CoordinatorClient, Failure, Printer};
use ramkeep_wire::coordinator::{Answer, Refused, Request};
use ramkeep_wire::indexes::{BY_KEY, SortedBy, dotted};
use ramkeep_wire::plural;
use serde_json::{Value, json};

/// Number of objects sampled to detect a field that will not sort as expected.
const SAMPLE_SIZE: usize = 200;

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum IndexArgs {
    /// Index a field of a table's values, which are JSON objects, for `find`
    ///
    /// The table serves meanwhile, and the command waits until the index is built. Numbers sort by
    /// their size, and texts by their bytes. Objects without the field are left out.
    Create(CreateIndexArgs),
    /// Show the indexes and the ordered tables, and whether each is ready or waits
    List(ListIndexesArgs),
    /// Drop an index; the objects stay
    Drop(IndexNameArgs),
}

/// Arguments that name an index.
#[derive(Clone, Debug, Args)]
pub(crate) struct IndexNameArgs {
    /// The table's name
    table: String,
    /// The index's name
    name: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct CreateIndexArgs {
    #[command(flatten)]
    index: IndexNameArgs,
    /// The field, or the column of a loaded file [default: the index's name]
    #[arg(long)]
    field: Option<String>,
    /// Index a text such as "42" as a number, which the columns of a CSV file need
    #[arg(long)]
    numeric: bool,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct ListIndexesArgs {
    /// Only the indexes of this table
    table: Option<String>,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl IndexArgs {
    pub(crate) async fn run(&self, output: Printer) -> Result<(), Failure> {
        match self {
            Self::Create(args) => args.run(output).await,
            Self::List(args) => args.run(output).await,
            Self::Drop(IndexNameArgs { table, name, connect }) => {
                let dropped = connect.table(table).await?.drop_index(name).await;
                connect.explain(table, dropped).await?;
                let json = json!({ "table": table, "name": name, "dropped": true });
                Ok(output.line(format!("index {name} of table {table} is dropped"), &json)?)
            }
        }
    }
}

/// Whether an index treats this text as a number.
pub(super) fn is_number(text: &str) -> bool {
    text.parse().is_ok_and(f64::is_finite)
}

/// All objects of an index. Its `name` is [`BY_KEY`] for the order of a table.
fn whole_range(table: &Table, name: &str) -> Range {
    match name {
        BY_KEY => table.range(..),
        name => table.find_range(name, ..),
    }
}

/// Waits until all masters have built an index. `probe` gives a range of it.
async fn until_built(
    connect: &ConnectArgs,
    probe: impl Fn() -> Range,
    output: Printer,
) -> Result<(), Error> {
    let bar = ProgressBar::new_spinner().with_message("the masters sort their objects");
    let bar = bar.with_finish(ProgressFinish::AndClear);
    bar.enable_steady_tick(Duration::from_millis(200));
    let mut has_reported = false;
    loop {
        if !has_reported && let Some(copying) = copying_after_takeover(connect).await {
            let text =
                format!("{copying}, and the sorting may wait for that; see `ramkeep status`");
            bar.suspend(|| output.progress("takeover", &text));
            has_reported = true;
        }
        match probe().limit(1).next().await {
            // A range waits for the build, which may take longer than any one deadline.
            Some(Err(Error::Timeout { .. })) => {}
            Some(Err(error)) => return Err(error),
            Some(Ok(_)) | None => return Ok(()),
        }
    }
}

/// Waits until an index is built. If that fails and the index `is_new`, drops it again. Its `name` is
/// [`BY_KEY`] for the order of a table.
pub(super) async fn build_or_roll_back(
    connect: &ConnectArgs,
    table: &Table,
    name: &str,
    is_new: bool,
    output: Printer,
) -> Result<(), Failure> {
    let probe = || whole_range(table, name);
    let Err(error) = until_built(connect, probe, output).await else {
        return Ok(());
    };
    let failure = operation_failed(table.name(), &error);
    let (stays, is_gone) = match name {
        BY_KEY => ("the table stays ordered", "the table stays as it was, without an order"),
        _ => ("the index stays", "the new index is dropped"),
    };
    if !is_new {
        return Err(failure.because(format!("{stays}, as it was")));
    }
    Err(match roll_back(connect, table, name).await {
        Ok(()) => failure.because(is_gone),
        Err(why) => failure.because(format!("{stays}, since it could not be taken back ({why})")),
    })
}

/// Drops an index or an order. The library has no call for the latter.
async fn roll_back(connect: &ConnectArgs, table: &Table, name: &str) -> Result<(), Failure> {
    let request =
        Request::SetIndex { table: table.id(), name: name.to_owned(), by: None, once: None };
    let coordinators = CoordinatorClient::of(connect)?;
    match coordinators.answer(&request).await?.answer {
        Answer::Refused(Refused::NoSuchIndex | Refused::NoSuchTable) => Ok(()),
        Answer::Refused(why) => Err(refusal(&why)),
        _ => Ok(()),
    }
}

impl CreateIndexArgs {
    async fn run(&self, output: Printer) -> Result<(), Failure> {
        let IndexNameArgs { name, connect, .. } = &self.index;
        let table = connect.table(&self.index.table).await?;
        let began = Instant::now();
        let field = self.field.as_ref().unwrap_or(name);
        let of = table.name();
        // A failed build may drop only an index that this command has made.
        let before = connect.explain(of, table.indexes().await).await?;
        let is_new = before.iter().all(|index| index.name != *name);
        let made = if self.numeric {
            table.create_numeric_index(name, field).await
        } else {
            table.create_index(name, field).await
        };
        connect.explain(of, made).await?;
        build_or_roll_back(connect, &table, name, is_new, output).await?;
        if let Some((kind, text)) = self.field_warning(&table, field).await {
            output.warn(kind, &text);
        }
        let text = if is_new {
            format!("index {name} of table {of} is created")
        } else {
            format!("index {name} of table {of} exists already")
        };
        let json = json!({
            "table": of,
            "name": name,
            "field": field,
            "numeric": self.numeric,
            "created": is_new,
            "seconds": began.elapsed().as_secs_f64(),
        });
        Ok(output.line(text, &json)?)
    }

    /// A warning if some of the table's objects suggest that the index is not what was meant.
    async fn field_warning(&self, table: &Table, field: &str) -> Option<(&'static str, String)> {
        let mut scan = table.scan();
        let mut values = Vec::new();
        while values.len() < SAMPLE_SIZE
            && let Some(Ok((_, object))) = scan.next().await
        {
            values.push(serde_json::from_slice(&object.value).unwrap_or(Value::Null));
        }
        let all = table.indexes().await.ok()?;
        let is_nested = all.iter().any(|index| index.name == self.index.name && index.is_nested);
        let inner = |value| field.split('.').try_fold(value, Value::get);
        if field.contains('.') && !is_nested && values.iter().any(|value| inner(value).is_some()) {
            let text = format!(
                "this index was made for top-level fields only, and does not find {field} in nested objects; drop it and create it again"
            );
            return Some(("field_missing", text));
        }
        let fields = Vec::from_iter(
            values.iter().filter_map(|value| value.get(field).or_else(|| inner(value))),
        );
        let texts = fields.iter().filter_map(|value| value.as_str());
        let texts = Vec::from_iter(texts.filter(|text| !text.is_empty()));
        let other = texts.iter().find(|text| !is_number(text));
        // A leading zero suggests a code, such as a postal code.
        let is_code = |text: &&str| matches!(text.as_bytes(), [b'0', b'0'..=b'9', ..]);
        if fields.is_empty() {
            let names = values.first()?.as_object().map(|all| Vec::from_iter(all.keys().cloned()));
            let has = names
                .map_or("is no JSON object".to_owned(), |all| format!("has {}", all.join(", ")));
            let text = format!(
                "the field {field} is missing from a sample of {}; the first object {has}",
                plural::count(values.len(), "object")
            );
            Some(("field_missing", text))
        } else if self.numeric {
            let text = format!(
                "the field {field} has {:?}, which is no number and is in no range of numbers",
                other?
            );
            Some(("not_a_number", text))
        } else if !texts.is_empty() && other.is_none() && !texts.iter().any(is_code) {
            let text = format!(
                "the field {field} holds numbers as text, so 1000 comes before 200; for ranges of \
                 numbers, drop the index and create it with --numeric"
            );
            Some(("numbers_as_text", text))
        } else {
            None
        }
    }
}

impl ListIndexesArgs {
    async fn run(&self, output: Printer) -> Result<(), Failure> {
        let only = match &self.table {
            Some(name) => Some(self.connect.table(name).await?.id()),
            None => None,
        };
        let coordinators = CoordinatorClient::of(&self.connect)?;
        let tables = coordinators.tables().await?;
        let all = coordinators.indexes().await?;
        let mut listed = Vec::new();
        for table in tables.iter().filter(|table| only.is_none_or(|id| id == table.table)) {
            listed.extend(all.of(table.table).map(|(name, by)| ([table.name.as_str(), name], by)));
        }
        let names = Vec::from_iter(listed.iter().map(|(names, _)| *names));
        let states = state::probe_all(&self.connect, &names).await;
        let mut columns = Columns::new(["table", "index", "sorted by", "state"]);
        let mut indexes = Vec::new();
        let mut ordered = Vec::new();
        let mut orders = Vec::new();
        for (([table, name], by), state) in listed.into_iter().zip(states) {
            let by = match by {
                SortedBy::Key => {
                    ordered.push(table);
                    orders.push(json!({ "table": table, "state": state.name() }));
                    "the keys".to_owned()
                }
                SortedBy::Field { name: field, is_numeric } => {
                    let field = dotted(field);
                    indexes.push(json!({
                        "table": table,
                        "name": name,
                        "field": field,
                        "numeric": is_numeric,
                        "state": state.name(),
                    }));
                    format!("field {field}{}", if *is_numeric { ", numeric" } else { "" })
                }
            };
            let name = if name == BY_KEY { "-" } else { name };
            columns.row([table, name, &by, state.text()].map(str::to_owned));
        }
        let text = match indexes.len() + ordered.len() {
            0 => "no indexes".to_owned(),
            _ => columns.to_string(),
        };
        let json = json!({ "indexes": indexes, "ordered_tables": ordered, "orders": orders });
        Ok(output.line(text.trim_end(), &json)?)
    }
}
