//! Fuzzes a peer's frame about jobs.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| tidings::fuzzing::job_frame(input));
