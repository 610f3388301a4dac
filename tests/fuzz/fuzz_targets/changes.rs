//! Fuzzes the stream in which a peer sends its memberships.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| tidings_membership::fuzzing::changes(input));
