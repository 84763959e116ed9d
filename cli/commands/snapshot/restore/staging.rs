//! The tables that a restore fills, under names that no application uses.
//!
//! # Invariants
//! 1. Each run has tables of its own, and begins with empty ones. So a repeated restore gives
//!    exactly the snapshot, and two restores never mix.
//! 2. A table whose name has the form of [`Staging::name`] holds nothing of value once its run has
//!    ended: it is unfinished, or it was replaced.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, TryStreamExt, stream};
use ramkeep_cli_support::{Failure, StopSignals};
use ramkeep_client::{Error, Table};
use ramkeep_wire::coordinator::{MAX_RENAMED, Request};
use ramkeep_wire::limits::MAX_TABLE_NAME;

use super::super::{Activity, unless_stopped};
use super::{Target, Wanted};

const PREFIX: &str = ".restoring-";
/// Hexadecimal digits after the prefix: eight name the run, and four number its tables.
const DIGITS: usize = 12;
/// Tables that are made or dropped at the same time.
pub(super) const TABLES_AT_ONCE: usize = 16;

/// A table that is being filled.
pub(super) struct Staged<'a> {
    pub(super) wanted: &'a Wanted<'a>,
    pub(super) table: Table,
}

/// The tables of one run.
pub(super) struct Staging<'a> {
    target: &'a Target<'a>,
    wanted: &'a [Wanted<'a>],
    run: u32,
}

/// Whether a restore has given a table this name.
pub(super) fn is_staging(name: &str) -> bool {
    staged_for(name).is_some()
}

/// The name that a staging table is for, as far as it fits.
fn staged_for(name: &str) -> Option<&str> {
    let (digits, rest) = name.strip_prefix(PREFIX)?.split_at_checked(DIGITS)?;
    let are_digits = digits.bytes().all(|one| one.is_ascii_hexdigit());
    rest.strip_prefix('-').filter(|_| are_digits)
}

fn shortened(name: &str) -> &str {
    &name[..name.floor_char_boundary(MAX_TABLE_NAME - PREFIX.len() - DIGITS - 1)]
}

impl<'a> Staging<'a> {
    pub(super) fn new(target: &'a Target<'a>, wanted: &'a [Wanted<'a>]) -> Result<Self, Failure> {
        Ok(Self {
            target,
            wanted,
            run: getrandom::u32()?,
        })
    }

    /// The name of a wanted table while it is filled. With `is_old`, that of the table that it has
    /// replaced.
    fn name(&self, index: usize, is_old: bool) -> String {
        let (run, name) = (self.run, shortened(self.wanted[index].name));
        let number = 2 * index + usize::from(is_old);
        format!("{PREFIX}{run:08x}{number:04x}-{name}")
    }

    /// Drops what other restores of the wanted tables have left among `existing`.
    pub(super) async fn drop_leftovers(&self, existing: &BTreeSet<String>) -> Result<(), Failure> {
        let wanted = BTreeSet::from_iter(self.wanted.iter().map(|table| shortened(table.name)));
        let leftovers = existing.iter().filter(|name| is_staging(name)).cloned();
        let is_ours = |name: &String| staged_for(name).is_some_and(|name| wanted.contains(name));
        let (ours, others): (Vec<_>, Vec<_>) = leftovers.partition(is_ours);
        if let Some(name) = others.first() {
            let text = format!(
                "table {name} belongs to another restore; if that was interrupted, `ramkeep table \
                 drop` frees its memory"
            );
            self.target.output.warn("unfinished", &text);
        }
        self.drop_all(ours).await
    }

    /// Makes the empty tables, in the order of the wanted ones.
    pub(super) async fn create(&self) -> Result<Vec<Staged<'a>>, Failure> {
        let _activity = Activity::new("making the tables");
        let create = |(index, wanted): (usize, &'a Wanted<'a>)| async move {
            let (target, name) = (self.target, self.name(index, false));
            let created = target.client.create_table(&name).await;
            let table = target.explain(wanted.name, created).await?;
            Ok(Staged { wanted, table })
        };
        let all = stream::iter(self.wanted.iter().enumerate()).map(create);
        all.buffered(TABLES_AT_ONCE).try_collect().await
    }

    /// Gives the tables their names. With `replace`, drops those that had them.
    pub(super) async fn publish(
        &self,
        tables: &[Staged<'a>],
        replace: bool,
    ) -> Result<(), Failure> {
        let _activity = Activity::new("naming the tables");
        let coordinators = &self.target.coordinators;
        let existing = match replace {
            true => coordinators.tables().await?,
            false => Vec::new(),
        };
        let existing = BTreeMap::from_iter(existing.iter().map(|one| (&*one.name, one.table)));
        let numbered = Vec::from_iter(tables.iter().enumerate());
        for group in numbered.chunks(MAX_RENAMED / 2) {
            let (mut names, mut replaced) = (Vec::new(), Vec::new());
            for (index, Staged { wanted, table }) in group {
                names.push((table.id(), wanted.name.to_owned()));
                if let Some(old) = existing.get(wanted.name) {
                    names.push((*old, self.name(*index, true)));
                    replaced.push(self.name(*index, true));
                }
            }
            let renamed = coordinators.ask(&Request::RenameTables(names)).await;
            renamed.map_err(|failure| {
                (failure.within("cannot give the restored tables their names"))
                    .because("`ramkeep table list` shows which have them")
            })?;
            if let Err(failure) = self.drop_all(replaced).await {
                let text = format!("a replaced table is left as {PREFIX}...; drop it: {failure}");
                self.target.output.warn("unfinished", &text);
            }
        }
        Ok(())
    }

    /// Drops the unfinished tables after `failure`, which it returns.
    pub(super) async fn abandon(&self, failure: Failure, signals: &mut StopSignals) -> Failure {
        let _activity = Activity::new("dropping the unfinished tables");
        let names = (0..self.wanted.len()).map(|index| self.name(index, false));
        match unless_stopped(signals, self.drop_all(names.collect())).await {
            Ok(()) => failure,
            Err(_) => failure.because(format_args!(
                "tables named {PREFIX}... may be left, which the next restore drops"
            )),
        }
    }

    async fn drop_all(&self, names: Vec<String>) -> Result<(), Failure> {
        let drop_one = |name: String| async move {
            match self.target.client.drop_table(&name).await {
                Err(Error::TableNotFound) => Ok(()),
                dropped => self.target.explain(&name, dropped).await,
            }
        };
        let all = stream::iter(names).map(drop_one);
        all.buffer_unordered(TABLES_AT_ONCE).try_collect().await
    }
}
