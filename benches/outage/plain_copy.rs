//! The least that any recovery from other processes costs: the log, once over TCP into fresh memory.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use ramkeep_benches::BenchResult;

/// Bytes of one write to the socket.
const PART: usize = 256 << 10;

/// The time for `bytes`, with a thread at each end and huge pages.
pub(crate) fn measure(bytes: u64) -> BenchResult<Duration> {
    let log = vec![1_u8; usize::try_from(bytes)?];
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let mut sender = TcpStream::connect(listener.local_addr()?)?;
    let (receiver, _) = listener.accept()?;
    let mut fresh = Vec::new();
    ramkeep_memory::reserve_huge(&mut fresh, log.len());
    let began = Instant::now();
    let sending = std::thread::spawn(move || -> io::Result<Vec<u8>> {
        log.chunks(PART).try_for_each(|part| sender.write_all(part))?;
        // Freeing it is no part of the time.
        Ok(log)
    });
    receiver.take(bytes).read_to_end(&mut fresh)?;
    let took = began.elapsed();
    sending.join().map_err(|_| "the sender has panicked")??;
    Ok(took)
}
