//! Compression, limits, and input that is no file of items.

use proptest::prelude::*;
use ruzstd::encoding::{CompressionLevel, compress_to_vec};
use watertable_core::model::ItemKey;

use super::*;

fn small() -> Options {
    let limits =
        Limits { entry_bytes: 1 << 20, resident_bytes: 1 << 20, unpacked_bytes: 1 << 20, unpacked_ratio: 10 };
    Options { limits, ..options() }
}

#[test]
fn zstd_may_have_skippable_frames() {
    let frame = |text: &str| compress_to_vec(text.as_bytes(), CompressionLevel::Fastest);
    let skippable = b"\x50\x2a\x4d\x18\x03\0\0\0abc".to_vec();
    let file = [skippable.clone(), frame("id\na\n"), skippable.clone(), frame("b\n"), skippable].concat();
    read(&file).has("{\"id\":\"a\"}\n{\"id\":\"b\"}");
    for cut in [1, 12, 20] {
        assert!(read(&file[..file.len() - cut]).error.is_some(), "{cut}");
    }
}

#[test]
fn a_bomb_is_refused_before_its_first_item() {
    read_with(gzip("{\"id\":\"a\"}\n".repeat(200_000)), &small())
        .is_refused("more than the limit of 1 MiB plus 10 times");
    read(gzip(gzip(gzip("id\na")))).is_refused("compressed more than 2 times");
}

#[test]
fn a_line_without_end_is_refused() {
    for (start, filling) in
        [("", "x"), ("", " "), ("id\n\"", "x"), ("{\"id\":\"", "x"), ("[{\"id\":[", "1,"), ("/*", "x\n")]
    {
        read_with(start.to_owned() + &filling.repeat(3 << 20), &small())
            .is_refused("no item ends within 1 MiB");
    }
    read_with(format!("id{}", ",".repeat(100_000)), &small()).is_refused("at most 20000 fields");
    read(format!("{{\"id\":{}", "[".repeat(100_000))).is_refused("nested too deeply");
    read([0; 100]).is_refused("neither JSON");
}

#[test]
fn an_item_that_is_too_large_is_one_bad_entry() {
    let outcome =
        read_with(format!("{{\"id\":\"x\",\"l\":[{}]}}\n{{\"id\":\"a\"}}", "1,".repeat(300_000)), &small());
    assert_eq!(outcome.fails_with("Item size").items, items(r#"{"id":"a"}"#));
}

#[test]
fn duplicates_are_counted_and_in_huge_files_estimated() {
    let key = |number: u64| ItemKey::from_bytes([number.to_be_bytes(); 2].concat().into()).unwrap();
    let mut duplicates = Duplicates::default();
    [1, 2, 1, 1].into_iter().for_each(|number| duplicates.put(&key(number)));
    duplicates.delete(&key(2));
    duplicates.put(&key(2));
    assert_eq!((duplicates.count(), duplicates.is_estimate()), (2, false));
    (3..1_000_000).for_each(|number| duplicates.put(&key(number)));
    assert_eq!((duplicates.count(), duplicates.is_estimate()), (2, true));
    (3..100_000).for_each(|number| duplicates.put(&key(number)));
    assert!((98_000..102_000).contains(&duplicates.count()), "{}", duplicates.count());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    /// Reading ends, and yields nothing that lacks the key.
    #[test]
    fn no_text_makes_a_reader_panic(pieces in prop::collection::vec(prop::sample::select(PIECES), 0..24)) {
        prop_assert!(read(pieces.concat()).items.iter().all(|item| item.contains("id")));
    }
}

const PIECES: &[&str] = &[
    "id",
    "\"id\"",
    "\"id\":",
    "{\"id\":\"a\"}",
    "id,n\n",
    "id\tn\n",
    "{",
    "}",
    "[",
    "]",
    "{{",
    "}}",
    ",",
    ";",
    "\t",
    ":",
    "\"",
    "'",
    "\\",
    "\n",
    "\r",
    " ",
    "1",
    "1.000",
    "-",
    "é",
    "\u{feff}",
    "//",
    "/*",
    "*/",
    "#",
    "\"Items\":[",
    "\"Item\":",
    "\"S\":",
    "$ion_1_0 ",
    "$dynamodb_SS::",
    "sep=",
    "#type:N",
    "Total",
    "\"Responses\":",
    "null",
];
