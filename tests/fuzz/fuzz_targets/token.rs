//! Fuzzes signed tokens, their claims, and public keys.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| tidings_servers::auth::fuzzing::token(input));
