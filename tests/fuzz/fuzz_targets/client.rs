//! Fuzzes the operations of a client.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| tidings_servers::gateway::fuzzing::client(input));
