//! `LCS`: the longest common subsequence of two strings.

use super::Args;
use super::args::SYNTAX;
use crate::data::{CommandResult, FixedLimit, Keyspace};
use crate::limits::MAX_LCS_CELLS;
use crate::protocol::Reply;

/// The positions of the longest common subsequence in both strings, in reverse order.
fn common(keyspace: &mut Keyspace, left: &[u8], right: &[u8]) -> CommandResult<Vec<[usize; 2]>> {
    let width = right.len() + 1;
    FixedLimit::LcsCells.check((left.len() + 1) * width, MAX_LCS_CELLS)?;
    keyspace.meter.take((left.len() + 1) * width, size_of::<u32>())?;
    let mut lengths = vec![0_u32; (left.len() + 1) * width];
    for (row, mine) in (1..).zip(left) {
        for (at, theirs) in (row * width + 1..).zip(right) {
            lengths[at] = if mine == theirs {
                lengths[at - width - 1] + 1
            } else {
                lengths[at - width].max(lengths[at - 1])
            };
        }
    }
    let mut row = left.len();
    let mut column = right.len();
    let mut positions = Vec::new();
    while row > 0 && column > 0 {
        let at = row * width + column;
        if left[row - 1] == right[column - 1] {
            row -= 1;
            column -= 1;
            positions.push([row, column]);
        } else if lengths[at - width] > lengths[at - 1] {
            row -= 1;
        } else {
            column -= 1;
        }
    }
    Ok(positions)
}

pub(super) fn lcs(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let mut string = || {
        let key = args.word()?;
        if keyspace.get(key)?.is_some_and(|object| !object.kind().is_string()) {
            return Err("The specified keys must contain string values".into());
        }
        CommandResult::Ok(keyspace.string(key)?.0.unwrap_or_default())
    };
    let left = string()?;
    let right = string()?;
    let mut counts = false;
    let mut locates = false;
    let mut has_lengths = false;
    let mut shortest = 0;
    while let Some(option) = args.option() {
        match option.as_str() {
            "len" => counts = true,
            "idx" => locates = true,
            "withmatchlen" => has_lengths = true,
            "minmatchlen" => shortest = args.integer()?,
            _ => return Err(SYNTAX.into()),
        }
    }
    let positions = common(keyspace, &left, &right)?;
    let runs = positions.chunk_by(|later, earlier| *later == earlier.map(|at| at + 1));
    let runs = runs.filter(|run| run.len() as i64 >= shortest).map(|run| {
        let ends = [0, 1].map(|side| Reply::list([run[run.len() - 1][side], run[0][side]]));
        Reply::list(ends.into_iter().chain(has_lengths.then(|| run.len().into())))
    });
    match (counts, locates) {
        (true, true) => Err("If you want both the length and indexes, please just use IDX.".into()),
        (true, false) => Ok(positions.len().into()),
        (false, true) => {
            Ok(Reply::fields([("matches", Reply::list(runs)), ("len", positions.len().into())]))
        }
        (false, false) => {
            Ok(Reply::Bulk(positions.iter().rev().map(|[at, _]| left[*at]).collect()))
        }
    }
}
