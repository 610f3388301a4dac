//! Fuzzes the control stream of a peer.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| tidings_transport::fuzzing::control(input));
