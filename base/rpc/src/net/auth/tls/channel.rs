//! A TLS connection over a socket that never blocks.
//!
//! # Invariants
//! 1. After a blocked send, the caller offers the same bytes again, and may add more. Each byte is
//!    encrypted once.
//! 2. The lock of the connection is held while bytes are encrypted or decrypted, never over a
//!    system call.
//! 3. Between two reads, a connection keeps about one received record, and no borrowed buffer.

use std::io::{self, IoSlice, Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rustls::{Connection, pki_types::CertificateDer};

use crate::net::transport::spare::{self, DECRYPTING, ENCRYPTING};
use crate::net::transport::{Stream, Transferred};

/// The maximum number of bytes that are encrypted at once, and then sent with few system calls.
const MAX_ENCRYPT_BYTES: usize = 128 << 10;
/// The number of bytes that one read asks for, however little room the caller has: about a record.
const MIN_RECEIVE_BYTES: usize = 16 << 10;
/// The maximum number of bytes that one read receives, and the size of a borrowed buffer.
const MAX_RECEIVE_BYTES: usize = 256 << 10;

/// Bytes that may arrive without yielding any plaintext. No valid record is this long.
const MAX_EMPTY: usize = 32 << 10;

/// Both directions of an encrypted connection.
#[derive(Debug)]
pub(crate) struct Channel {
    connection: Mutex<Connection>,
    incoming: Mutex<Incoming>,
    outgoing: Mutex<Outgoing>,
    /// The last read may have left bytes or an error behind.
    left: AtomicBool,
}

/// Received bytes that are not decrypted yet.
#[derive(Debug, Default)]
struct Incoming {
    /// A borrowed buffer, or the rest of one. Only `..end` came from this connection.
    bytes: Vec<u8>,
    taken: usize,
    end: usize,
    /// An error to report after the good bytes before it are read.
    failed: Option<io::Error>,
}

/// Bytes that are encrypted and not sent yet.
#[derive(Debug, Default)]
struct Outgoing {
    bytes: Vec<u8>,
    sent: usize,
    /// The number of plaintext bytes that `bytes` carries.
    plaintext_len: usize,
}

impl Channel {
    pub(super) fn new(mut connection: Connection) -> Self {
        connection.set_buffer_limit(Some(2 * MAX_ENCRYPT_BYTES));
        Self {
            connection: Mutex::new(connection),
            incoming: Mutex::default(),
            outgoing: Mutex::default(),
            left: AtomicBool::new(false),
        }
    }

    /// Whether the TLS handshake is still under way.
    pub(super) fn is_handshaking(&self) -> bool {
        self.connection.lock().is_handshaking()
    }

    /// Receives and processes handshake records.
    pub(super) fn receive_handshake(&self, stream: &Stream) -> io::Result<Transferred> {
        let mut incoming = self.incoming.lock();
        let moved = incoming.fill(stream, MIN_RECEIVE_BYTES)?;
        // After a failure the bytes stay for `raw_input`, and must not pin the borrowed buffer.
        incoming.release_buffer();
        let mut connection = self.connection.lock();
        while connection.is_handshaking() && incoming.advance(&mut connection)? {}
        incoming.release_buffer();
        // Data may have followed the handshake.
        self.left.store(!connection.is_handshaking(), Ordering::Release);
        Ok(moved)
    }

    /// The peer's verified certificate.
    pub(super) fn certificate(&self) -> Option<CertificateDer<'static>> {
        let connection = self.connection.lock();
        let chain = connection.peer_certificates()?;
        Some(chain.first()?.clone().into_owned())
    }

    /// Whether there may be something to read without any more bytes from the peer.
    #[inline]
    pub(crate) fn has_pending(&self) -> bool {
        self.left.load(Ordering::Acquire)
    }

    /// The memory that a blocked send keeps in use.
    pub(crate) fn pinned(&self) -> usize {
        self.outgoing.lock().bytes.capacity()
    }

    /// The raw bytes of the last read: the peer may have answered in plaintext.
    pub(crate) fn raw_input(&self) -> Vec<u8> {
        let incoming = self.incoming.lock();
        incoming.bytes[..incoming.end].to_vec()
    }

    /// Reads what the peer has sent, decrypted.
    pub(crate) fn receive(&self, stream: &Stream, into: &mut [u8]) -> io::Result<Transferred> {
        let mut incoming = self.incoming.lock();
        let mut empty = 0;
        loop {
            let decrypted = incoming.decrypt(&self.connection, into);
            let is_full = matches!(decrypted, Ok(Transferred::Bytes(count)) if count == into.len());
            // Plaintext may remain inside rustls, where epoll does not see it.
            let has_pending = is_full || incoming.failed.is_some();
            self.left.store(has_pending, Ordering::Release);
            incoming.release_buffer();
            if !matches!(decrypted, Ok(Transferred::Blocked)) {
                return decrypted;
            }
            // Bytes beyond the caller's room would have to wait in this connection (invariant 3).
            match incoming.fill(stream, into.len().clamp(MIN_RECEIVE_BYTES, MAX_RECEIVE_BYTES))? {
                // Endless empty records would keep this thread busy.
                Transferred::Bytes(_) if empty > MAX_EMPTY => {
                    return Err(io::Error::other("records without data, one after the other"));
                }
                Transferred::Bytes(count) if count > 0 => empty += count,
                ended_or_blocked => return Ok(ended_or_blocked),
            }
        }
    }

    /// Sends a prefix of `front` and then `back`. After `Blocked`, the caller must offer the same
    /// bytes again, but may divide them differently.
    pub(crate) fn send(
        &self,
        stream: &Stream,
        front: &[u8],
        back: &[u8],
    ) -> io::Result<Transferred> {
        let mut outgoing = self.outgoing.lock();
        // After a blocked send, these bytes are encrypted already (invariant 1).
        if outgoing.plaintext_len == 0 {
            let mut connection = self.connection.lock();
            let front = &front[..front.len().min(MAX_ENCRYPT_BYTES)];
            let back = &back[..back.len().min(MAX_ENCRYPT_BYTES - front.len())];
            // An empty send only flushes records, such as the alert after an error.
            if !front.is_empty() || !back.is_empty() {
                let parts = [front, back].map(IoSlice::new);
                outgoing.plaintext_len = connection.writer().write_vectored(&parts)?;
            }
            if outgoing.bytes.is_empty() {
                outgoing.bytes = spare::take(&ENCRYPTING).unwrap_or_default();
            }
            // This includes handshake records and alerts.
            while connection.wants_write() {
                connection.write_tls(&mut outgoing.bytes)?;
            }
        }
        while outgoing.sent < outgoing.bytes.len() {
            match stream.send(&outgoing.bytes[outgoing.sent..])? {
                Transferred::Bytes(count) => outgoing.sent += count,
                Transferred::Blocked => return Ok(Transferred::Blocked),
            }
        }
        outgoing.bytes.clear();
        spare::give_back(&ENCRYPTING, &mut outgoing.bytes);
        let Outgoing { plaintext_len, .. } = std::mem::take(&mut *outgoing);
        Ok(Transferred::Bytes(plaintext_len))
    }
}

impl Incoming {
    /// Decrypts as much as fits in `into`. Zero bytes mean that the peer has ended the stream.
    fn decrypt(
        &mut self,
        connection: &Mutex<Connection>,
        into: &mut [u8],
    ) -> io::Result<Transferred> {
        let mut connection = connection.lock();
        let mut filled = 0;
        while filled < into.len() {
            match connection.reader().read(&mut into[filled..]) {
                Ok(0) if filled == 0 => return Ok(Transferred::Bytes(0)),
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                Err(_) if self.failed.is_some() => break,
                Err(_) => match self.advance(&mut connection) {
                    Ok(true) => {}
                    Ok(false) => break,
                    Err(error) => self.failed = Some(error),
                },
            }
        }
        match self.failed.take_if(|_| filled == 0) {
            Some(error) => Err(error),
            None if filled == 0 => Ok(Transferred::Blocked),
            None => Ok(Transferred::Bytes(filled)),
        }
    }

    /// Feeds more received bytes to rustls. False: none are left.
    fn advance(&mut self, connection: &mut Connection) -> io::Result<bool> {
        let mut rest = &self.bytes[self.taken..self.end];
        if rest.is_empty() {
            return Ok(false);
        }
        self.taken += connection.read_tls(&mut rest)?;
        connection.process_new_packets().map_err(io::Error::other)?;
        Ok(true)
    }

    /// Receives up to `max_bytes` once. All earlier bytes must have been fed to rustls.
    fn fill(&mut self, stream: &Stream, max_bytes: usize) -> io::Result<Transferred> {
        self.bytes = spare::take(&DECRYPTING).unwrap_or_else(|| vec![0; MAX_RECEIVE_BYTES]);
        self.taken = 0;
        self.end = 0;
        let moved = stream.receive(&mut self.bytes[..max_bytes]);
        match moved {
            Ok(Transferred::Bytes(count @ 1..)) => self.end = count,
            _ => self.release_buffer(),
        }
        moved
    }

    /// Gives a borrowed buffer back, and keeps only the bytes that rustls has not taken.
    fn release_buffer(&mut self) {
        let rest = self.bytes[self.taken..self.end].to_vec();
        if self.bytes.len() == MAX_RECEIVE_BYTES {
            spare::give_back(&DECRYPTING, &mut self.bytes);
        }
        self.taken = 0;
        self.end = rest.len();
        self.bytes = rest;
    }
}
