//! CRC-32C, and arithmetic on it that saves passes over bytes.
//!
//! The library's loops are compiled with their caller, and are 30 times slower without
//! optimisation. So they have this crate, which is optimised in debug builds too.
//!
//! A CRC is the remainder of a polynomial, so it is linear: each part of a message adds its own
//! remainder, times x to the number of bits that follow. The highest bit of a word stands for x^0.
//!
//! This crate is internal to Ramkeep: any release may change it.
#![forbid(unsafe_code)]

use crc_fast::{CrcAlgorithm, Digest};

const POLYNOMIAL: u32 = 0x82f6_3b78;
const ONE: u32 = 1 << 31;

/// The factors for 1, 2, 4, ... bytes that follow.
const FACTORS: [u32; usize::BITS as usize] = {
    let mut factors = [ONE >> 8; _];
    let mut at = 1;
    while at < factors.len() {
        factors[at] = times(factors[at - 1], factors[at - 1]);
        at += 1;
    }
    factors
};

/// The CRC-32C of `bytes`.
#[must_use]
#[inline(never)]
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

/// The CRC-32C of `parts`, one after the other.
#[must_use]
#[inline(never)]
pub fn crc32c_of(parts: &[&[u8]]) -> u32 {
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    parts.iter().for_each(|part| digest.update(part));
    digest.finalize() as u32
}

/// The precomputed checksum of an envelope's tail, which lies in a separate buffer.
#[derive(Clone, Copy, Debug)]
pub struct TailSum {
    pub len: usize,
    sum: u32,
    factor: u32,
}

impl TailSum {
    /// Computes the checksum of `bytes` in one pass.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        Self { len: bytes.len(), sum: crc32c(bytes), factor: followed_by(ONE, bytes.len()) }
    }

    /// The checksum of some bytes and this tail, given the checksum of those bytes.
    pub fn after(self, front: u32) -> u32 {
        times(front, self.factor) ^ self.sum
    }
}

/// Adds the checksum `front` of earlier bytes to the checksum `sum` of the `len` bytes that follow.
/// If `sum` already covers both parts, this removes the front instead.
pub fn toggle_front(front: u32, sum: u32, len: usize) -> u32 {
    followed_by(front, len) ^ sum
}

/// The remainder after `bytes` zero bytes are appended.
fn followed_by(mut remainder: u32, mut bytes: usize) -> u32 {
    while bytes > 0 {
        remainder = times(remainder, FACTORS[bytes.trailing_zeros() as usize]);
        bytes &= bytes - 1;
    }
    remainder
}

const fn times(mut left: u32, mut right: u32) -> u32 {
    let mut product = 0;
    while left != 0 {
        product ^= right * (left >> 31);
        right = (right >> 1) ^ (POLYNOMIAL * (right & 1));
        left <<= 1;
    }
    product
}
