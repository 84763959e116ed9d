//! Calls that come again at random, against a model.

use std::collections::BTreeMap;

use proptest::prelude::*;
use ramkeep_master::store::Store;
use ramkeep_wire::data::{Op, Status};
use ramkeep_wire::{ClientId, Version};

use crate::calls::{ONE, SEGMENT, call_of, if_absent, recovered};
use crate::support::{Ask, Reply, ask, store};

#[derive(Clone, Debug)]
enum Step {
    Call { client: usize, op: u8, key: u8 },
    Again { client: usize, nth: usize },
    Late { client: usize, nth: usize },
    Over { client: usize, nth: usize },
    Recover,
}

fn step() -> impl Strategy<Value = Step> {
    let (client, nth) = (0..2_usize, 0..8_usize);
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
struct Made {
    op: u8,
    key: [u8; 1],
    reply: Option<Reply>,
}

impl Made {
    fn ask(&self) -> Ask<'_> {
        match self.op {
            0 => ask(Op::Write, &self.key, b"0"),
            1 => ask(Op::Remove, &self.key, b""),
            2 => ask(Op::Increment, &self.key, ONE),
            _ => if_absent(&self.key, b"9"),
        }
    }
}

/// Clients with their calls, and the counters that these made.
struct Model {
    store: Store,
    calls: [BTreeMap<u64, Made>; 2],
    over: [Vec<(u64, Made)>; 2],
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

    fn send(&self, client: usize, rpc: u64, made: &Made) -> Reply {
        let id = ClientId(client as u64 + 1);
        call_of(id, &self.store, self.ack[client], rpc, made.ask())
    }

    /// A call that has not run where it is sent.
    fn run(&mut self, client: usize, rpc: u64, made: &Made) {
        let reply = self.send(client, rpc, made);
        let before = self.objects.get(&made.key).copied();
        let (status, after) = match (made.op, before) {
            (0, _) => (Status::Ok, Some(0)),
            (1, _) => (Status::Ok, None),
            (2, _) => (Status::Ok, Some(before.unwrap_or(0) + 1)),
            (_, Some(there)) => (Status::Rejected, Some(there)),
            (_, None) => (Status::Ok, Some(9)),
        };
        assert_eq!(reply.status, status);
        if made.op == 2 {
            assert_eq!(reply.value, after.unwrap().to_le_bytes());
        }
        let seen = self.versions.entry(made.key).or_default();
        if reply.status == Status::Ok && made.op != 1 {
            assert!(reply.version > *seen, "a version was used twice");
            *seen = reply.version;
        }
        match after {
            Some(value) => self.objects.insert(made.key, value),
            None => self.objects.remove(&made.key),
        };
        let ran = Made {
            reply: Some(reply),
            ..made.clone()
        };
        self.calls[client].insert(rpc, ran);
    }

    fn take(&mut self, step: &Step) {
        match *step {
            Step::Call { client, op, key } => {
                let rpc = self.next[client];
                self.next[client] += 1;
                let (key, reply) = ([key], None);
                self.run(client, rpc, &Made { op, key, reply });
            }
            Step::Again { client, nth } => {
                let found = self.calls[client].iter().rev().nth(nth);
                let Some((rpc, made)) = found.map(|(rpc, made)| (*rpc, made.clone())) else {
                    return;
                };
                match &made.reply {
                    Some(reply) => assert_eq!(self.send(client, rpc, &made), *reply),
                    None => self.run(client, rpc, &made),
                }
            }
            Step::Late { client, nth } => {
                if let Some((rpc, made)) = self.over[client].iter().rev().nth(nth) {
                    assert_eq!(self.send(client, *rpc, made).status, Status::Stale);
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
                for made in self.calls.iter_mut().flat_map(BTreeMap::values_mut) {
                    let changed = made.reply.as_ref().is_some_and(|reply| {
                        reply.status == Status::Ok && reply.version != Version(0)
                    });
                    made.reply = made.reply.take().filter(|_| changed);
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
