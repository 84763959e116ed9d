//! Sends arbitrary orders and backup answers to a server. It must not panic.
#![no_main]

#[path = "../../../services/server/tests/stage/mod.rs"]
mod stage;

use std::time::Duration;

use arbitrary::Arbitrary;
use libfuzzer_sys::fuzz_target;
use ramkeep_rpc::Batch;
use ramkeep_wire::coordinator::ServerState::{Crashed, Up};
use ramkeep_wire::envelope::{self, Header, Kind};
use ramkeep_wire::{Party, PeerId, ServerId, postcards};

use stage::{BOTH, ME, Stage, ballot, list};

#[derive(Arbitrary, Debug)]
enum ServerInput {
    /// A coordinator gives an order; these are the bytes of its command.
    Order(Vec<u8>),
    /// Another server says something.
    Say {
        kind: u8,
        payload: Vec<u8>,
    },
    /// A backup answers what it was asked first: the end of a log, or a piece of it.
    Answer(Vec<u8>),
    /// A backup acknowledges.
    Acknowledge(Vec<u8>),
    Wait(u8),
}

fuzz_target!(|steps: Vec<ServerInput>| {
    let servers = [(ME.0, Up), (2, Up), (3, Crashed)];
    let mut stage = Stage::enlisted(BOTH, 1, list(1, &servers));
    for step in steps {
        match step {
            ServerInput::Order(command) => {
                let order = [postcards::encode(&ballot(5)), command].concat();
                say(&mut stage, Kind::Order, Party::coordinator(PeerId(1)), &order);
            }
            ServerInput::Say { kind, payload } => {
                let kind = Kind::from_code(kind.into()).unwrap_or(Kind::Probe);
                say(&mut stage, kind, Party::server(ServerId(2)), &payload);
            }
            ServerInput::Answer(payload) => {
                if let Some(asked) = stage.sent.pop_front() {
                    let header = asked.header.reply(Kind::BackupResponse);
                    stage.receive(asked.connection, header, &payload);
                }
            }
            ServerInput::Acknowledge(payload) => acknowledge(&stage, &payload),
            ServerInput::Wait(time) => stage.run(Duration::from_millis(time.into())),
        }
        for asked in std::mem::take(&mut stage.connects) {
            stage.up(asked.connection, asked.to);
        }
    }
});

/// Refused or answered, now or later.
fn say(stage: &mut Stage, kind: Kind, from: Party, payload: &[u8]) {
    let mut bytes = Vec::new();
    let mut out = Vec::new();
    envelope::append(&mut bytes, Header::new(kind, 1, Party::server(ME), from), payload);
    let mut batch = Batch::new(&bytes);
    let _ = stage.core.handle_requests(stage.now, Default::default(), &mut batch, &mut out);
    stage.drain();
}

fn acknowledge(stage: &Stage, payload: &[u8]) {
    let Some(plane) = stage.core.plane() else {
        return;
    };
    let mut bytes = Vec::new();
    let header = Header::new(Kind::ReplicateAck, 0, Party::server(ME), Party::server(ServerId(2)));
    envelope::append(&mut bytes, header, payload);
    let (envelope, _) = envelope::parse(&bytes).expect("sealed").expect("whole");
    for link in stage.links() {
        plane.handle_received(stage.now, link.number(), &envelope);
    }
    plane.drive_replication(stage.now);
}
