//! Reads keys and their values from Redis.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::source::{RedisLink, request};
use crate::commands::excerpt;
use crate::protocol::{Protocol, Reply, Request};

/// Number of keys, or elements of a collection, that are requested at once.
pub(super) const BATCH_SIZE: usize = 128;

/// The times to live that Redis reports for a persistent key or field, and for an absent one.
const NO_TTL: i64 = -1;
const ABSENT: i64 = -2;

/// How a type of collection is copied.
#[derive(Debug)]
pub(super) struct CopyCommands {
    name: &'static str,
    count: &'static str,
    /// The command that reads all of it, and what follows the key.
    whole: (&'static str, &'static [&'static str]),
    /// The command that scans it. A list has none.
    scan: Option<&'static str>,
    pub(super) add: &'static str,
    /// The words of an element.
    pub(super) width: usize,
}

#[rustfmt::skip]
const TYPES: [CopyCommands; 5] = [
    CopyCommands { name: "stream", count: "XLEN", whole: ("XRANGE", &["-", "+"]), scan: None, add: "XADD", width: 1 },
    CopyCommands { name: "list", count: "LLEN", whole: ("LRANGE", &["0", "-1"]), scan: None, add: "RPUSH", width: 1 },
    CopyCommands { name: "set", count: "SCARD", whole: ("SMEMBERS", &[]), scan: Some("SSCAN"), add: "SADD", width: 1 },
    CopyCommands { name: "hash", count: "HLEN", whole: ("HGETALL", &[]), scan: Some("HSCAN"), add: "HSET", width: 2 },
    CopyCommands { name: "zset", count: "ZCARD", whole: ("ZRANGE", &["0", "-1", "WITHSCORES"]), scan: Some("ZSCAN"), add: "ZADD", width: 2 },
];

/// The deadlines of expiring fields, by [`now_ms`].
pub(super) type FieldTimes = BTreeMap<Bytes, i64>;

#[derive(Debug)]
pub(super) struct SourceKey {
    pub(super) key: Bytes,
    /// `None` for a string.
    pub(super) kind: Option<&'static CopyCommands>,
    /// Its deadline, by [`now_ms`].
    pub(super) expires: Option<i64>,
    /// Its words, unless it is a large collection.
    pub(super) whole: Option<Vec<Bytes>>,
    /// The deadlines of the fields in `whole`.
    pub(super) deadlines: FieldTimes,
}

/// The clock of a copy's deadlines. It is monotonic, because this machine's time of day may differ from the
/// source's and from the servers'.
fn now_ms() -> i64 {
    ramkeep_rpc::clock::now().0 as i64 / 1_000
}

/// The milliseconds until a deadline, or 0 if it has passed.
pub(super) fn time_left(deadline: i64) -> i64 {
    deadline.saturating_sub(now_ms()).max(0)
}

/// The error for a reply of the wrong shape, which it quotes as RESP.
pub(super) fn unexpected(expected: &str, reply: &Reply) -> String {
    let mut sent = Vec::new();
    reply.write(Protocol::Resp2, &mut sent);
    format!("expected {expected}, but Redis has answered `{}`", excerpt(&sent).escape_debug())
}

pub(super) fn words(reply: Reply) -> Result<Vec<Bytes>, String> {
    match reply {
        Reply::Bulk(word) => Ok(vec![word]),
        Reply::Integer(number) => Ok(vec![number.to_string().into()]),
        Reply::Null => Ok(Vec::new()),
        Reply::Array(items) => {
            Ok(items.into_iter().map(words).collect::<Result<Vec<_>, _>>()?.concat())
        }
        Reply::Error(why) => Err(format!("Redis refuses to read it: {why}")),
        other => Err(unexpected("a string or a list", &other)),
    }
}

/// The value of a field in a reply that lists names and values.
pub(super) fn field(fields: &Reply, name: &'static str) -> Option<Bytes> {
    let Reply::Array(all) = fields else { return None };
    let [_, value] = all.as_chunks().0.iter().find(|[known, _]| *known == name.into())?;
    words(value.clone()).ok()?.pop()
}

/// Builds the `HPTTL` request for these field-value pairs of a hash.
pub(super) fn field_ttl_request(key: &Bytes, pairs: &[Bytes]) -> Request {
    let mut query = request("HPTTL", [key]);
    let fields = pairs.iter().step_by(2);
    query.extend(request(&format!("FIELDS {}", fields.len()), fields));
    query
}

/// Takes the fields out of `pairs` that have gone since they were read. `ttls` answers
/// [`field_ttl_request`]. Returns the deadlines of the others.
pub(super) fn field_deadlines(pairs: &mut Vec<Bytes>, ttls: Reply) -> Result<FieldTimes, String> {
    const ADVICE: &str = "--persist-fields copies such fields without their times to live";
    let ttls = match ttls {
        Reply::Array(ttls) if ttls.len() == pairs.len() / 2 => ttls,
        Reply::Error(why) => {
            return Err(format!("Redis refuses to say whether its fields expire: {why}; {ADVICE}"));
        }
        other => return Err(unexpected("a time for each field from HPTTL", &other)),
    };
    let now = now_ms();
    let mut deadlines = FieldTimes::new();
    for (pair, ttl) in std::mem::take(pairs).as_chunks::<2>().0.iter().zip(ttls) {
        match ttl {
            Reply::Integer(NO_TTL) => pairs.extend_from_slice(pair),
            Reply::Integer(ABSENT) => {}
            Reply::Integer(ttl @ 0..) => {
                pairs.extend_from_slice(pair);
                deadlines.insert(pair[0].clone(), now.saturating_add(ttl));
            }
            other => return Err(unexpected("a time to live from HPTTL", &other)),
        }
    }
    Ok(deadlines)
}

impl SourceKey {
    pub(super) fn is_hash(&self) -> bool {
        self.kind.is_some_and(|kind| kind.name == "hash")
    }

    /// Whether the key is a stream. Streams also have metadata, so no single command reads one.
    pub(super) fn is_stream(&self) -> bool {
        self.kind.is_some_and(|kind| kind.name == "stream")
    }

    pub(super) fn has_expired(&self) -> bool {
        self.expires.is_some_and(|at| at <= now_ms())
    }

    fn read_whole(&self) -> Request {
        let (name, rest) = self.kind.map_or(("GET", &[][..]), |kind| kind.whole);
        let mut read = request(name, [&self.key]);
        read.extend(rest.iter().map(|word| Bytes::from(*word)));
        read
    }
}

impl RedisLink {
    /// Reads a page of `SCAN` or a variant, and the next cursor. `scan` ends before the cursor.
    pub(super) async fn page(
        &mut self,
        mut scan: Request,
        cursor: u64,
    ) -> Result<(Vec<Bytes>, Option<u64>), String> {
        scan.extend(request(&format!("{cursor} COUNT {BATCH_SIZE}"), []));
        let mut all = words(self.call(scan).await?)?.into_iter();
        let next = all.next().and_then(|word| str::from_utf8(&word).ok()?.parse().ok());
        Ok((
            all.collect(),
            Some(next.ok_or("Redis has answered a scan without a cursor")?)
                .filter(|next| *next != 0),
        ))
    }

    /// A piece of a large collection, and where the next begins.
    pub(super) async fn piece(
        &mut self,
        key: &Bytes,
        kind: &CopyCommands,
        from: u64,
    ) -> Result<(Vec<Bytes>, Option<u64>), String> {
        if let Some(scan) = kind.scan {
            return self.page(request(scan, [key]), from).await;
        }
        let end = from + BATCH_SIZE as u64;
        let ranks = [from, end - 1].map(|rank| Bytes::from(rank.to_string()));
        let all = words(self.call(request("LRANGE", [key].into_iter().chain(&ranks))).await?)?;
        let next = (all.len() == BATCH_SIZE).then_some(end);
        Ok((all, next))
    }

    /// Applies [`field_deadlines`] to the small hashes, and leaves out those that it empties.
    /// `fail` gets those that cannot be copied.
    pub(super) async fn check_fields(
        &mut self,
        found: &mut Vec<SourceKey>,
        mut fail: impl FnMut(&[u8], String),
    ) -> Result<(), String> {
        let is_asked = |hash: &mut SourceKey| hash.is_hash() && hash.whole.is_some();
        let hashes = Vec::from_iter(found.extract_if(.., is_asked));
        let query = |hash: &SourceKey| Some(field_ttl_request(&hash.key, hash.whole.as_ref()?));
        let queries = Vec::from_iter(hashes.iter().filter_map(query));
        for (mut hash, ttls) in hashes.into_iter().zip(self.pipeline(&queries).await?) {
            let pairs = hash.whole.get_or_insert_default();
            match field_deadlines(pairs, ttls) {
                Ok(_) if pairs.is_empty() => {}
                Ok(deadlines) => found.push(SourceKey { deadlines, ..hash }),
                Err(why) => fail(&hash.key, why),
            }
        }
        Ok(())
    }

    /// Reads the types, times to live and small values of the keys that still exist. `fail` gets
    /// those that cannot be copied.
    pub(super) async fn inspect_keys(
        &mut self,
        keys: Vec<Bytes>,
        mut fail: impl FnMut(&[u8], String),
    ) -> Result<Vec<SourceKey>, String> {
        let queries = Vec::from_iter(
            keys.iter().flat_map(|key| [request("TYPE", [key]), request("PTTL", [key])]),
        );
        let now = now_ms();
        let answers = self.pipeline(&queries).await?;
        let mut found = Vec::new();
        for (key, answers) in keys.into_iter().zip(answers.chunks(2)) {
            match answers {
                [Reply::Status(name), Reply::Integer(ttl)] if name == "none" || *ttl == ABSENT => {}
                [Reply::Status(name), Reply::Integer(ttl)] => match TYPES
                    .iter()
                    .find(|kind| kind.name == name)
                {
                    None if name != "string" => fail(&key, format!("Ramkeep has no type {name}")),
                    kind => found.push(SourceKey {
                        key,
                        kind,
                        expires: (*ttl >= 0).then(|| now.saturating_add(*ttl)),
                        whole: None,
                        deadlines: FieldTimes::new(),
                    }),
                },
                [Reply::Error(why), _] | [_, Reply::Error(why)] => {
                    fail(&key, format!("Redis refuses to read it: {why}"));
                }
                other => {
                    return Err(unexpected(
                        "a type and a time to live",
                        &Reply::Array(other.to_vec()),
                    ));
                }
            }
        }
        let count = |source: &SourceKey| {
            request(source.kind.map_or("EXISTS", |kind| kind.count), [&source.key])
        };
        let counts = self.pipeline(&Vec::from_iter(found.iter().map(count))).await?;
        let mut are_large = counts
            .iter()
            .map(|count| matches!(count, Reply::Integer(count) if *count > BATCH_SIZE as i64));
        let mut all = Vec::from_iter(
            found.extract_if(.., |source| are_large.next() == Some(true) || source.is_stream()),
        );
        let replies =
            self.pipeline(&Vec::from_iter(found.iter().map(SourceKey::read_whole))).await?;
        for (source, reply) in found.into_iter().zip(replies) {
            match words(reply) {
                Ok(whole) if whole.is_empty() => {}
                Ok(whole) => all.push(SourceKey { whole: Some(whole), ..source }),
                Err(why) => fail(&source.key, why),
            }
        }
        Ok(all)
    }
}
