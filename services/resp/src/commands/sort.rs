//! `SORT` and `SORT_RO`.

use bytes::Bytes;

use super::Args;
use super::args::SYNTAX;
use super::lists::entries;
use super::members::in_order;
use super::sorted_sets::between;
use crate::data::{Collection, CommandResult, KeyType, Keyspace, each};
use crate::protocol::Reply;
use crate::protocol::numbers::float;

/// The memory of an element while it is sorted: with its weight, and once more in the sort.
const SORTED_BYTES: usize = 2 * size_of::<(f64, Option<Bytes>, Bytes)>();
/// The memory of one result of a `GET` pattern: in a list, and in the reply.
const FOUND_BYTES: usize = 3 * size_of::<Bytes>();

/// Whether a sort takes the option `STORE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SortAccess {
    MayStore,
    ReadOnly,
}

/// A parsed pattern of `BY` or `GET`.
#[derive(Clone, Copy, Debug)]
enum SortPattern<'r> {
    Nothing,
    Element,
    /// The string, or with `->` the hash field, under the key `before + element + after`.
    Key {
        before: &'r [u8],
        after: &'r [u8],
        field: Option<&'r [u8]>,
    },
}

impl<'r> SortPattern<'r> {
    fn new(pattern: &'r [u8]) -> Self {
        let Some(star) = pattern.iter().position(|byte| *byte == b'*') else {
            return match pattern {
                b"#" => Self::Element,
                _ => Self::Nothing,
            };
        };
        // An arrow at the very end names no field, so it is a part of the key.
        let arrow =
            (star..pattern.len().saturating_sub(2)).find(|at| pattern[*at..].starts_with(b"->"));
        Self::Key {
            before: &pattern[..star],
            after: &pattern[star + 1..arrow.unwrap_or(pattern.len())],
            field: arrow.map(|arrow| &pattern[arrow + 2..]),
        }
    }

    fn look_up(self, keyspace: &mut Keyspace, element: &Bytes) -> CommandResult<Option<Bytes>> {
        let (key, field) = match self {
            Self::Nothing => return Ok(None),
            Self::Element => return Ok(Some(element.clone())),
            Self::Key { before, after, field } => {
                (Bytes::from([before, element, after].concat()), field)
            }
        };
        Ok(match (keyspace.get(&key)?, field) {
            (Some(_), None) => keyspace.string_if_any(&key)?,
            (Some(object), Some(field)) if object.kind().is_hash() => {
                let taken = keyspace.meter.taken();
                let stored = Collection::open(keyspace, &key, KeyType::Hash)?.get(keyspace, field);
                keyspace.meter.free_since(taken);
                stored?.map(|stored| Collection::unnumbered(stored).1)
            }
            _ => None,
        })
    }
}

fn elements(keyspace: &mut Keyspace, key: &Bytes) -> CommandResult<Vec<Bytes>> {
    let kind = keyspace.get(key)?.map(|object| object.kind());
    let kind = kind
        .filter(|kind| matches!(kind, KeyType::Set | KeyType::SortedSet))
        .unwrap_or(KeyType::List);
    let mut source = Collection::open(keyspace, key, kind)?;
    let all = 0..u64::MAX;
    Ok(match kind {
        KeyType::Set => {
            let members = source.members(keyspace, all)?;
            let members = in_order(keyspace, kind, members)?;
            members.into_iter().map(|member| member.key).collect()
        }
        KeyType::SortedSet => {
            between(keyspace, &mut source, all)?.into_iter().map(|(member, _)| member).collect()
        }
        _ => source.range(keyspace, all)?.into_iter().map(|entry| entry.value).collect(),
    })
}

fn sorted(
    keyspace: &mut Keyspace,
    all: Vec<Bytes>,
    by: SortPattern<'_>,
    is_text: bool,
) -> CommandResult<Vec<Bytes>> {
    keyspace.meter.take(all.len(), SORTED_BYTES)?;
    let mut all = each(all, |element| {
        let weight = by.look_up(keyspace, &element)?;
        keyspace.meter.work(weight.as_ref().map_or(0, Bytes::len))?;
        let number = weight
            .as_ref()
            .filter(|text| !is_text && !text.is_empty())
            .map_or(Some(0.0), |text| float(text));
        let number = number.ok_or("One or more scores can't be converted into double")?;
        // Adding 0 turns -0 into 0, which `total_cmp` would tell apart.
        Ok((number + 0.0, (weight.filter(|_| is_text), element)))
    })?;
    all.sort_by(|left, right| left.0.total_cmp(&right.0).then_with(|| left.1.cmp(&right.1)));
    Ok(all.into_iter().map(|(_, (_, element))| element).collect())
}

/// The key to which these options store the result, if any. The last `STORE` counts.
pub(super) fn store_target(mut options: &[Bytes]) -> &[Bytes] {
    let mut target = &[][..];
    while let [option, rest @ ..] = options {
        let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
        // Values are skipped, because a pattern may itself be the word `store`.
        let count = if is("limit") { 2 } else { usize::from(is("by") || is("get") || is("store")) };
        let Some((values, rest)) = rest.split_at_checked(count) else { break };
        if is("store") {
            target = values;
        }
        options = rest;
    }
    target
}

pub(super) fn sort(
    keyspace: &mut Keyspace,
    mut args: Args<'_>,
    access: SortAccess,
) -> CommandResult {
    let key = args.word()?;
    let mut by = None;
    let mut gets = Vec::new();
    let mut target = None;
    let mut is_text = false;
    let mut is_reversed = false;
    let mut offset = 0;
    let mut count = -1;
    while let Some(option) = args.option() {
        match option.as_str() {
            "asc" | "desc" => is_reversed = option == "desc",
            "alpha" => is_text = true,
            "limit" if args.rest.len() >= 2 => {
                offset = args.integer()?.max(0);
                count = args.integer()?;
            }
            "by" => by = Some(SortPattern::new(args.word()?)),
            "get" => gets.push(SortPattern::new(args.word()?)),
            "store" if access == SortAccess::MayStore => target = Some(args.word()?),
            _ => return Err(SYNTAX.into()),
        }
    }
    let mut all = elements(keyspace, key)?;
    // A `BY` pattern without `*`, such as `nosort`, asks for no sorting.
    if by.is_none_or(|by| matches!(by, SortPattern::Key { .. })) {
        all = sorted(keyspace, all, by.unwrap_or(SortPattern::Element), is_text)?;
    }
    if is_reversed {
        all.reverse();
    }
    if gets.is_empty() {
        gets.push(SortPattern::Element);
    }
    // A negative count becomes huge, and takes all.
    let chosen = all.iter().skip(offset as usize).take(count as usize);
    keyspace.meter.take(chosen.len(), gets.len() * FOUND_BYTES)?;
    let wanted = chosen.flat_map(|element| gets.iter().map(move |pattern| (pattern, element)));
    let found = each(wanted, |(pattern, element)| pattern.look_up(keyspace, element))?;
    let Some(target) = target else {
        return Ok(Reply::list(found));
    };
    let mut list = Collection::new(target, KeyType::List);
    let found = Vec::from_iter(found.into_iter().map(Option::unwrap_or_default));
    list.splice(keyspace, 0..0, entries(&found))?;
    list.save(keyspace)?;
    Ok(found.len().into())
}
