//! Copies a stream with its consumer groups and their pending entries.

use bytes::Bytes;

use super::reading::{BATCH_SIZE, field, unexpected, words};
use super::source::request;
use super::{Copier, CopySkipReason, PIECE_BYTES, SCRATCH_TTL, stall_error};
use crate::protocol::{Reply, Request};

/// Why the copy of a stream ends early.
enum StreamCopyError {
    /// Redis or the cluster cannot go on.
    Fatal(String),
    Omitted(CopySkipReason),
}

impl From<String> for StreamCopyError {
    fn from(why: String) -> Self {
        Self::Fatal(why)
    }
}

struct StreamCopy<'c, 'a> {
    copier: &'c mut Copier<'a>,
    key: &'c Bytes,
    scratch: &'c Bytes,
    has_begun: bool,
}

/// An option with the value of a field of `XINFO`, if this Redis has that field.
fn option(option: &'static str, value: Option<Bytes>) -> impl Iterator<Item = Bytes> {
    value.into_iter().flat_map(move |value| [option.into(), value])
}

impl Copier<'_> {
    /// Builds a stream under the key `scratch`. Returns why the key is left out, if it is.
    pub(super) async fn fill_stream(
        &mut self,
        key: &Bytes,
        scratch: &Bytes,
    ) -> Result<Option<CopySkipReason>, String> {
        match (StreamCopy { copier: self, key, scratch, has_begun: false }).run().await {
            Ok(()) => Ok(None),
            Err(StreamCopyError::Omitted(why)) => Ok(Some(why)),
            Err(StreamCopyError::Fatal(why)) => Err(why),
        }
    }
}

impl StreamCopy<'_, '_> {
    async fn run(&mut self) -> Result<(), StreamCopyError> {
        let Self { key, scratch, .. } = *self;
        let empty = Bytes::new();
        let create = request("XGROUP CREATE", [scratch, &empty, &"0".into(), &"MKSTREAM".into()]);
        self.write(vec![create, request("XGROUP DESTROY", [scratch, &empty])]).await?;
        let add = |entry: &[Bytes]| Some(request("XADD", [scratch].into_iter().chain(entry)));
        self.copy_pages(&request("XRANGE", [key]), "+ COUNT", add).await?;
        let state = Reply::Array(self.read(request("XINFO STREAM", [key])).await?);
        let mut set =
            request("XSETID", [scratch, &field(&state, "last-generated-id").unwrap_or_default()]);
        set.extend(option("ENTRIESADDED", field(&state, "entries-added")));
        set.extend(option("MAXDELETEDID", field(&state, "max-deleted-entry-id")));
        self.write(vec![set]).await?;
        for group in self.read(request("XINFO GROUPS", [key])).await? {
            self.copy_group(&group).await?;
        }
        Ok(())
    }

    async fn copy_group(&mut self, group: &Reply) -> Result<(), StreamCopyError> {
        let Self { key, scratch, .. } = *self;
        let [name, delivered] =
            ["name", "last-delivered-id"].map(|name| field(group, name).unwrap_or_default());
        let mut all = vec![request("XGROUP CREATE", [scratch, &name, &delivered])];
        all[0].extend(option("ENTRIESREAD", field(group, "entries-read")));
        for consumer in self.read(request("XINFO CONSUMERS", [key, &name])).await? {
            all.push(request(
                "XGROUP CREATECONSUMER",
                [scratch, &name, &field(&consumer, "name").unwrap_or_default()],
            ));
        }
        self.write(all).await?;
        let claim = |pending: &[Bytes]| {
            let [id, consumer, idle, deliveries] = pending else { return None };
            let prefix = request("XCLAIM", [scratch, &name, consumer, &"0".into(), id]);
            Some(
                [prefix, request("FORCE JUSTID IDLE", [idle]), request("RETRYCOUNT", [deliveries])]
                    .concat(),
            )
        };
        self.copy_pages(&request("XPENDING", [key, &name]), "+", claim).await
    }

    /// Lists rows that begin with an id, and writes what `convert` makes of each. A page's request has
    /// its first id between `prefix` and `suffix`, and then its size.
    async fn copy_pages(
        &mut self,
        prefix: &[Bytes],
        suffix: &str,
        convert: impl Fn(&[Bytes]) -> Option<Request>,
    ) -> Result<(), StreamCopyError> {
        let mut last = Bytes::from("-");
        loop {
            let page = self
                .read(
                    [prefix, &[last.clone()], &request(&format!("{suffix} {BATCH_SIZE}"), [])]
                        .concat(),
                )
                .await?;
            let mut rows = page.into_iter().map(words).collect::<Result<Vec<_>, _>>()?;
            // Redis 5 cannot leave out the first id of a range.
            rows.retain(|row| row.first().is_some_and(|id| *id != last));
            let Some(row) = rows.last() else {
                return Ok(());
            };
            last = row[0].clone();
            let all = rows.iter().map(|row| convert(row)).collect::<Option<_>>();
            self.write(
                all.ok_or_else(|| {
                    "Redis has answered with a malformed row of a stream".to_owned()
                })?,
            )
            .await?;
        }
    }

    async fn read(&mut self, query: Request) -> Result<Vec<Reply>, StreamCopyError> {
        Err(StreamCopyError::Omitted(match self.copier.link.reply_to(query).await? {
            Reply::Array(items) => return Ok(items),
            Reply::Error(why) if why == "ERR no such key" => CopySkipReason::Gone,
            Reply::Error(why) => CopySkipReason::Failed(format!("Redis refuses to read it: {why}")),
            other => CopySkipReason::Failed(unexpected("a list", &other)),
        }))
    }

    /// Runs commands on the stream under construction.
    async fn write(&mut self, all: Vec<Request>) -> Result<(), StreamCopyError> {
        let bytes: usize = all.iter().flatten().map(Bytes::len).sum();
        let exists = [request("EXISTS", [self.scratch])];
        let expire = [request("EXPIRE", [self.scratch, &SCRATCH_TTL.into()])];
        let pieces = all.chunks(if bytes > PIECE_BYTES { 1 } else { BATCH_SIZE });
        for replies in
            self.copier.run(pieces.map(|some| [&exists, some, &expire].concat()).collect()).await?
        {
            match replies {
                Ok(replies) if replies[0] == self.has_begun.into() => self.has_begun = true,
                other => {
                    return Err(StreamCopyError::Omitted(CopySkipReason::Failed(
                        other.err().unwrap_or_else(stall_error),
                    )));
                }
            }
        }
        Ok(())
    }
}
