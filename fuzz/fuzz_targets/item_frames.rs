//! libFuzzer's program for the target `item_frames` of tests/fuzz.
#![no_main]

libfuzzer_sys::fuzz_target!(init: dc_libfuzzer::init("item_frames"), |data: &[u8]| dc_libfuzzer::run("item_frames", data));
