//! Runs a fuzz target on its seeds and on reproducible mutations of them.
//!
//! Unit tests of the crates include this file, so they find a broken parser without the fuzzer.
//! `scripts/fuzz` searches further.

use std::fs;
use std::path::Path;
use std::thread;

/// Runs `target` with each of its seeds, and then with this number of mutations.
pub(crate) fn feed(target: &str, mutations: usize, run: impl Fn(&[u8])) {
    let files = Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .find_map(|folder| fs::read_dir(folder.join("tests/fuzz/seeds").join(target)).ok())
        .expect("there are seeds");
    let mut files: Vec<_> = files.map(|file| file.expect("a file").path()).collect();
    files.sort();
    let seeds: Vec<_> = files
        .iter()
        .map(|file| fs::read(file).expect("it can be read"))
        .collect();
    let run = |input: &[u8]| {
        let _shown = Shown(input);
        run(input);
    };
    seeds.iter().for_each(|seed| run(seed));
    let mut random = Random(1);
    for _ in 0..mutations {
        let mut input = random.pick(&seeds).clone();
        for _ in 0..=random.below(3) {
            random.mutate(&mut input, &seeds);
        }
        run(&input);
    }
}

/// Prints the input if the target panics.
struct Shown<'a>(&'a [u8]);

impl Drop for Shown<'_> {
    #[allow(clippy::print_stderr, reason = "a test says with what it failed")]
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("the input is b\"{}\"", self.0.escape_ascii());
        }
    }
}

/// A linear congruential generator, which returns the same numbers on all machines.
struct Random(u64);

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
        (self.0 >> 33) as usize % end.max(1)
    }

    fn pick<'a>(&mut self, seeds: &'a [Vec<u8>]) -> &'a Vec<u8> {
        &seeds[self.below(seeds.len())]
    }

    fn mutate(&mut self, input: &mut Vec<u8>, seeds: &[Vec<u8>]) {
        let from = self.below(input.len());
        let to = (from + 1 + self.below(16)).min(input.len());
        match self.below(5) {
            0 if !input.is_empty() => input[from] ^= 1 << self.below(8),
            1 if !input.is_empty() => input[from] = self.below(256) as u8,
            2 => drop(input.drain(from..to)),
            3 => input.extend_from_within(from..to),
            _ => {
                let other = self.pick(seeds);
                input.truncate(from);
                input.extend_from_slice(&other[self.below(other.len())..]);
            }
        }
    }
}
