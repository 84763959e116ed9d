//! Sorted sets: unions, intersections and differences.

use bytes::Bytes;

use super::{Destination, fill, reply, score_of, sortable};
use crate::commands::Args;
use crate::commands::args::SYNTAX;
use crate::commands::combining::{Combination, Sources};
use crate::commands::sets::limit;
use crate::data::{Collection, CommandResult, KeyType, Keyspace, each};
use crate::protocol::numbers::float;

/// The sources that a request names. Plain sets count too.
fn sources(keyspace: &mut Keyspace, args: &mut Args<'_>) -> CommandResult<Sources> {
    let count = u64::try_from(args.integer()?).ok().filter(|count| *count > 0);
    let count = count
        .ok_or_else(|| format!("at least 1 input key is needed for '{}' command", args.name))?;
    Sources::open(keyspace, args.words(count, SYNTAX)?, |keyspace, key| {
        let is_set = keyspace.get(key)?.is_some_and(|object| object.kind() == KeyType::Set);
        Collection::open(keyspace, key, if is_set { KeyType::Set } else { KeyType::SortedSet })
    })
}

pub(in crate::commands) fn zintercard(
    keyspace: &mut Keyspace,
    mut args: Args<'_>,
) -> CommandResult {
    let sources = sources(keyspace, &mut args)?.deduplicated();
    let limit = limit(args)?;
    Ok(Combination::Intersection.apply(keyspace, sources, |_, _, _| 0.0)?.len().min(limit).into())
}

fn or_zero(score: f64) -> f64 {
    // Redis counts infinity times 0, and the sum of opposite infinities, as 0.
    if score.is_nan() { 0.0 } else { score + 0.0 }
}

pub(in crate::commands) fn combine(
    keyspace: &mut Keyspace,
    mut args: Args<'_>,
    combination: Combination,
    destination: Destination,
) -> CommandResult {
    let target = destination.read_key(&mut args)?;
    let sources = sources(keyspace, &mut args)?;
    let sum = |left, right| or_zero(left + right);
    let mut weights = vec![1.0; sources.count()];
    let mut aggregate = sum as fn(f64, f64) -> f64;
    let mut has_scores = false;
    while let Some(option) = args.option() {
        match (option.as_str(), combination != Combination::Difference) {
            ("withscores", _) if target.is_none() => has_scores = true,
            ("weights", true) => {
                let weight = |word: &Bytes| Ok(float(word).ok_or("weight value is not a float")?);
                weights = each(args.words(sources.count() as u64, SYNTAX)?, weight)?;
            }
            ("aggregate", true) if args.takes("sum") => aggregate = sum,
            ("aggregate", true) if args.takes("min") => aggregate = f64::min,
            ("aggregate", true) if args.takes("max") => aggregate = f64::max,
            _ => return Err(SYNTAX.into()),
        }
    }
    let mut all = combination.apply(keyspace, sources, |so_far, at, value| {
        let score = or_zero(weights[at] * score_of(value));
        so_far.map_or(score, |so_far| aggregate(so_far, score))
    })?;
    all.sort_unstable_by(|left, right| {
        (sortable(left.1), &left.0).cmp(&(sortable(right.1), &right.0))
    });
    match target {
        Some(target) => fill(keyspace, Collection::new(target, KeyType::SortedSet), &all),
        None => Ok(reply(all, has_scores)),
    }
}
