//! Calls that come again at random, against a model.

use std::collections::BTreeMap;

use proptest::prelude::*;
use ramkeep_master::store::Store;
use ramkeep_wire::data::{Op, Status};
use ramkeep_wire::{ClientId, Version};

use super::calls::{ONE, if_absent};
use crate::rig::{Ask, Reply, SEGMENT, ask, call_of, recovered, store};

#[derive(Clone, Debug)]
enum Step {
    Call { client: usize, op: u8, key: u8 },
    Again { client: usize, nth: usize },
    Late { client: usize, nth: usize },
    Over { client: usize, nth: usize },
    Recover,
}

fn step() -> impl Strategy<Value = Step> {
    let client = 0..2_usize;
    let nth = 0..8_usize;
    let pair = (client.clone(), nth);
    prop_oneof![
        8 => (client, 0..4_u8, 0..3_u8).prop_map(|(client, op, key)| Step::Call { client, op, key }),
        6 => pair.clone().prop_map(|(client, nth)| Step::Again { client, nth }),
        2 => pair.clone().prop_map(|(client, nth)| Step::Late { client, nth }),
        2 => pair.prop_map(|(client, nth)| Step::Over { client, nth }),
        1 => Just(Step::Recover),
    ]
}

/// A call and its result, while that is valid.
#[derive(Clone, Debug)]
struct SentCall {
    op: u8,
    key: [u8; 1],
    reply: Option<Reply>,
}

impl SentCall {
    fn ask(&self) -> Ask<'_> {
        match self.op {
            0 => ask(Op::Write, &self.key, b"0"),
            1 => ask(Op::Remove, &self.key, b""),
            2 => ask(Op::Increment, &self.key, ONE),
            _ => if_absent(&self.key, b"9"),
        }
    }
}

/// Clients with their calls, and the counters that these created.
struct Model {
    store: Store,
    calls: [BTreeMap<u64, SentCall>; 2],
    over: [Vec<(u64, SentCall)>; 2],
    ack: [u64; 2],
    next: [u64; 2],
    objects: BTreeMap<[u8; 1], i64>,
    versions: BTreeMap<[u8; 1], Version>,
}

impl Model {
    fn new() -> Self {
        Self {
            store: store(true, SEGMENT, 60),
            calls: Default::default(),
            over: Default::default(),
            ack: [0; 2],
            next: [1; 2],
            objects: BTreeMap::new(),
            versions: BTreeMap::new(),
        }
    }

    fn send(&self, client: usize, rpc: u64, sent: &SentCall) -> Reply {
        let id = ClientId(client as u64 + 1);
        call_of(id, &self.store, self.ack[client], rpc, sent.ask())
    }

    /// A call that has not run where it is sent.
    fn run(&mut self, client: usize, rpc: u64, sent: &SentCall) {
        let reply = self.send(client, rpc, sent);
        let before = self.objects.get(&sent.key).copied();
        let (status, after) = match (sent.op, before) {
            (0, _) => (Status::Ok, Some(0)),
            (1, _) => (Status::Ok, None),
            (2, _) => (Status::Ok, Some(before.unwrap_or(0) + 1)),
            (_, Some(there)) => (Status::Rejected, Some(there)),
            (_, None) => (Status::Ok, Some(9)),
        };
        assert_eq!(reply.status, status);
        if sent.op == 2 {
            assert_eq!(reply.value, after.unwrap().to_le_bytes());
        }
        let seen = self.versions.entry(sent.key).or_default();
        if reply.status == Status::Ok && sent.op != 1 {
            assert!(reply.version > *seen, "a version was used twice");
            *seen = reply.version;
        }
        match after {
            Some(value) => self.objects.insert(sent.key, value),
            None => self.objects.remove(&sent.key),
        };
        let ran = SentCall { reply: Some(reply), ..sent.clone() };
        self.calls[client].insert(rpc, ran);
    }

    fn take(&mut self, step: &Step) {
        match *step {
            Step::Call { client, op, key } => {
                let rpc = self.next[client];
                self.next[client] += 1;
                let key = [key];
                let reply = None;
                self.run(client, rpc, &SentCall { op, key, reply });
            }
            Step::Again { client, nth } => {
                let found = self.calls[client].iter().rev().nth(nth);
                let Some((rpc, sent)) = found.map(|(rpc, sent)| (*rpc, sent.clone())) else {
                    return;
                };
                match &sent.reply {
                    Some(reply) => assert_eq!(self.send(client, rpc, &sent), *reply),
                    None => self.run(client, rpc, &sent),
                }
            }
            Step::Late { client, nth } => {
                if let Some((rpc, sent)) = self.over[client].iter().rev().nth(nth) {
                    assert_eq!(self.send(client, *rpc, sent).status, Status::Stale);
                }
            }
            Step::Over { client, nth } => {
                let Some((&ack, _)) = self.calls[client].iter().rev().nth(nth) else {
                    return;
                };
                self.ack[client] = ack;
                let left = self.calls[client].split_off(&(ack + 1));
                let over = std::mem::replace(&mut self.calls[client], left);
                self.over[client].extend(over);
            }
            Step::Recover => {
                self.store = recovered(&self.store);
                // A call without effect may run again: a client that retries has not seen its
                // result.
                for sent in self.calls.iter_mut().flat_map(BTreeMap::values_mut) {
                    let changed = sent.reply.as_ref().is_some_and(|reply| {
                        reply.status == Status::Ok && reply.version != Version(0)
                    });
                    sent.reply = sent.reply.take().filter(|_| changed);
                }
            }
        }
    }

    fn check(&self) {
        for (key, value) in &self.objects {
            // Adding nothing gives the number of a counter and of a text alike.
            let add = ask(Op::Increment, key, &[0; 8]);
            let sum = call_of(ClientId(0), &self.store, 0, 0, add);
            assert_eq!(sum.value, value.to_le_bytes(), "of {key:?}");
        }
        assert_eq!(self.store.stats().objects, self.objects.len() as u64);
    }
}

/// One recovery only: the second one's takeover is another story.
fn story(steps: &[Step]) {
    let mut model = Model::new();
    let mut recovered = false;
    for step in steps {
        if matches!(step, Step::Recover) && std::mem::replace(&mut recovered, true) {
            continue;
        }
        model.take(step);
    }
    model.check();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(if cfg!(debug_assertions) { 60 } else { 1_000 }))]

    #[test]
    fn calls_run_once_however_often_and_late_they_come(
        steps in prop::collection::vec(step(), 1..60),
    ) {
        story(&steps);
    }
}
