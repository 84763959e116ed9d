//! Copies the keys of a running Redis into the cluster. It only reads there.
//!
//! # Invariants
//! 1. A key appears whole, with its time to live. A collection is built under a key that expires, and
//!    gets its name at the end. So a copy that fails leaves nothing behind for long.
//! 2. No field loses its time to live unless the operator asks for that.

mod node_info;
mod omissions;
mod reading;
mod source;
mod source_url;
mod streams;
mod survey;
mod tls;

use std::collections::BTreeSet;

use bytes::Bytes;

pub use self::omissions::CopyOmissions;
use self::reading::{
    BATCH_SIZE, CopyCommands, FieldTimes, SourceKey, field_deadlines, field_ttl_request, time_left,
};
pub use self::source::{ByteStream, RedisSource};
use self::source::{RedisLink, request};
use self::survey::{has_expiring_fields, survey};
pub use self::tls::SourceTls;
use super::Front;
use crate::commands;
use crate::core::{AtomicJob, CommandFault, Step, User};
use crate::protocol::{Reply, Request};

/// Size in bytes at which a command that fills a collection accepts no more elements.
const PIECE_BYTES: usize = 512 << 10;
/// The seconds for which a collection under construction outlives its last change.
const SCRATCH_TTL: &str = "60";

#[derive(Clone, Copy, Debug)]
pub struct CopyOptions {
    /// Whether keys that the cluster has are replaced.
    pub replaces: bool,
    /// Whether fields that expire are copied without their times to live.
    pub persists_fields: bool,
}

#[derive(Clone)]
enum CopySkipReason {
    /// The key expired or was removed during its copy, which is not a failure.
    Gone,
    Failed(String),
}

/// The result of copying one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Copied {
    Done,
    /// The key already exists in the cluster, and was kept.
    Kept,
    /// The key was not copied, for this reason.
    Failed(String),
}

/// The replies to the commands of a job, or the first error among them.
type JobReplies = Result<Vec<Reply>, String>;

struct Copier<'a> {
    front: &'a Front,
    link: RedisLink,
    db: u8,
    replaces: bool,
    /// Whether the source is asked for the times to live of fields.
    checks_fields: bool,
    /// The key prefix of collections under construction.
    scratch: String,
    on_result: &'a mut dyn FnMut(u8, &[u8], Copied),
}

fn stall_error() -> String {
    format!("its copy has stood still for {SCRATCH_TTL} s")
}

/// The jobs that add elements to a collection under construction. Each first asks whether it is there.
fn fill_jobs(
    kind: &CopyCommands,
    scratch: &Bytes,
    mut elements: Vec<Bytes>,
    deadlines: &FieldTimes,
) -> Vec<Vec<Request>> {
    let mut all = Vec::<Request>::new();
    let mut bytes = PIECE_BYTES;
    for element in elements.chunks_exact_mut(kind.width) {
        // Redis lists a member before its score, and `ZADD` takes the score first.
        if kind.add == "ZADD" {
            element.reverse();
        }
        if bytes >= PIECE_BYTES {
            all.push(request(kind.add, [scratch]));
            bytes = 0;
        }
        // An element may change a few parts, whatever its size.
        bytes += element.iter().map(Bytes::len).sum::<usize>().max(PIECE_BYTES / BATCH_SIZE / 2);
        all.last_mut().expect("there is one").extend_from_slice(element);
    }
    let job = |add: Request| {
        let mut expiries = Vec::from_iter(add[2..].iter().step_by(2).filter_map(|field| {
            let mut expire = request("HPEXPIRE", [scratch]);
            expire.extend(request(
                &format!("{} FIELDS 1", time_left(*deadlines.get(field)?)),
                [field],
            ));
            Some(expire)
        }));
        if !expiries.is_empty() {
            // A field with the key's own random name keeps the hash there while its first fields expire.
            expiries.insert(0, request("HSET", [scratch, scratch, &Bytes::new()]));
        }
        [
            vec![
                request("EXISTS", [scratch]),
                add,
                request("EXPIRE", [scratch, &SCRATCH_TTL.into()]),
            ],
            expiries,
        ]
        .concat()
    };
    all.into_iter().map(job).collect()
}

impl Front {
    /// Copies the databases of a Redis, and reports each key to `on_result`. A key may be reported
    /// twice if Redis shrinks meanwhile. One that expires or is removed first is not reported.
    /// Returns what the cluster lacks, apart from the keys that have failed.
    ///
    /// # Errors
    /// If Redis or the cluster fails. The results reported so far are valid.
    pub async fn copy(
        &self,
        source: &RedisSource,
        options: CopyOptions,
        on_result: &mut dyn FnMut(u8, &[u8], Copied),
    ) -> Result<CopyOmissions, String> {
        let nodes = survey(source).await?;
        let databases = BTreeSet::from_iter(nodes.iter().flat_map(|node| node.databases.clone()));
        let evicted_before = self.evicted_keys(&databases).await?;
        let mut omissions = CopyOmissions::default();
        for node in nodes {
            let mut link = node.source.connect().await?;
            let checks_fields = !options.persists_fields && has_expiring_fields(&mut link).await?;
            let mut copier = Copier {
                front: self,
                link,
                db: 0,
                replaces: options.replaces,
                checks_fields,
                scratch: String::new(),
                on_result: &mut *on_result,
            };
            for db in &node.databases {
                copier.copy_database(*db).await?;
            }
            let first_filled =
                databases.iter().find(|db| self.core.databases.known(**db).is_some());
            omissions.add_node(&mut copier.link, &node.info, first_filled.copied()).await?;
        }
        let evicted = self.evicted_keys(&databases).await?;
        omissions.evicted_by_cluster = evicted.saturating_sub(evicted_before);
        Ok(omissions)
    }
}

impl Copier<'_> {
    async fn copy_database(&mut self, db: u8) -> Result<(), String> {
        // A node of a cluster may refuse to select any database, even the one that it has.
        if db != self.db {
            self.link.call(request(&format!("SELECT {db}"), [])).await?;
            self.db = db;
        }
        let mut next = Some(0);
        while let Some(cursor) = next {
            let keys;
            (keys, next) = self.link.page(request("SCAN", []), cursor).await?;
            self.scratch = format!("ramkeep-copy:{:016x}", fastrand::u64(..));
            self.copy_keys(keys).await?;
        }
        Ok(())
    }

    /// Runs jobs. All run, because their replies are short. Fails if the cluster takes none.
    async fn run(&self, all: Vec<Vec<Request>>) -> Result<Vec<JobReplies>, String> {
        let step = |request: Request| Step {
            command: commands::named(&request[0]).expect("the copy uses known commands"),
            request,
        };
        let job = |requests: Vec<Request>| AtomicJob {
            db: self.db,
            steps: requests.into_iter().map(step).collect(),
            watched: Vec::new(),
        };
        let results =
            self.front.core.run(&User::Trusted, &Vec::from_iter(all.into_iter().map(job))).await;
        let error = |reply: &Reply| match reply {
            Reply::Error(why) => Some(why.trim_start_matches("ERR ").to_owned()),
            _ => None,
        };
        let replies = results.into_iter().map(|result| match result {
            Ok(done) => {
                let (replies, _) = done.unwrap_or_default();
                // The removal of the pinning field has emptied a hash, because all its fields have expired.
                let has_expired = matches!(
                    &replies[..],
                    [Reply::Integer(1), Reply::Integer(0), Reply::Error(_), Reply::Integer(0)]
                );
                Ok(replies.iter().find_map(error).filter(|_| !has_expired).map_or(Ok(replies), Err))
            }
            Err(CommandFault::Cluster(error)) => Err(error.to_string()),
            Err(refused) => Ok(Err(refused.text())),
        });
        replies.collect()
    }

    async fn copy_keys(&mut self, mut keys: Vec<Bytes>) -> Result<(), String> {
        keys.sort_unstable();
        keys.dedup();
        if !self.replaces {
            let mut known = self
                .run(keys.iter().map(|key| vec![request("EXISTS", [key])]).collect())
                .await?
                .into_iter();
            for key in keys.extract_if(.., |_| known.next() == Some(Ok(vec![Reply::Integer(1)]))) {
                (self.on_result)(self.db, &key, Copied::Kept);
            }
        }
        let mut fail = |key: &[u8], why| (self.on_result)(self.db, key, Copied::Failed(why));
        let mut found = self.link.inspect_keys(keys, &mut fail).await?;
        if self.checks_fields {
            self.link.check_fields(&mut found, fail).await?;
        }
        let scratches = Vec::from_iter(
            (0..found.len()).map(|at| Bytes::from(format!("{}:{at}", self.scratch))),
        );
        let mut jobs = Vec::new();
        let mut owners = Vec::new();
        let mut failures = vec![None; found.len()];
        // The large ones are first, so the small ones do not expire meanwhile.
        for (at, (source, scratch)) in found.iter().zip(&scratches).enumerate() {
            match (source.kind, &source.whole) {
                (Some(kind), Some(whole)) => {
                    jobs.extend(fill_jobs(kind, scratch, whole.clone(), &source.deadlines));
                }
                (Some(kind), None) => {
                    let failure = if source.is_stream() {
                        self.fill_stream(&source.key, scratch).await?
                    } else {
                        self.fill_in_pieces(source, kind, scratch).await?
                    };
                    self.finish(&[(source, scratch, failure)]).await?;
                }
                (None, _) => {}
            }
            owners.resize(jobs.len(), at);
        }
        for (at, replies) in owners.into_iter().zip(self.run(jobs).await?) {
            failures[at] = failures[at].take().or(replies.err().map(CopySkipReason::Failed));
        }
        let all = found
            .iter()
            .zip(&scratches)
            .zip(failures)
            .map(|((source, scratch), failure)| (source, scratch, failure));
        self.finish(&Vec::from_iter(all.filter(|(source, ..)| source.whole.is_some()))).await
    }

    /// Copies a large collection in batches. Returns the reason if the key is skipped.
    async fn fill_in_pieces(
        &mut self,
        source: &SourceKey,
        kind: &CopyCommands,
        scratch: &Bytes,
    ) -> Result<Option<CopySkipReason>, String> {
        let failed = |why| Ok(Some(CopySkipReason::Failed(why)));
        let mut next = Some(0);
        let mut has_begun = false;
        while let Some(from) = next {
            let mut elements;
            (elements, next) = self.link.piece(&source.key, kind, from).await?;
            let mut deadlines = FieldTimes::new();
            if self.checks_fields && source.is_hash() && !elements.is_empty() {
                let query = field_ttl_request(&source.key, &elements);
                let ttls = self.link.reply_to(query).await?;
                match field_deadlines(&mut elements, ttls) {
                    Ok(found) => deadlines = found,
                    Err(why) => return failed(why),
                }
            }
            for replies in self.run(fill_jobs(kind, scratch, elements, &deadlines)).await? {
                match replies {
                    Ok(replies) if replies[0] == has_begun.into() => has_begun = true,
                    Ok(_) => return failed(stall_error()),
                    Err(why) => return failed(why),
                }
            }
        }
        // The pieces of a collection that has gone end early, without an error.
        let kind = self.link.call(request("TYPE", [&source.key])).await?;
        let is_gone = !has_begun || matches!(kind, Reply::Status(name) if name == "none");
        Ok(is_gone.then_some(CopySkipReason::Gone))
    }

    /// Sets strings, renames collections to their final keys, and reports the results.
    async fn finish(
        &mut self,
        all: &[(&SourceKey, &Bytes, Option<CopySkipReason>)],
    ) -> Result<(), String> {
        let job = |(source, scratch, failure): &(&SourceKey, &Bytes, Option<CopySkipReason>)| {
            let ttl = source.expires.map(time_left);
            let clean = request("DEL", [*scratch]);
            if failure.is_some() {
                return vec![clean];
            } else if source.kind.is_none() {
                let mut set =
                    request("SET", [&source.key].into_iter().chain(source.whole.iter().flatten()));
                set.extend((!self.replaces).then(|| "NX".into()));
                set.extend(ttl.into_iter().flat_map(|ttl| match ttl {
                    // `SET` refuses a time to live of 0, but takes a deadline that has passed.
                    0 => ["PXAT".into(), "1".into()],
                    ttl => ["PX".into(), ttl.to_string().into()],
                }));
                return vec![set];
            }
            let timed = ttl.map_or_else(
                || request("PERSIST", [*scratch]),
                |ttl| request("PEXPIRE", [*scratch, &ttl.to_string().into()]),
            );
            let rename =
                request(if self.replaces { "RENAME" } else { "RENAMENX" }, [*scratch, &source.key]);
            let unpin = source.is_hash().then(|| request("HDEL", [*scratch, *scratch]));
            unpin.into_iter().chain([timed, rename, clean]).collect()
        };
        for ((source, _, failure), replies) in
            all.iter().zip(self.run(all.iter().map(job).collect()).await?)
        {
            let copied = match (failure, replies.as_deref()) {
                (Some(CopySkipReason::Gone), _) | (None, Ok([.., Reply::Error(_), _])) => continue,
                _ if source.has_expired() => continue,
                (Some(CopySkipReason::Failed(why)), _) => Copied::Failed(why.clone()),
                (None, Ok([Reply::Null] | [.., Reply::Integer(0), _])) => Copied::Kept,
                (None, Ok(_)) => Copied::Done,
                (None, Err(why)) if why == "no such key" => Copied::Failed(stall_error()),
                (None, Err(why)) => Copied::Failed(why.clone()),
            };
            (self.on_result)(self.db, &source.key, copied);
        }
        Ok(())
    }
}
