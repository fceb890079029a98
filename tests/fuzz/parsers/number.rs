#![no_main]

#[path = "../../../tests/e2e/corpus/checks.rs"]
mod checks;

libfuzzer_sys::fuzz_target!(|text: &str| checks::number(text));
