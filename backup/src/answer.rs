//! The backup's replies to envelopes: replication messages and other requests.
//!
//! # Invariants
//! 1. The backup handles only envelopes that are addressed to this server, and none before the
//!    server has an id (rule `new-process-new-id`).
//! 2. Late messages from an earlier connection of a master change nothing. This process numbers the
//!    connections that it accepts, so a sender cannot pass an old one off as new.

use std::fmt::Display;

use ramkeep_rpc::DirectSender;
use ramkeep_wire::backup::BackupRequest;
use ramkeep_wire::checksum::TailSum;
use ramkeep_wire::envelope::{self, Envelope, Header, Kind};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::limits::LARGE_VALUE;
use ramkeep_wire::replicate::{Replicate, flags};
use ramkeep_wire::{Micros, Party, ServerId, postcards};

use crate::core::Backup;
use crate::held::{AwaitedNotice, BackupConnection};
use crate::store::FrameStore;

/// The kinds of envelopes that a backup answers.
pub const KINDS: &[Kind] = &[Kind::Replicate, Kind::BackupRequest];

impl<S: FrameStore> Backup<S> {
    /// Handles an envelope of [`KINDS`] received on `connection`. Appends the reply to `out`,
    /// unless it must wait for a sync. With `direct`, large parts of a replica are sent straight
    /// from their frame.
    ///
    /// # Errors
    /// A refusal closes the connection.
    pub fn answer(
        &mut self,
        now: Micros,
        connection: &mut BackupConnection,
        envelope: &Envelope<'_>,
        out: &mut Vec<u8>,
        direct: Option<&DirectSender<'_>>,
    ) -> Result<(), Refusal> {
        let header = &envelope.header;
        let link = connection.number;
        let own = self.server().map_or(Party::NONE, Party::server);
        let is_addressee = own != Party::NONE && header.to == own;
        planted::hook!(IGNORE_SERVER_ID => let is_addressee = true);
        if !is_addressee {
            return Err(Refusal::Party(own));
        }
        match header.kind {
            Kind::Replicate => self.answer_replicate(now, connection, envelope, out),
            Kind::BackupRequest => self.answer_request(now, link, envelope, out, direct),
            other => Err(malformed(&format_args!("{other} sent to a backup"))),
        }
    }

    fn answer_replicate(
        &mut self,
        now: Micros,
        connection: &mut BackupConnection,
        envelope: &Envelope<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        let header = &envelope.header;
        let Some(master) = header.from.as_server() else {
            return Err(malformed(&"only a server may send replication"));
        };
        self.check_link(now, master, header, connection.number)?;
        let message = Replicate::read(envelope.payload).map_err(|error| malformed(&error))?;
        let ack = self.handle_replicate(now, master, &message);
        let awaited = self.awaited_by(master, &ack);
        let header = header.reply(Kind::ReplicateAck);
        connection.send(header, ack, awaited, out);
        let replica = (master, message.segment);
        if ack.flags & flags::ON_DISK != 0
            && let Some(batch) = self.unsynced_batch(replica)
        {
            connection.await_notice(AwaitedNotice { batch, replica, header });
        }
        Ok(())
    }

    fn answer_request(
        &mut self,
        now: Micros,
        link: u64,
        envelope: &Envelope<'_>,
        out: &mut Vec<u8>,
        direct: Option<&DirectSender<'_>>,
    ) -> Result<(), Refusal> {
        let header = &envelope.header;
        let request: BackupRequest =
            postcards::decode(envelope.payload).map_err(|error| malformed(&error))?;
        if let BackupRequest::Free { master, .. } | BackupRequest::Keep { master, .. } = request {
            self.check_link(now, master, header, link)?;
        }
        let answer = self.handle_request(now, header.from, request);
        let start = envelope::begin(out, header.reply(Kind::BackupResponse));
        out.extend_from_slice(&postcards::encode(&answer.response));
        if let Some(direct) = direct.filter(|_| answer.bytes.len() >= LARGE_VALUE) {
            envelope::seal_front(&mut out[start..], Some(TailSum::of(answer.bytes)));
            direct.send(out, answer.bytes);
        } else {
            out.extend_from_slice(answer.bytes);
            envelope::seal(out, start);
        }
        Ok(())
    }

    /// Refuses a message if its master has used a newer connection since. The master treats
    /// messages on the earlier one as lost, and a late `Free` would remove what it has sent since.
    fn check_link(
        &mut self,
        now: Micros,
        master: ServerId,
        header: &Header,
        link: u64,
    ) -> Result<(), Refusal> {
        if header.from == Party::server(master) && !self.masters.is_newest(now, master, link) {
            return Err(malformed(&"the master has a newer connection"));
        }
        Ok(())
    }
}

fn malformed(what: &dyn Display) -> Refusal {
    Refusal::Malformed(what.to_string())
}
