//! Pseudo-random numbers from a printed seed (xorshift).

use std::time::{SystemTime, UNIX_EPOCH};

/// The generator's state, never 0.
pub struct XorShiftRng(u64);

impl XorShiftRng {
    pub fn new(seed: u64) -> Self {
        Self(seed | 1)
    }

    /// A generator whose numbers differ from the start for neighbouring seeds.
    pub fn scrambled(seed: u64) -> Self {
        Self::new(dc_sys::hash::hash64(&seed.to_le_bytes()))
    }

    pub fn between(&mut self, low: f64, high: f64) -> f64 {
        low + (high - low) * self.below(1 << 53) as f64 / (1u64 << 53) as f64
    }

    /// A seed from the clock.
    pub fn fresh_seed() -> u64 {
        SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as u64 | 1
    }

    /// Returns a number from 0 to `n` - 1.
    pub fn below(&mut self, n: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % n.max(1)
    }
}
