//! Runs a target without a fuzzer: every input of the corpus, then seeded mutations of them, each with a
//! limit of memory and time.

use crate::allocation::peak_bytes;
use crate::mutate::mutate;
use crate::random::FuzzRng;
use crate::targets::FuzzTarget;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The longest generated input.
const INPUT_BYTES_MAX: usize = 4096;
/// An input of a few kilobytes takes microseconds; one that takes this long is an endless loop.
const INPUT_TIME_MAX: Duration = Duration::from_secs(5);

/// Prints the input when a target panics.
pub struct FuzzPanicGuard<'a> {
    target: &'a str,
    input: &'a [u8],
}

impl Drop for FuzzPanicGuard<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let hex: String = self.input.iter().map(|byte| format!("{byte:02x}")).collect();
            eprintln!("target {}: {} bytes break it: {hex}", self.target, self.input.len());
        }
    }
}

/// Runs one input, and checks the limits.
pub fn run_guarded(target: &FuzzTarget, input: &[u8]) {
    let _guard = FuzzPanicGuard { target: target.name, input };
    let start = Instant::now();
    let ((), peak) = peak_bytes(|| (target.run)(input));
    let allowed = input.len() * target.memory_per_input_byte + target.memory_base_bytes;
    assert!(peak <= allowed, "{} bytes of input made it allocate {peak} bytes", input.len());
    let took = start.elapsed();
    assert!(took < INPUT_TIME_MAX, "{} bytes of input took {took:?}", input.len());
}

pub struct FuzzSummary {
    /// Inputs of the corpus, including seeds.
    pub corpus_inputs: u64,
    pub mutated_inputs: u64,
}

/// Runs the corpus, then mutations until `mutations_max` or `time` is reached.
pub fn run_for(target: &FuzzTarget, seed: u64, mutations_max: u64, time: Duration) -> FuzzSummary {
    let mut corpus = (target.seeds)();
    corpus.extend(load_corpus(target.name));
    assert!(!corpus.is_empty(), "{}: there is something to begin with", target.name);
    corpus.iter().for_each(|input| run_guarded(target, input));

    let random = &mut FuzzRng::new(seed);
    let (start, mut mutated_inputs) = (Instant::now(), 0);
    while mutated_inputs < mutations_max && start.elapsed() < time {
        let mut input = corpus[random.below(corpus.len())].clone();
        let other = random.below(corpus.len());
        mutate(random, &mut input, &corpus[other], INPUT_BYTES_MAX);
        run_guarded(target, &input);
        mutated_inputs += 1;
    }
    FuzzSummary { corpus_inputs: corpus.len() as u64, mutated_inputs }
}

/// The directory of a target's corpus.
#[must_use]
pub fn corpus_dir(target: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus").join(target)
}

fn load_corpus(target: &str) -> Vec<Vec<u8>> {
    let Ok(list) = std::fs::read_dir(corpus_dir(target)) else { return Vec::new() };
    let mut paths: Vec<_> = list.map(|entry| entry.expect("the corpus can be listed").path()).collect();
    paths.sort();
    paths.iter().map(|path| std::fs::read(path).expect("the corpus can be read")).collect()
}
