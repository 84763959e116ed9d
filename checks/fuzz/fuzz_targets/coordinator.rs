//! Sends arbitrary messages from authenticated peers to a coordinator. It must not panic, and its
//! answers must be whole. Only another coordinator can end its leadership.
#![no_main]

use std::time::Duration;

use libfuzzer_sys::fuzz_target;
use paxos::Stored;
use paxos::limits::Timing;
use ramkeep_coordinator::core::default_settings;
use ramkeep_coordinator::{Config, Coordinator, Gateway, GatewayOutput, SessionId};
use ramkeep_rpc::PeerPrincipal;
use ramkeep_wire::coordinator::Request;
use ramkeep_wire::envelope::{self, Header, Kind};
use ramkeep_wire::{
    ClientId, ClusterId, Micros, Party, PeerId, ProtocolVersion, Role, ServerId, postcards,
};

const ME: PeerId = PeerId(1);
const STEP: Duration = Duration::from_millis(20);

fuzz_target!(|said: Vec<(u8, Vec<u8>)>| {
    let mut lab = Lab::new();
    let mut is_deposed = false;
    for (who, payload) in said {
        let (role, party) = match who % 4 {
            0 => (Role::Client, Party::client(ClientId(1))),
            1 => (Role::Operator, Party::NONE),
            2 => (Role::Server, Party::server(ServerId(1))),
            _ => (Role::Coordinator, Party::coordinator(PeerId(2))),
        };
        let speaks_in_group = role == Role::Coordinator && who & 4 == 0;
        is_deposed |= speaks_in_group;
        let kind = match speaks_in_group {
            true => Kind::Group,
            false => Kind::CoordinatorRequest,
        };
        lab.say(kind, role, party, &payload);
    }
    if !is_deposed {
        let answers = lab.answers;
        let asks = postcards::encode(&Request::Status);
        lab.say(Kind::CoordinatorRequest, Role::Operator, Party::NONE, &asks);
        assert!(lab.gateway.core().leads() && lab.answers > answers);
    }
});

/// A coordinator that is the only member of its group.
struct Lab {
    gateway: Gateway,
    now: Micros,
    sessions: u64,
    answers: usize,
}

impl Lab {
    fn new() -> Self {
        let now = Micros(1_000_000);
        let config = Config {
            peer: ME,
            incarnation: [1; 16],
            address: "here".to_owned(),
            peers: vec![(ME, "here".to_owned())],
            settings: default_settings(),
            timing: Timing::default(),
            founds: true,
            newest: ProtocolVersion::NEWEST,
            entropy: [1; 32],
        };
        let core = Coordinator::new(now, config, Stored::default()).expect("an empty disk");
        let gateway = Gateway::new(core);
        let sessions = 0;
        let answers = 0;
        let mut lab = Self { gateway, now, sessions, answers };
        while !lab.gateway.core().leads() {
            lab.step();
        }
        lab
    }

    /// Refused or answered.
    fn say(&mut self, kind: Kind, role: Role, party: Party, payload: &[u8]) {
        self.sessions += 1;
        let session = SessionId(self.sessions);
        let name = "somebody".to_owned();
        let proved = PeerPrincipal::Certified { role, name };
        self.gateway.open_session(
            session,
            party,
            proved,
            ClusterId::default(),
            ProtocolVersion::NEWEST,
        );
        let mut bytes = Vec::new();
        let header = Header::new(kind, 1, Party::coordinator(ME), party);
        envelope::append(&mut bytes, header, payload);
        let (envelope, _) = envelope::parse(&bytes).expect("sealed").expect("whole");
        let _ = self.gateway.handle_envelope(self.now, session, &envelope);
        self.step();
    }

    fn step(&mut self) {
        self.now = self.now + STEP;
        self.gateway.handle_tick(self.now);
        while let Some(output) = self.gateway.poll_output(|| self.now) {
            match output {
                GatewayOutput::Persist(job) => self.gateway.handle_persisted(self.now, job.seq),
                GatewayOutput::Reply { bytes, .. } => {
                    let answer = envelope::parse(&bytes).expect("sealed");
                    assert_eq!(answer.expect("whole").1, bytes.len());
                    self.answers += 1;
                }
                _ => {}
            }
        }
    }
}
