//! Reads rows on a thread of their own. An input that stalls must not stop the writes in flight,
//! because their deadlines run on.

use ramkeep_command_runtime::Failure;
use tokio::sync::mpsc::{Receiver, Sender, channel};

use super::row::Row;
use super::rows::Rows;

/// Rows in one chunk of the input.
const CHUNK_ROWS: usize = 512;
/// Bytes after which a chunk is full.
pub(super) const CHUNK_BYTES: usize = 1 << 20;
/// Chunks that are read ahead.
const CHUNKS_AHEAD: usize = 2;

/// The next rows, or why the next row is unreadable. Nothing follows an error.
pub(super) type RowChunk = Result<Vec<Row>, String>;

/// Starts the reader thread, which ends with the input or when the receiver is dropped.
pub(super) fn read_ahead(rows: Rows) -> Result<Receiver<RowChunk>, Failure> {
    let (sender, receiver) = channel(CHUNKS_AHEAD);
    let thread = std::thread::Builder::new().name("ramkeep-input".to_owned());
    match thread.spawn(move || send_all(rows, &sender)) {
        Ok(_) => Ok(receiver),
        Err(error) => Err(Failure::new(format_args!("cannot start a thread: {error}"))),
    }
}

/// Whether more rows may follow this chunk. After any other, the end or an error comes at once.
pub(super) fn is_full(chunk: &[Row]) -> bool {
    fills_chunk(chunk.len(), chunk.iter().map(Row::size).sum())
}

fn fills_chunk(rows: usize, bytes: usize) -> bool {
    rows == CHUNK_ROWS || bytes >= CHUNK_BYTES
}

/// Sends all rows in chunks. Returns `None` if the load ends first.
fn send_all(rows: Rows, sender: &Sender<RowChunk>) -> Option<()> {
    let send = |chunk: RowChunk| sender.blocking_send(chunk).ok();
    let mut chunk = Vec::new();
    let mut bytes = 0;
    for row in rows {
        let row = match row {
            Ok(row) => row,
            Err(why) => {
                // The rows before an unreadable one are stored, so they go ahead of the error.
                send(Ok(chunk))?;
                return send(Err(why));
            }
        };
        bytes += row.size();
        chunk.push(row);
        if fills_chunk(chunk.len(), bytes) {
            send(Ok(std::mem::take(&mut chunk)))?;
            bytes = 0;
        }
    }
    send(Ok(chunk))
}
