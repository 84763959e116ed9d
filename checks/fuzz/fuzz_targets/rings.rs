//! A hostile peer writes anywhere into shared memory, between the steps of an honest side.
#![no_main]

use std::fs::File;
use std::os::unix::fs::FileExt;

use arbitrary::Arbitrary;
use libfuzzer_sys::fuzz_target;
use ramkeep_memory::{Awaited, RING_BYTES, Rings};

const HALF: u64 = 1 << 20;

#[derive(Arbitrary, Debug)]
enum RingStep {
    Send(u16),
    Receive(u32),
    Trim,
    Widen,
    Scribble { second: bool, at: u8, word: u64 },
}

fuzz_target!(|steps: Vec<RingStep>| {
    let (rings, file) = Rings::create().expect("memory");
    let file = File::from(file);
    let mut bytes = vec![0; 2 * RING_BYTES];
    for step in steps {
        let (was_ready, len, moved) = match step {
            RingStep::Send(len) => {
                let len = usize::from(len) + 1;
                (rings.has(Awaited::Writable), len, rings.send(&bytes[..len]))
            }
            RingStep::Receive(len) => {
                let into = &mut bytes[..=len as usize % (2 * RING_BYTES)];
                (rings.has(Awaited::Bytes), into.len(), rings.receive(into))
            }
            RingStep::Trim => {
                rings.trim();
                continue;
            }
            RingStep::Widen => {
                rings.widen();
                continue;
            }
            RingStep::Scribble { second, at, word } => {
                let at = u64::from(second) * HALF + u64::from(at);
                file.write_all_at(&word.to_ne_bytes(), at).expect("inside");
                continue;
            }
        };
        // A ring that is ready without progress would make its task spin.
        assert_eq!(was_ready, moved != Ok(0));
        assert!(moved.unwrap_or(0) <= len.min(RING_BYTES));
    }
});
