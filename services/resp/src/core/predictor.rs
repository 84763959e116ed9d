//! Predicts the keys that a script derives from its declared keys, such as `job:7:lock` from `job:7`. An
//! attempt prefetches them with the declared keys, and saves a round trip for each.
//!
//! # Invariants
//! 1. A wrong prediction costs one read. No reply depends on a prediction.

use std::cell::RefCell;
use std::collections::BTreeMap;

use bytes::Bytes;
use ramkeep_wire::checksum::crc32c;

use super::Step;

/// Maximum number of tracked scripts. Above it, the predictor is cleared.
const MAX_SCRIPTS: usize = 1_024;
/// Maximum number of derived keys for one script. Also, only this many of its declared keys are tried as
/// prefixes.
const MAX_KEYS: usize = 16;
const MAX_SUFFIX: usize = 64;

#[derive(Debug)]
struct DerivedKey {
    /// The index of the declared key.
    from: usize,
    suffix: Box<[u8]>,
    /// Whether the script has missed a key with this suffix twice. Only then is the key predicted, because a
    /// suffix that contains an id seldom comes again.
    is_recurring: bool,
}

/// The derived keys of scripts, by a checksum of the script's text or digest.
#[derive(Debug, Default)]
pub(super) struct KeyPredictor(RefCell<BTreeMap<u32, Vec<DerivedKey>>>);

impl DerivedKey {
    fn of(&self, script: &Step) -> Option<Bytes> {
        let declared = script.command.keys_of(&script.request).nth(self.from)?;
        Some([declared, &*self.suffix].concat().into())
    }
}

impl KeyPredictor {
    /// The keys that a script will probably use without declaring them.
    pub(super) fn predict(&self, script: &Step) -> Vec<Bytes> {
        let all = self.0.borrow();
        let known = all.get(&crc32c(&script.request[1])).into_iter().flatten();
        known
            .filter(|derived| derived.is_recurring)
            .filter_map(|derived| derived.of(script))
            .collect()
    }

    /// Records that a script had to wait for these keys.
    pub(super) fn record_misses<'k>(&self, script: &Step, keys: impl Iterator<Item = &'k Bytes>) {
        let mut all = self.0.borrow_mut();
        if all.len() > MAX_SCRIPTS {
            all.clear();
        }
        let known = all.entry(crc32c(&script.request[1])).or_default();
        for key in keys.take(MAX_KEYS) {
            let declared = script.command.keys_of(&script.request).take(MAX_KEYS).enumerate();
            let suffixes =
                declared.filter_map(|(from, prefix)| Some((from, key.strip_prefix(&prefix[..])?)));
            let shortest = suffixes.min_by_key(|(_, suffix)| suffix.len());
            let Some((from, suffix)) = shortest.filter(|(_, suffix)| suffix.len() <= MAX_SUFFIX)
            else {
                continue;
            };
            match known
                .iter_mut()
                .find(|derived| derived.from == from && *derived.suffix == *suffix)
            {
                Some(derived) => derived.is_recurring = true,
                None => known.push(DerivedKey { from, suffix: suffix.into(), is_recurring: false }),
            }
            if known.len() > MAX_KEYS {
                known.remove(0);
            }
        }
    }
}

#[cfg(test)]
#[test]
fn a_suffix_that_returns_is_guessed_and_one_that_varies_is_not() {
    let predictor = KeyPredictor::default();
    let call =
        |job: &'static str| Step::of(["EVAL", "", "2", "q:", job].map(Bytes::from).into()).unwrap();
    predictor.record_misses(&call("q:1"), ["q:1:lock", "q:8", "other"].map(Bytes::from).iter());
    predictor.record_misses(&call("q:2"), ["q:2:lock", "q:9", "other"].map(Bytes::from).iter());
    assert_eq!(predictor.predict(&call("q:3")), ["q:3:lock"]);
}
