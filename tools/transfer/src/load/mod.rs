//! Puts the rows of a file into a table.
//!
//! Files come from spreadsheets, scripts and exports, and do not say how they were written. A load
//! detects that while it streams the file. If two readings fit, it takes the likelier one and warns
//! (`ambiguities`). If none fits, it stops at that line. No rule tells every heading from a row, such as
//! `rent,1850` from `country,2023`. So the summary shows the names that were used, and the user can give
//! others.
//!
//! ```text
//!  module            the first row of people.csv.gz
//!  input             "id;name\r\n7;Ada\r\n"                     unpacked, as UTF-8
//!  text              line 2: "7;Ada"
//!  csv, tsv, json    ["7", "Ada"]                               the heading has shown the ';'
//!  rows              key 7, value {"id":"7","name":"Ada"}
//!  chunks            --- up to 512 rows at a time leave the reader's thread ---
//!  positions         compared with the table first, if the keys are only line numbers
//!  feed              a batch, or `collections` for the parts of a Redis collection
//!  store             written with a new version; `store_versioned` keeps that of an export
//! ```

mod ambiguities;
mod chunks;
mod collections;
mod csv;
mod feed;
mod heading;
mod input;
mod json;
mod keys;
mod positions;
mod record;
mod row;
mod rows;
mod spool;
mod store;
mod store_versioned;
mod text;
mod tsv;
mod versioned;

use std::collections::BTreeSet;
use std::io::Read;
use std::time::{Duration, Instant};

use ramkeep_command_runtime::connect::operation_failed;
use ramkeep_command_runtime::{ConnectArgs, Failure};

use self::ambiguities::Ambiguities;
use self::collections::CollectionRows;
pub use self::csv::GivenDialect;
pub use self::record::{Quotes, Spaces};
use self::row::Row;
use self::rows::Rows;
pub use self::rows::{Format, ReadOptions, RowLayout};
use self::store::{ExistingObjects, PlainLoad};
use self::store_versioned::{VersionedLoad, reserve_versions};
use crate::cluster_clock::ClusterClock;
use crate::collections::open_collections;
use crate::{Observer, StepProgress};

#[derive(Debug, Default)]
pub struct LoadOptions {
    /// It is created if it does not exist.
    pub table: String,
    /// Whether each object gets the version in its line of an export, and not a new one.
    pub keep_versions: bool,
    /// Whether every value of 8 bytes becomes a counter.
    pub counters: bool,
    /// Whether to store what is readable of a Redis collection that lacks parts.
    pub salvage: bool,
    /// Whether rows whose keys are their positions may overwrite other data.
    pub overwrite: bool,
    pub reading: ReadOptions,
}

#[derive(Clone, Debug, Default)]
pub struct LoadTotals {
    pub layout: RowLayout,
    pub rows: usize,
    /// Bytes of keys and values.
    pub bytes: usize,
    /// Rows that replaced an earlier row, or with `keep_versions` an object of a lower version.
    pub replaced: usize,
    /// Objects that the table had before the load, and that rows have overwritten.
    pub overwritten: usize,
    /// Rows that the table had already. They are compared only with `keep_versions`, or if the keys
    /// are positions.
    pub present: usize,
    /// Rows of an export that are skipped, because their deadlines have passed.
    pub expired: usize,
    /// Rows that omit their last columns.
    pub short_rows: u64,
    /// The time for writing, without that for connecting.
    pub elapsed: Duration,
    torn: usize,
}

impl LoadOptions {
    /// Fails if the options contradict each other.
    pub fn check(&self) -> Result<(), &'static str> {
        let reading = &self.reading;
        let format = reading.format;
        if matches!(format, None | Some(Format::Lines)) && reading.key_names().is_some() {
            return Err(
                "plain lines have no columns: give --format csv, tsv, json or jsonl, or leave \
                 out --key",
            );
        }
        if reading.dialect.delimiter.is_some() && !matches!(format, Some(Format::Csv | Format::Tsv))
        {
            return Err("--delimiter needs --format csv");
        }
        let columns = &reading.columns;
        if !columns.is_empty() && !matches!(format, Some(Format::Csv | Format::Tsv)) {
            return Err("--columns needs --format csv or tsv");
        }
        let distinct = BTreeSet::from_iter(columns.iter().filter(|name| !name.is_empty()));
        if distinct.len() < columns.len() {
            return Err(
                "--columns needs a different name for each column, as in --columns id,name",
            );
        }
        let may_be_export =
            reading.key.is_none() && matches!(format, None | Some(Format::Json | Format::Jsonl));
        if self.keep_versions && !may_be_export {
            return Err(
                "--keep-versions takes the lines of `scan --json`: leave out --key, and give \
                 --format jsonl",
            );
        }
        if self.counters && !self.keep_versions {
            return Err("--counters needs --keep-versions");
        }
        Ok(())
    }

    /// Stores the rows of `input`. A torn collection is no failure here: see
    /// [`LoadTotals::check_complete`].
    pub async fn load(
        &self,
        input: Box<dyn Read + Send>,
        connect: &ConnectArgs,
        observer: &dyn Observer,
        progress: Box<dyn StepProgress>,
    ) -> Result<LoadTotals, Failure> {
        let ambiguities = Ambiguities::default();
        let rows = self.rows(input, &ambiguities);
        let (first, rest, layout) =
            rows.map_err(|why| Failure::new(why).because("nothing is stored"))?;
        let client = connect.client().await?;
        // After a restore, the table would have only a part of this work.
        ramkeep_client::internal::ignore_restores(&client);
        let table = client.create_table(&self.table).await?;
        let collections = open_collections(&client, &self.table).await?;
        let mut large = CollectionRows::new(&collections, &self.table, self.salvage, observer);
        let start = Instant::now();
        let is_positional = first.as_ref().is_some_and(|row| row.is_positional);
        let clock = match first.as_ref().filter(|row| row.version.is_some()) {
            Some(exported) => {
                let clock = ClusterClock::read_or_local(&table, &exported.key).await;
                Some(clock.map_err(|error| operation_failed(&self.table, &error))?)
            }
            None => None,
        };
        let timed = move |row: Row| clock.into_iter().fold(row, Row::timed);
        let rows = Box::new(first.map(Ok).into_iter().chain(rest).map(move |row| row.map(timed)));
        let ended = if self.keep_versions {
            VersionedLoad::new(connect, &table).run(rows, &mut large, &*progress).await
        } else {
            let existing = match is_positional && !self.overwrite {
                true => ExistingObjects::Protect,
                false => ExistingObjects::Overwrite,
            };
            PlainLoad::new(connect, &table, existing).run(rows, &mut large, &*progress).await
        };
        drop(progress);
        // A failed load warns too: it has stored rows, and a wrong guess may explain its failure.
        ambiguities.warn(observer);
        let (totals, warning) = ended.map_err(|failure| large.explain(failure))?;
        if let Some((kind, message)) = warning {
            observer.warn(kind, &message);
        }
        if self.keep_versions {
            let reserved = reserve_versions(connect, &client, &table).await;
            let what = "all rows are stored, but later writes may repeat versions";
            reserved.map_err(|failure| failure.within(what).because("load the file again"))?;
        }
        Ok(LoadTotals {
            layout,
            rows: totals.rows + large.expired,
            expired: large.expired,
            short_rows: ambiguities.short_rows(),
            elapsed: start.elapsed(),
            torn: large.torn,
            ..totals
        })
    }

    /// The first row, the others, and their layout.
    fn rows(
        &self,
        input: Box<dyn Read + Send>,
        ambiguities: &Ambiguities,
    ) -> Result<(Option<Row>, Rows, RowLayout), String> {
        let (mut rows, layout) = if self.keep_versions {
            let rows: Rows = Box::new(versioned::rows(self.reading.lines(input)?, self.counters));
            (rows, RowLayout::Json)
        } else {
            self.reading.rows(input, ambiguities)?
        };
        // The first row is parsed at once, so that a file of the wrong kind leaves no empty table.
        Ok((rows.next().transpose()?, rows, layout))
    }
}

/// The kind and the text of a warning about the totals.
type TotalsWarning = Option<(&'static str, String)>;

impl LoadTotals {
    /// The rows that the table has after a load without `keep_versions`.
    pub fn stored(&self) -> usize {
        self.rows - self.replaced - self.expired
    }

    /// The rows that a load with `keep_versions` has written.
    pub fn restored(&self) -> usize {
        self.rows - self.present - self.expired
    }

    /// Describes a load without `keep_versions`.
    pub fn plain_counts(&self) -> String {
        let Self { replaced, overwritten, present, .. } = *self;
        let mut counts = format!("{} stored", self.stored());
        if present > 0 {
            counts += &format!(" ({present} there already)");
        }
        counts += &format!(", {} replaced", replaced + overwritten);
        if overwritten > 0 {
            counts += &format!(" ({overwritten} overwritten in the table)");
        }
        counts
    }

    /// Describes a load with `keep_versions`.
    pub fn versioned_counts(&self) -> String {
        let counts = format!("{} restored, {} there already", self.restored(), self.present);
        match self.replaced {
            0 => counts,
            replaced => format!("{counts}, {replaced} replaced"),
        }
    }

    /// Fails if a torn collection was left out.
    pub fn check_complete(&self) -> Result<(), Failure> {
        match self.torn {
            0 => Ok(()),
            torn => Err(Failure::new(format_args!(
                "the input has {torn} of its collections torn, and their keys stay as they were; \
                 all else is stored; export the table again, with `ramkeep export` and not with \
                 `scan`, or give --salvage to store what is readable"
            ))),
        }
    }
}
