#![no_main]

#[path = "../../../tests/e2e/corpus/files.rs"]
mod files;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| files::ion(bytes));
