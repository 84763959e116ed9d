//! Commands that hashes, sets and sorted sets share, such as scans and random sampling.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::Args;
use super::args::SYNTAX;
use super::sorted_sets::score_of;
use crate::data::{
    Collection, CommandResult, Entry, FixedLimit, KeyType, Keyspace, Pattern, PatternSteps, each,
};
use crate::limits::{MAX_GENERATED_REPLY, WORD_BYTES};
use crate::protocol::Reply;
use crate::protocol::numbers::{float_text, integer};

/// The default `COUNT` of a scan.
const DEFAULT_COUNT: u64 = 10;

/// The kind of item that a scan iterates over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ScanSubject {
    Keys,
    Members,
}

/// The arguments of a scan after its key.
pub(super) struct ScanOptions {
    pub(super) cursor: u64,
    pub(super) count: u64,
    pub(super) pattern: Option<Bytes>,
    pub(super) kind: Option<Bytes>,
}

impl ScanOptions {
    pub(super) fn read(mut args: Args<'_>, subject: ScanSubject) -> CommandResult<Self> {
        let cursor = str::from_utf8(args.word()?).ok().and_then(|text| text.parse().ok());
        let mut options = Self {
            cursor: cursor.ok_or("invalid cursor")?,
            count: DEFAULT_COUNT,
            pattern: None,
            kind: None,
        };
        while let Some(option) = args.option() {
            match option.as_str() {
                "match" => options.pattern = Some(args.word()?.clone()),
                "count" => {
                    options.count = u64::try_from(args.integer()?)
                        .ok()
                        .filter(|count| *count > 0)
                        .ok_or(SYNTAX)?;
                }
                "type" if subject == ScanSubject::Keys => options.kind = Some(args.word()?.clone()),
                _ => return Err(SYNTAX.into()),
            }
        }
        Ok(options)
    }
}

pub(super) fn scan_reply(cursor: u64, found: impl IntoIterator<Item = Bytes>) -> Reply {
    Reply::list([cursor.to_string().into(), Reply::list(found)])
}

/// Puts members in the order that Redis gives a small collection.
pub(super) fn in_order(
    keyspace: &mut Keyspace,
    kind: KeyType,
    mut members: Vec<Entry>,
) -> CommandResult<Vec<Entry>> {
    let taken = keyspace.meter.taken();
    keyspace.meter.take(members.len(), size_of::<(Option<i64>, Entry, usize)>())?;
    members.sort_by_cached_key(|member| match kind {
        KeyType::Hash => (
            Some(Collection::unnumbered(member.value.clone()).0 as i64),
            Bytes::new(),
            Bytes::new(),
        ),
        _ => (
            integer(&member.key).filter(|_| kind == KeyType::Set),
            member.value.clone(),
            member.key.clone(),
        ),
    });
    keyspace.meter.free_since(taken);
    Ok(members)
}

/// `HLEN`, `LLEN`, `SCARD` and `ZCARD`.
pub(super) fn len(keyspace: &mut Keyspace, mut args: Args<'_>, kind: KeyType) -> CommandResult {
    Ok(Collection::open(keyspace, args.word()?, kind)?.len().into())
}

/// `HEXISTS` and `SISMEMBER`.
pub(super) fn has(keyspace: &mut Keyspace, mut args: Args<'_>, kind: KeyType) -> CommandResult {
    let key = args.word()?;
    let found = keyspace.look_up_fields(|keyspace| {
        Collection::open(keyspace, key, kind)?.get_all(keyspace, args.rest)
    })?;
    Ok(found.iter().all(Option::is_some).into())
}

/// `HDEL` and `SREM`.
pub(super) fn remove(keyspace: &mut Keyspace, mut args: Args<'_>, kind: KeyType) -> CommandResult {
    let mut collection = Collection::open(keyspace, args.word()?, kind)?;
    let removed = collection.remove_all(keyspace, args.rest)?;
    collection.save(keyspace)?;
    Ok(removed.into())
}

/// The members that match a pattern.
fn matching(
    keyspace: &mut Keyspace,
    members: Vec<Entry>,
    pattern: &[u8],
) -> CommandResult<Vec<Entry>> {
    let longest = members.iter().map(|member| member.key.len()).max().unwrap_or(0);
    let pattern = Pattern::for_members(pattern, longest, &mut keyspace.meter)?;
    keyspace.meter.take(members.len(), size_of::<Entry>())?;
    let mut steps = PatternSteps::default();
    let mut found = Vec::new();
    for member in members {
        let spent = steps.spent();
        if pattern.is_match(&member.key, &mut steps)? {
            found.push(member);
        }
        keyspace.meter.work(steps.spent() - spent)?;
    }
    Ok(found)
}

pub(super) fn scan(keyspace: &mut Keyspace, mut args: Args<'_>, kind: KeyType) -> CommandResult {
    let mut collection = Collection::open(keyspace, args.word()?, kind)?;
    let options = ScanOptions::read(args, ScanSubject::Members)?;
    let (mut found, next) = collection.scan(keyspace, options.cursor, options.count)?;
    if let Some(pattern) = &options.pattern {
        found = matching(keyspace, found, pattern)?;
    }
    let words = in_order(keyspace, kind, found)?.into_iter().flat_map(|Entry { key, value }| {
        let value = match kind {
            KeyType::Hash => Some(Collection::unnumbered(value).1),
            KeyType::SortedSet => Some(float_text(score_of(&value)).into()),
            _ => None,
        };
        [Some(key), value]
    });
    Ok(scan_reply(next, words.flatten()))
}

/// Samples `count` distinct members. A negative count samples with replacement.
pub(super) fn sample(
    keyspace: &mut Keyspace,
    collection: &mut Collection,
    count: i64,
) -> CommandResult<Vec<Entry>> {
    let len = collection.len();
    let wanted = count.unsigned_abs();
    if len == 0 || (count >= 0 && wanted >= len) {
        return collection.members(keyspace, 0..len);
    }
    FixedLimit::Sample.check(wanted as usize, MAX_GENERATED_REPLY / WORD_BYTES)?;
    let ranks = if count < 0 {
        keyspace.meter.take(wanted as usize, size_of::<u64>())?;
        Vec::from_iter((0..wanted).map(|_| keyspace.random.u64(..len)))
    } else {
        keyspace.meter.take(wanted as usize, 4 * size_of::<u64>())?;
        let random = &mut keyspace.random;
        // Floyd's algorithm.
        let mut chosen = BTreeSet::new();
        for last in len - wanted..len {
            if !chosen.insert(random.u64(..=last)) {
                chosen.insert(last);
            }
        }
        let mut ranks = Vec::from_iter(chosen);
        random.shuffle(&mut ranks);
        ranks
    };
    // With overdue fields, each lookup by rank reads the whole hash, so that is done once.
    let all = collection
        .has_overdue_fields()
        .then(|| collection.members(keyspace, 0..len))
        .transpose()?;
    let found = each(ranks, |rank| {
        let member = match &all {
            Some(all) => all.get(rank as usize).cloned(),
            None => collection.members(keyspace, rank..rank + 1)?.pop(),
        };
        Ok(member.unwrap_or_default())
    })?;
    let bytes = found.iter().map(|member| member.key.len() + member.value.len()).sum::<usize>();
    FixedLimit::Sample.check(bytes, MAX_GENERATED_REPLY).map(|()| found)
}

/// `HRANDFIELD`, `SRANDMEMBER` and `ZRANDMEMBER`.
pub(super) fn random(keyspace: &mut Keyspace, mut args: Args<'_>, kind: KeyType) -> CommandResult {
    let key = args.word()?;
    let count = (!args.rest.is_empty()).then(|| args.integer()).transpose()?;
    let has_values = match kind {
        KeyType::Hash => args.takes("withvalues"),
        KeyType::SortedSet => args.takes("withscores"),
        _ => false,
    };
    args.end()?;
    let mut collection = Collection::open(keyspace, key, kind)?;
    let mut found = sample(keyspace, &mut collection, count.unwrap_or(1))?;
    if count.is_some_and(|count| count >= collection.len() as i64) {
        found = in_order(keyspace, kind, found)?;
    }
    let pair = |Entry { key, value }| match kind {
        KeyType::Hash => (key.into(), Collection::unnumbered(value).1.into()),
        _ => (key.into(), score_of(&value).into()),
    };
    Ok(match (count, has_values) {
        (None, _) => found.pop().map(|member| member.key).into(),
        (_, false) => Reply::list(found.into_iter().map(|member| member.key)),
        (_, true) => Reply::Pairs(found.into_iter().map(pair).collect()),
    })
}
