//! A released format gains no variant and loses none.
//!
//! A node rejects a variant that it does not know, and learns only from the cluster's format which ones the others know. So a
//! variant that joins a released format breaks the next rolling upgrade.
//!
//! `variants/FORMAT.txt` lists the variants that each format adds; the oldest file also has those of all earlier formats. They
//! are the variants of every enum that derives `Deserialize`, the rows of the table of requests between nodes, and the members
//! of the `oneof`s in the protocol between nodes. Each is named as it is stored.

use std::{collections::BTreeSet, fs, path::Path};

use crate::{source::Source, source_files};

/// A release pins its format. Add each release here, and never edit its file again.
const RELEASES: &[Release] = &[Release { version: "0.5", format: 17, variants: 565 }];

/// Enums whose names have changed since a release: the name in its file, and the present one. An enum's name is not stored.
const RENAMED_ENUMS: &[(&str, &str)] = &[];

const FOLDER: &str = "tests/tidy/variants";

struct Release {
    version: &'static str,
    format: u8,
    /// How many lines its file has.
    variants: usize,
}

fn read(path: &str) -> String {
    let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path));
    text.unwrap_or_else(|error| panic!("{path}: {error}"))
}

fn between<'a>(text: &'a str, before: &str, after: &str) -> Option<&'a str> {
    Some(text.split_once(before)?.1.split_once(after)?.0)
}

fn newest_format() -> u8 {
    let text = read("src/core/src/model/format.rs");
    let value_of = |name: &str| between(&text, &format!("pub const {name}: u8 = "), ";");
    let newest = value_of("NEWEST").expect("the newest format");
    value_of(newest).unwrap_or(newest).parse().expect("a number, or the name of one")
}

/// The variants that a format adds.
fn declared_in(format: u8) -> BTreeSet<String> {
    let present_name = |line: &str| {
        let (name, variant) = line.rsplit_once("::").unwrap_or_else(|| panic!("`{line}` is no variant"));
        let renamed = RENAMED_ENUMS.iter().find(|(released, _)| *released == name);
        format!("{}::{variant}", renamed.map_or(name, |(_, present)| present))
    };
    read(&format!("{FOLDER}/{format}.txt")).lines().map(present_name).collect()
}

/// The variants in the sources, as `package::Enum::Variant`.
fn present() -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for path in source_files("src") {
        // The types of format 1 are frozen copies, many with the names of today's types.
        if path.ends_with("_test.rs") || path.contains("/format1/") {
            continue;
        }
        let package = path.split('/').nth(1).expect("a file below src");
        let text = read(&path);
        let variants = enum_variants(&text).into_iter().chain(request_variants(&text));
        found.extend(variants.map(|variant| format!("{package}::{variant}")));
    }
    let members = oneof_members(&read("proto/peer/v1/peer.proto"));
    found.extend(members.into_iter().map(|member| format!("peer::{member}")));
    found
}

/// The variants of the enums that derive `Deserialize`, as `Enum::Variant`.
fn enum_variants(text: &str) -> Vec<String> {
    let code = Source::new(text).code;
    let mut found = Vec::new();
    for (at, keyword) in code.match_indices("enum ") {
        let attributes = code[..at].rsplit([';', '{', '}']).next().unwrap_or_default();
        if !attributes.contains("Deserialize") {
            continue;
        }
        let name = first_word(&code[at + keyword.len()..]);
        let body = at + code[at..].find('{').expect("an enum has a body") + 1;
        for (start, variant) in top_level_parts(&code[body..]) {
            let line = code[..body + start].matches('\n').count();
            found.extend(
                stored_name(variant, text.lines().skip(line)).map(|stored| format!("{name}::{stored}")),
            );
        }
    }
    found
}

/// Splits code at the commas outside brackets, up to the bracket that closes it. Each part comes with its offset.
fn top_level_parts(code: &str) -> Vec<(usize, &str)> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut depth = 0;
    for (at, byte) in code.bytes().enumerate() {
        depth += i32::from(b"([{".contains(&byte)) - i32::from(b")]}".contains(&byte));
        if depth < 0 || (depth == 0 && byte == b',') {
            parts.push((start, &code[start..at]));
            start = at + 1;
        }
        if depth < 0 {
            break;
        }
    }
    parts
}

/// The name under which a variant is stored. `lines`: the text from the line in which its code begins, with the literals.
/// `None`: the code is blank, or a macro's pattern.
fn stored_name<'a>(variant: &'a str, mut lines: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let mut rest = variant.trim_start();
    while rest.starts_with('#') {
        rest = rest.split_once(']')?.1.trim_start();
    }
    let attributes = &variant[..variant.len() - rest.len()];
    match attributes.split_once("rename =") {
        Some((before, _)) => between(lines.nth(before.matches('\n').count())?, "rename = \"", "\""),
        None => Some(first_word(rest)).filter(|name| !name.is_empty()),
    }
}

fn first_word(code: &str) -> &str {
    code.split(|character: char| !character.is_ascii_alphanumeric() && character != '_')
        .next()
        .unwrap_or_default()
}

/// The variants that the macro `requests!` makes of its rows: `Request(..) -> Response(..)`.
fn request_variants(text: &str) -> Vec<String> {
    let code = Source::new(text).code;
    let table = between(&code, "\nrequests! {", "\n}").unwrap_or_default();
    let mut found = Vec::new();
    for (request, response) in table.lines().filter_map(|row| row.split_once("->")) {
        found.push(format!("AnyRequest::{}", first_word(request.trim())));
        found.push(format!("Tagged::{}", first_word(response.trim())));
    }
    found
}

/// The members of all `oneof`s in a proto, as `Message::member`.
fn oneof_members(proto: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut message = "";
    let mut is_in_oneof = false;
    for line in proto.lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["message", name, ..] => message = name,
            ["oneof", ..] => is_in_oneof = true,
            ["}"] => is_in_oneof = false,
            [_, member, "=", ..] if is_in_oneof => found.push(format!("{message}::{member}")),
            _ => {}
        }
    }
    found
}

fn lines_of<'a>(variants: impl Iterator<Item = &'a String>) -> String {
    variants.map(|variant| format!("\n{variant}")).collect()
}

#[test]
fn every_variant_belongs_to_a_format() {
    let newest = newest_format();
    let declared: BTreeSet<String> = (RELEASES[0].format..=newest).flat_map(declared_in).collect();
    let present = present();
    let is_released = RELEASES.iter().any(|release| release.format == newest);
    let unreleased = newest + u8::from(is_released);
    let new = lines_of(present.difference(&declared));
    assert!(
        new.is_empty(),
        "these variants are new. Write them only once the cluster's format is {unreleased}, and add them to \
         {FOLDER}/{unreleased}.txt:{new}"
    );
    let gone = lines_of(declared.difference(&present));
    assert!(
        gone.is_empty(),
        "these variants are gone. A released one must stay, under its stored name. If only its enum has another name, add \
         that to RENAMED_ENUMS. Remove an unreleased one from {FOLDER}:{gone}"
    );
}

#[test]
fn a_released_format_has_the_variants_of_its_release() {
    for Release { version, format, variants } in RELEASES {
        let why = format!("{version} has released format {format}: new variants need a later one");
        assert_eq!(declared_in(*format).len(), *variants, "{why}");
    }
}

#[test]
fn the_latest_release_of_the_upgrade_tests_is_pinned() {
    let programs = read("tests/harness/load/programs.py");
    let releases = between(&programs, "\nRELEASES = {", "}").expect("the releases");
    let latest = releases.rsplit('"').nth(3);
    assert_eq!(RELEASES.last().map(|release| release.version), latest, "add it to RELEASES");
}

#[test]
fn variants_are_found_under_their_stored_names() {
    let text = r#"
        /// An enum, with a comment.
        #[derive(Clone, Serialize, Deserialize)]
        pub(crate) enum Stored<T> {
            /// One, or {two}.
            Plain,
            #[serde(rename = "Before")]
            Renamed(BTreeMap<u8, T>),
            Fields { #[serde(rename = "field")] one: u8, two: [u8; 2] },
            Last
        }
        #[derive(Debug)]
        enum InMemory { Other }
        #[cfg(test)]
        mod tests { #[derive(Deserialize)] enum Sample { Other } }
    "#;
    assert_eq!(enum_variants(text), ["Stored::Plain", "Stored::Before", "Stored::Fields", "Stored::Last"]);
    let table = "\nrequests! {\n    partition {\n        // A -> B\n        Get(GetItems) -> Items(Vec<u8>),\n    }\n}";
    assert_eq!(request_variants(table), ["AnyRequest::Get", "Tagged::Items"]);
    let proto =
        "message Frame {\n  uint64 id = 1;\n  oneof body {\n    // A ping.\n    Ping ping = 2;\n  }\n}";
    assert_eq!(oneof_members(proto), ["Frame::ping"]);
}
