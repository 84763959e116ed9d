//! The envelope: the header before every payload on a socket.
//!
//! ```text
//!  0        4       6       8        12         16            24       32        40
//!  | magic  |version| kind  | length | checksum | correlation |  to    |  from   | payload ...
//!  |  u32   |  u16  |  u16  |  u32   |   u32    |    u64      |  u64   |  u64    | length bytes
//! ```
//! The checksum is CRC-32C over bytes 0..12, 16..40 and the payload. `to` and `from` are
//! [`Party`]s: a server refuses what is meant for another ServerId (rule `new-process-new-id`).

use crate::bytes::{FieldWriter, Reader};
use crate::checksum::{TailSum, crc32c_of, toggle_front};
use crate::ids::{Party, Role};
use crate::limits::MAX_PAYLOAD;

/// "RKP1", little-endian.
pub const MAGIC: u32 = u32::from_le_bytes(*b"RKP1");
/// The version in every header. It never changes: the handshake negotiates later ones
/// ([`crate::hello`]).
pub const PROTOCOL_VERSION: u16 = 12;
/// Bytes before the payload.
pub const HEADER_LEN: usize = 40;

/// The roles that may send a kind of envelope. Each kind names one of these lists.
const ALL_ROLES: &[Role] =
    &[Role::Unknown, Role::Server, Role::Client, Role::Coordinator, Role::Operator];
const CLIENTS: &[Role] = &[Role::Unknown, Role::Client, Role::Operator];
const OPERATORS: &[Role] = &[Role::Unknown, Role::Operator];
const RESCUERS: &[Role] = &[Role::Unknown, Role::Coordinator, Role::Operator];
const SERVERS: &[Role] = &[Role::Server];
const COORDINATORS: &[Role] = &[Role::Coordinator];
const CLUSTER: &[Role] = &[Role::Server, Role::Coordinator];

macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident = $code:literal by $senders:ident),+ $(,)?) => {
        /// The type of a payload.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[repr(u16)]
        pub enum Kind { $($(#[$doc])* $name = $code),+ }

        /// The name that the protocol gives the kind.
        impl std::fmt::Display for Kind {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(match self { $(Self::$name => stringify!($name)),+ })
            }
        }

        impl Kind {
            /// All kinds, in the order of their codes.
            pub const ALL: &'static [Self] = &[$(Self::$name),+];

            /// The kind with this code.
            #[must_use]
            #[inline]
            pub fn from_code(code: u16) -> Option<Self> {
                match code { $($code => Some(Self::$name),)+ _ => None }
            }

            /// Whether a peer of this role may send this kind.
            #[must_use]
            pub fn may_come_from(self, role: Role) -> bool {
                let senders = match self { $(Self::$name => $senders),+ };
                senders.contains(&role)
            }
        }
    };
}

kinds! {
    /// Opens a connection: [`crate::hello::Hello`].
    Hello = 1 by ALL_ROLES,
    /// Answers it: [`crate::hello::Welcome`].
    Welcome = 2 by ALL_ROLES,
    /// Authenticates the connecting side: [`crate::hello::Proof`].
    Proof = 3 by ALL_ROLES,
    /// The last envelope before a side closes: [`crate::hello::Refusal`].
    Refusal = 4 by ALL_ROLES,
    /// Batch of operations: [`crate::data`].
    DataRequest = 10 by CLIENTS,
    /// Batch of results: [`crate::data`].
    DataResponse = 11 by SERVERS,
    /// Bytes for a replica: [`crate::replicate`].
    Replicate = 20 by SERVERS,
    /// Their acknowledgement: [`crate::replicate`].
    ReplicateAck = 21 by SERVERS,
    /// Any other request to a backup: [`crate::backup::BackupRequest`].
    BackupRequest = 22 by CLUSTER,
    /// Its answer.
    BackupResponse = 23 by SERVERS,
    /// A request to the coordinator: [`crate::coordinator::Request`].
    CoordinatorRequest = 30 by ALL_ROLES,
    /// Its answer.
    CoordinatorResponse = 31 by COORDINATORS,
    /// An order from the coordinator to a server: [`crate::order::Order`].
    Order = 32 by COORDINATORS,
    /// The server's answer.
    OrderReply = 33 by SERVERS,
    /// Between the coordinators of a group: a message of `paxos`.
    Group = 34 by COORDINATORS,
    /// Asks a server for its [`crate::order::ServerStatus`].
    StatusRequest = 40 by ALL_ROLES,
    /// Its answer.
    StatusResponse = 41 by SERVERS,
    /// A probe of a peer. Empty, the padding of a path test, or one of [`crate::directory_check`].
    Probe = 42 by CLUSTER,
    /// Answers a probe. It repeats the padding, or answers the question.
    ProbeReply = 43 by CLUSTER,
    /// Asks a server or coordinator for its [`crate::report::ProcessReport`]. Empty, or a `bool`: whether to
    /// describe its machine too.
    ReportRequest = 44 by ALL_ROLES,
    /// Its answer.
    ReportResponse = 45 by CLUSTER,
    /// A snapshot request to a master: [`crate::snapshot`].
    SnapshotRequest = 46 by OPERATORS,
    /// Its answer.
    SnapshotResponse = 47 by SERVERS,
    /// Asks a server or coordinator to stop: [`crate::stop`].
    StopRequest = 48 by OPERATORS,
    /// Its answer.
    StopResponse = 49 by CLUSTER,
    /// From the target of a move to its source: [`crate::moves::Pull`].
    Pull = 50 by SERVERS,
    /// Its answer: [`crate::moves::PullReply`].
    PullReply = 51 by SERVERS,
    /// Asks a master about its clients: [`crate::inspect`].
    InspectRequest = 52 by OPERATORS,
    /// Its answer.
    InspectResponse = 53 by SERVERS,
    /// From a master with old locks: a list of [`crate::transaction::Participant`].
    VoteRequest = 54 by SERVERS,
    /// Its answer: [`crate::transaction::Votes`].
    VoteResponse = 55 by SERVERS,
    /// From a master to its standby: [`crate::standby::Listing`].
    Follow = 56 by SERVERS,
    /// Its answer: [`crate::standby::FollowReply`].
    FollowReply = 57 by SERVERS,
    /// From a master to the others: a list of [`crate::quota::QuotaClaim`].
    QuotaSurvey = 58 by SERVERS,
    /// Its answer: a list of [`crate::quota::QuotaHolding`].
    QuotaSurveyReply = 59 by SERVERS,
    /// From a rescue, also to a server without an id: the offset of a page of its mirror.
    MirrorRequest = 60 by RESCUERS,
    /// Its answer: [`crate::mirror::MirrorReport`].
    MirrorResponse = 61 by SERVERS,
    /// From the leader to a follower: [`crate::checkup::MemberCheckup`].
    MemberCheckup = 62 by COORDINATORS,
    /// The answer, on the follower's own connection: [`crate::checkup::MemberVitals`].
    MemberVitals = 63 by COORDINATORS,
    /// Asks a server what a stop would do.
    StopForecastRequest = 64 by OPERATORS,
    /// Its answer: [`crate::stop::StopForecast`].
    StopForecastResponse = 65 by SERVERS,
}

impl Kind {
    /// The kind of request that this kind answers.
    #[must_use]
    pub fn answers(self) -> Option<Self> {
        match self {
            Self::DataResponse => Some(Self::DataRequest),
            Self::ReplicateAck => Some(Self::Replicate),
            Self::BackupResponse => Some(Self::BackupRequest),
            Self::CoordinatorResponse => Some(Self::CoordinatorRequest),
            Self::OrderReply => Some(Self::Order),
            Self::StatusResponse => Some(Self::StatusRequest),
            Self::ProbeReply => Some(Self::Probe),
            Self::ReportResponse => Some(Self::ReportRequest),
            Self::SnapshotResponse => Some(Self::SnapshotRequest),
            Self::PullReply => Some(Self::Pull),
            Self::InspectResponse => Some(Self::InspectRequest),
            Self::VoteResponse => Some(Self::VoteRequest),
            Self::FollowReply => Some(Self::Follow),
            Self::QuotaSurveyReply => Some(Self::QuotaSurvey),
            Self::MirrorResponse => Some(Self::MirrorRequest),
            Self::StopResponse => Some(Self::StopRequest),
            Self::StopForecastResponse => Some(Self::StopForecastRequest),
            _ => None,
        }
    }
}

/// Why an envelope is invalid. The connection that carried it is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EnvelopeError {
    /// The first bytes are not Ramkeep's.
    #[error("not a Ramkeep envelope (magic {0:#010x})")]
    Magic(u32),
    /// Another protocol version.
    #[error("protocol version {0}, this process speaks {PROTOCOL_VERSION}")]
    Version(u16),
    /// A kind this build doesn't know.
    #[error("unknown kind of envelope {0}")]
    Kind(u16),
    /// Longer than any message may be.
    #[error("payload of {0} bytes is over the limit of {MAX_PAYLOAD}")]
    TooLong(u32),
    /// Bytes were damaged on the way.
    #[error("envelope checksum mismatch")]
    Checksum,
}

/// An envelope's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The type of the payload.
    pub kind: Kind,
    /// Bytes of payload.
    pub len: u32,
    /// The correlation id, which the requester chooses and the answer repeats.
    pub correlation: u64,
    /// The addressee.
    pub to: Party,
    /// The sender.
    pub from: Party,
}

/// A received envelope with a valid checksum, borrowed from the receive buffer.
#[derive(Clone, Copy, Debug)]
pub struct Envelope<'a> {
    pub header: Header,
    pub payload: &'a [u8],
}

impl Header {
    /// A header for an envelope whose length and checksum [`seal`] fills in.
    #[must_use]
    pub fn new(kind: Kind, correlation: u64, to: Party, from: Party) -> Self {
        Self { kind, len: 0, correlation, to, from }
    }

    /// The header that answers this one.
    #[must_use]
    pub fn reply(&self, kind: Kind) -> Self {
        Self::new(kind, self.correlation, self.from, self.to)
    }
}

/// Parses the envelope at the front of `input`, and returns it with its length. `Ok(None)`: more
/// bytes are needed. Magic, version, kind and length are checked as soon as they arrive, so that no
/// memory is allocated for an envelope that will be refused.
pub fn parse(input: &[u8]) -> Result<Option<(Envelope<'_>, usize)>, EnvelopeError> {
    let Some(header) = parse_header(input)? else {
        return Ok(None);
    };
    let end = HEADER_LEN + header.len as usize;
    if input.len() < end {
        return Ok(None);
    }
    Ok(Some((verify(header, &input[..end])?, end)))
}

/// Checks the bytes of one whole envelope, from which [`parse_header`] has read `header`.
#[inline]
pub fn verify(header: Header, bytes: &[u8]) -> Result<Envelope<'_>, EnvelopeError> {
    let payload = &bytes[HEADER_LEN..];
    if checksum(bytes).to_le_bytes() == bytes[12..16] {
        Ok(Envelope { header, payload })
    } else {
        Err(EnvelopeError::Checksum)
    }
}

/// Derives the checksum of `tail` from that of a verified `envelope`, and reads only the bytes in
/// front of the tail. `None` unless `tail` is a slice of the payload that reaches its end.
#[must_use]
pub fn checksum_of_tail(envelope: &[u8], tail: &[u8]) -> Option<u32> {
    let (front, end) = envelope.split_at(envelope.len().checked_sub(tail.len())?);
    if front.len() < HEADER_LEN || !std::ptr::eq(end, tail) {
        return None;
    }
    let whole = Reader(&front[12..]).u32().ok()?;
    Some(toggle_front(checksum(front), whole, tail.len()))
}

/// Parses a header alone; `Ok(None)`: more bytes are needed. Refuses what can be refused early.
#[inline]
pub fn parse_header(input: &[u8]) -> Result<Option<Header>, EnvelopeError> {
    let mut reader = Reader(input);
    let Ok(magic) = reader.u32() else {
        // A peer of another protocol may send less than four bytes, and then wait.
        let seen = input.len();
        return if seen == 0 || input == &MAGIC.to_le_bytes()[..seen] {
            Ok(None)
        } else {
            Err(EnvelopeError::Magic(input.iter().rev().fold(0, |n, b| n << 8 | u32::from(*b))))
        };
    };
    if magic != MAGIC {
        return Err(EnvelopeError::Magic(magic));
    }
    let Ok(version) = reader.u16() else {
        return Ok(None);
    };
    if version != PROTOCOL_VERSION {
        return Err(EnvelopeError::Version(version));
    }
    let Ok(code) = reader.u16() else {
        return Ok(None);
    };
    let kind = Kind::from_code(code).ok_or(EnvelopeError::Kind(code))?;
    let Ok(len) = reader.u32() else {
        return Ok(None);
    };
    if len as usize > MAX_PAYLOAD {
        return Err(EnvelopeError::TooLong(len));
    }
    let mut rest = || {
        Ok::<_, crate::bytes::Short>((reader.u32()?, reader.u64()?, reader.u64()?, reader.u64()?))
    };
    let Ok((_, correlation, to, from)) = rest() else {
        return Ok(None);
    };
    Ok(Some(Header { kind, len, correlation, to: Party(to), from: Party(from) }))
}

/// Starts an envelope at the end of `out` and returns where. The payload is appended by the
/// caller, then [`seal`] finishes it. Nothing else may be appended in between.
#[inline]
pub fn begin(out: &mut Vec<u8>, header: Header) -> usize {
    let start = out.len();
    out.extend_from_slice(&[0; HEADER_LEN]);
    let mut writer = FieldWriter::new(&mut out[start..][..HEADER_LEN]);
    writer.u32(MAGIC);
    writer.u16(PROTOCOL_VERSION);
    writer.u16(header.kind as u16);
    writer.u32(0);
    writer.u32(0);
    writer.u64(header.correlation);
    writer.u64(header.to.0);
    writer.u64(header.from.0);
    start
}

/// Finishes the envelope begun at `start`: everything after its header is its payload.
pub fn seal(out: &mut [u8], start: usize) {
    seal_front(&mut out[start..], None);
}

/// Finishes the envelope that begins with `front`. The sender adds the bytes of `tail` after it.
#[inline]
pub fn seal_front(front: &mut [u8], tail: Option<TailSum>) {
    let len = front.len() - HEADER_LEN + tail.map_or(0, |tail| tail.len);
    assert!(len <= MAX_PAYLOAD, "payload of {len} bytes was built over the limit");
    front[8..12].copy_from_slice(&(len as u32).to_le_bytes());
    let sum = checksum(front);
    let sum = tail.map_or(sum, |tail| tail.after(sum));
    front[12..16].copy_from_slice(&sum.to_le_bytes());
}

/// Appends a whole envelope to `out`.
pub fn append(out: &mut Vec<u8>, header: Header, payload: &[u8]) {
    let start = begin(out, header);
    out.extend_from_slice(payload);
    seal(out, start);
}

/// The checksum of an envelope: of all bytes but its own.
#[inline]
fn checksum(envelope: &[u8]) -> u32 {
    crc32c_of(&[&envelope[..12], &envelope[16..]])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_of_a_tail_is_derived_only_for_the_end_of_the_payload() {
        let payload: Vec<u8> = (0..70_000).map(|at| (at % 251) as u8).collect();
        let mut bytes = Vec::new();
        append(&mut bytes, Header::new(Kind::DataRequest, 7, Party::NONE, Party::NONE), &payload);
        for from in [HEADER_LEN, 99, 65_536, bytes.len()] {
            let tail = &bytes[from..];
            assert_eq!(checksum_of_tail(&bytes, tail), Some(crc32c_of(&[tail])));
        }
        for other in [&payload[..], &bytes[1..], &bytes[99..999]] {
            assert_eq!(checksum_of_tail(&bytes, other), None);
        }
    }

    #[test]
    fn the_checksum_is_crc_32c_also_with_a_tail_that_was_summed_before() {
        let payload: Vec<u8> = (0..MAX_PAYLOAD).map(|at| (at % 251) as u8).collect();
        let lens = [0, 1, 255, 256, 4_097, 65_535, 70_000, MAX_PAYLOAD];
        for (kind, len) in Kind::ALL.iter().zip(lens.into_iter().cycle()) {
            let header = Header::new(*kind, 7, Party(8), Party(9));
            let mut whole = Vec::new();
            let mut front = Vec::new();
            append(&mut whole, header, &payload[..len]);
            let plain = crc32c::crc32c(&[&whole[..12], &whole[16..]].concat());
            assert_eq!(whole[12..16], plain.to_le_bytes(), "{len}");
            begin(&mut front, header);
            front.extend_from_slice(&payload[..len / 3]);
            seal_front(&mut front, Some(TailSum::of(&payload[len / 3..len])));
            assert!(whole.starts_with(&front), "{len}");
        }
    }
}
