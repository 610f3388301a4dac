//! Fuzzes the guard that checks a peer's gossip messages.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| tidings_membership::fuzzing::guard(input));
