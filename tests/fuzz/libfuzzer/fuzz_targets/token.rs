#![no_main]

libfuzzer_sys::fuzz_target!(init: mks_fuzz_libfuzzer::open("token"), |input: &[u8]| mks_fuzz_libfuzzer::run(input));
