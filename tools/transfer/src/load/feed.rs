//! Divides the rows of a load into batches, and decides when each may begin.
//!
//! Several batches must be in flight to fill a link, and the cluster runs them in any order. But if
//! lines 1 and 5 have the same key, line 5 must win. With batches of two rows:
//!
//! ```text
//!  batch 0   lines 1, 2   keys a b   |--------|
//!  batch 1   lines 3, 4   keys c d     |--------|
//!  batch 2   lines 5, 6   keys a e               |--------|   waits for all, because of a
//! ```
//!
//! # Invariants
//! 1. No two batches in flight have the same key, and none is in flight while collections are
//!    written. So the rows of one key are written in their order.
//! 2. After a failed batch, no other begins. Those in flight are awaited and counted.
//! 3. All rows before an unreadable row are written, and none after it.

use std::collections::HashMap;
use std::hash::BuildHasher;

use futures_util::future::LocalBoxFuture;
use ramkeep_command_runtime::Failure;
use tokio::sync::mpsc::Receiver;

use super::chunks::{RowChunk, read_ahead};
use super::collections::CollectionRows;
use super::row::Row;
use super::rows::Rows;
use crate::StepProgress;
use crate::pipeline::{BatchSize, WritePipeline};

/// How one kind of load writes and counts its rows.
pub(super) trait RowWriter<'a> {
    /// The result of writing a batch.
    type Written: 'static;
    /// The first row of a batch that is not in the table.
    type Failed;
    /// Whether a batch may have several rows of one key.
    const MERGES_ROWS: bool;

    fn write(&self, batch: Vec<Row>) -> LocalBoxFuture<'a, Self::Written>;

    /// Counts the rows of a batch. Batches come in the order of the input.
    fn count(&mut self, written: Self::Written) -> Option<Self::Failed>;

    /// The failure of the load, once all batches are counted.
    async fn explain(&self, failed: Self::Failed) -> Failure;

    /// Writes and counts the collections that are ready.
    async fn write_collections(&mut self, large: &mut CollectionRows<'_>) -> Result<(), Failure>;

    /// Formats the counts so far.
    fn counts(&self) -> String;
}

/// Writes rows up to the end or the first failure. If a row is unreadable, returns the reason.
pub(super) async fn feed<'a, W: RowWriter<'a>>(
    writer: &mut W,
    rows: Rows,
    large: &mut CollectionRows<'_>,
    progress: &dyn StepProgress,
) -> Result<Option<String>, Failure> {
    let mut chunks = read_ahead(rows)?;
    let mut feed = RowFeed::<'a, '_, W>::new(writer);
    let unreadable = loop {
        let chunk = match feed.next_chunk(&mut chunks).await? {
            Some(Ok(chunk)) => chunk,
            Some(Err(why)) => break Some(why),
            None => break None,
        };
        for row in chunk {
            if row.has_expired() {
                large.skip_expired(&row);
                continue;
            }
            // Otherwise the buffered collection would overwrite this later row of its key.
            if large.is_ready(&row.key) {
                feed.write_all(large).await?;
            }
            if !large.take(&row)? {
                feed.add(row).await?;
            } else if large.is_full() {
                feed.write_all(large).await?;
            }
        }
        progress.describe(feed.writer.counts());
    };
    feed.write_all(large).await?;
    // After an unreadable row, the missing parts may be in the rest of the file. Those collections
    // are not torn, and must not be salvaged.
    while unreadable.is_none() && large.flush_waiting()? {
        feed.writer.write_collections(large).await?;
    }
    Ok(unreadable)
}

struct RowFeed<'a, 'w, W: RowWriter<'a>> {
    writer: &'w mut W,
    pipeline: WritePipeline<'a, W::Written>,
    /// The batch that is being filled.
    batch: Vec<Row>,
    size: BatchSize,
    /// Whether `batch` shares a key with a batch in flight.
    must_wait: bool,
    /// The number of the last batch with each recent key, by the key's hash. A collision costs
    /// only time.
    last_batches: HashMap<u64, u64>,
}

impl<'a, 'w, W: RowWriter<'a>> RowFeed<'a, 'w, W> {
    fn new(writer: &'w mut W) -> Self {
        Self {
            writer,
            pipeline: WritePipeline::new(),
            batch: Vec::new(),
            size: BatchSize::default(),
            must_wait: false,
            last_batches: HashMap::new(),
        }
    }

    /// Waits for more input, and meanwhile writes the buffered rows.
    async fn next_chunk(
        &mut self,
        chunks: &mut Receiver<RowChunk>,
    ) -> Result<Option<RowChunk>, Failure> {
        loop {
            // The input may stall, so a partial batch goes out when there is nothing else to do.
            if chunks.is_empty() && self.pipeline.is_empty() {
                self.begin().await?;
            }
            let written = tokio::select! {
                biased;
                Some(written) = self.pipeline.next() => written,
                chunk = chunks.recv() => {
                    // The client sends and receives in another task of this thread.
                    tokio::task::yield_now().await;
                    return Ok(chunk);
                }
            };
            self.count(written).await?;
        }
    }

    async fn add(&mut self, row: Row) -> Result<(), Failure> {
        let hash = self.last_batches.hasher().hash_one(&row.key);
        if !W::MERGES_ROWS && self.last_batches.get(&hash) == Some(&self.pipeline.numbers().end) {
            self.begin().await?;
        }
        let in_flight = self.pipeline.numbers();
        // Forgetting completed batches keeps the map from growing with the file. The spare capacity
        // keeps these sweeps rare.
        if self.last_batches.len() == self.last_batches.capacity() {
            self.last_batches.retain(|_, number| *number >= in_flight.start);
            self.last_batches.reserve(self.last_batches.len());
        }
        let earlier = self.last_batches.insert(hash, in_flight.end);
        self.must_wait |= earlier.is_some_and(|number| in_flight.contains(&number));
        self.size.add(row.size());
        self.batch.push(row);
        // A batch that must wait starts in an empty window, so it may fill all of it.
        let is_full = if self.must_wait {
            self.pipeline.fills_window(self.size)
        } else {
            self.pipeline.fills_batch(self.size)
        };
        if is_full {
            self.begin().await?;
        }
        Ok(())
    }

    /// Begins the batch as soon as it may, unless it is empty.
    async fn begin(&mut self) -> Result<(), Failure> {
        if self.batch.is_empty() {
            return Ok(());
        }
        while (self.must_wait || !self.pipeline.has_capacity())
            && let Some(written) = self.pipeline.next().await
        {
            self.count(written).await?;
        }
        self.must_wait = false;
        let write = self.writer.write(std::mem::take(&mut self.batch));
        self.pipeline.begin(std::mem::take(&mut self.size), write);
        Ok(())
    }

    /// Writes all buffered rows, and then the collections that are ready.
    async fn write_all(&mut self, large: &mut CollectionRows<'_>) -> Result<(), Failure> {
        self.begin().await?;
        while let Some(written) = self.pipeline.next().await {
            self.count(written).await?;
        }
        self.writer.write_collections(large).await
    }

    async fn count(&mut self, written: W::Written) -> Result<(), Failure> {
        let Some(first) = self.writer.count(written) else {
            return Ok(());
        };
        while let Some(written) = self.pipeline.next().await {
            self.writer.count(written);
        }
        Err(self.writer.explain(first).await)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Tracks the keys of the batches in flight.
    #[derive(Default)]
    struct RecordingWriter {
        in_flight: std::cell::RefCell<BTreeSet<Vec<u8>>>,
        lines: Vec<u64>,
        has_overlapped: bool,
    }

    impl RowWriter<'static> for RecordingWriter {
        type Written = Vec<Row>;
        type Failed = u64;
        const MERGES_ROWS: bool = false;

        fn write(&self, batch: Vec<Row>) -> LocalBoxFuture<'static, Vec<Row>> {
            for row in &batch {
                assert!(self.in_flight.borrow_mut().insert(row.key.clone()), "line {}", row.line);
            }
            Box::pin(std::future::ready(batch))
        }

        fn count(&mut self, batch: Vec<Row>) -> Option<u64> {
            for row in &batch {
                self.in_flight.get_mut().remove(&row.key);
                self.lines.push(row.line);
            }
            self.has_overlapped |= !self.in_flight.get_mut().is_empty();
            batch.iter().find(|row| row.value.is_empty()).map(|row| row.line)
        }

        async fn explain(&self, line: u64) -> Failure {
            Failure::new(format!("line {line}"))
        }

        async fn write_collections(&mut self, _: &mut CollectionRows<'_>) -> Result<(), Failure> {
            Ok(())
        }

        fn counts(&self) -> String {
            self.lines.len().to_string()
        }
    }

    #[tokio::test]
    async fn batches_overlap_unless_they_share_a_key_and_all_are_counted_after_a_failure() {
        const FIRST_REFUSED: u64 = 30_000;
        let mut writer = RecordingWriter::default();
        let mut feed = RowFeed::new(&mut writer);
        let mut line = 0;
        let failure = loop {
            let key = if line < 10_000 { line } else { line % 3_000 };
            let value = vec![0; usize::from(line < FIRST_REFUSED)];
            let row = Row::new(key.to_string().into(), value, line).unwrap();
            if let Err(failure) = feed.add(row).await {
                break failure;
            }
            line += 1;
        };
        drop(feed);
        assert!(failure.to_string().contains(&format!("line {FIRST_REFUSED}")), "{failure}");
        assert!(writer.has_overlapped);
        assert!(writer.in_flight.get_mut().is_empty());
        assert!(writer.lines.iter().copied().eq(0..writer.lines.len() as u64));
    }
}
