//! Golden scripts. Writes are evaluated one after another; each change is encoded into an entry, decoded and applied.
//! Reads show the result. `UPDATE_GOLDENFILES=1 cargo test partition` rewrites the scripts; review the difference.
//!
//! An item or a key is a map, or the value of the partition key alone. Values are written as in the scripts of
//! `expression`; `x*9` is a string of nine x, and `nested*9` is nine nested lists. Except for the arguments below,
//! lower case means a value (`v=1` is `:v`) and upper case a name (`N=and` is `#N`).
//! - `table pk=S sk=N`: starts again with an empty table that has this key; the default is `pk=S`.
//! - `stream on|old|off`: whether the stream shows old images (`old`) or not.
//! - `put ITEM`, `update KEY [EXPRESSION]`, `delete KEY`, with `if=CONDITION` and `return=ALL_OLD|...`. With the tag
//!   `[shows]` a failed condition shows the item; `[legacy]` means that the update came from legacy parameters.
//! - `items`: prints all items.
//! - `get KEY [show=PROJECTION]`.
//! - `query CONDITION`, `scan [segment=N total=N]`, with `filter=CONDITION`, `show=PROJECTION`, `limit=N`, `bytes=N`,
//!   `after=KEY` and the tags `[reverse]`, `[count]` and `[all]` (all pages, not only the first).
//! - `units BYTES...`, `segments N`, `segment HASH of=N`.

use std::collections::BTreeMap;
use std::error::Error as StdError;
use std::fmt::Write as _;
use std::path::Path;

use bytes::Bytes;
use goldenscript::{ArgumentConsumer, Command, Context, Runner};

use super::range::segment_hashes;
use super::store_test::{Expressions, Store, decode, name, schema};
use super::*;
use crate::expression::Kind;
use crate::expression::ast::KeyCondition;
use crate::expression::values_test;
use crate::model::{AttributeValue, Item, KeySchema, KeyType, codec::encoded, id::TableId};

type Answered = Result<String, Box<dyn StdError>>;

const TABLE: TableId = TableId(7);
/// Arguments that are not values of placeholders.
const NAMED: [&str; 11] =
    ["pk", "sk", "if", "return", "show", "filter", "limit", "bytes", "after", "segment", "total"];

struct Script {
    schema: KeySchema,
    store: Store,
    wants_old: bool,
}

impl Default for Script {
    fn default() -> Self {
        Self { schema: schema(KeyType::S, None), store: Store::default(), wants_old: false }
    }
}

fn value(text: &str) -> AttributeValue {
    let repeated = text.split_once('*').and_then(|(what, times)| Some((what, times.parse().ok()?)));
    match repeated {
        Some(("x", times)) => AttributeValue::S("x".repeat(times)),
        Some(("nested", times)) => {
            (1..times).fold(AttributeValue::L(vec![]), |inner, _| AttributeValue::L(vec![inner]))
        }
        _ => values_test::parse(text),
    }
}

/// Parses an item or a key; a single value is the partition key.
fn item(text: &str) -> Item {
    match value(text) {
        AttributeValue::M(map) => map.into(),
        partition => [(name("pk"), partition)].into_iter().collect(),
    }
}

/// Prints an item, with long runs of x shortened.
fn show(item: &Item) -> String {
    let shown = values_test::show_item(item);
    let mut short = String::new();
    for run in shown.as_bytes().chunk_by(|left, right| left == right) {
        match run {
            [b'x', ..] if run.len() > 20 => short.push_str(&format!("x*{}", run.len())),
            run => short.push_str(std::str::from_utf8(run).expect("scripts are of ASCII")),
        }
    }
    short
}

fn show_encoded(bytes: &[u8]) -> String {
    show(&decode(bytes))
}

fn key_type(text: &str) -> KeyType {
    match text {
        "S" => KeyType::S,
        "N" => KeyType::N,
        "B" => KeyType::B,
        other => panic!("no key type {other}"),
    }
}

fn returns(text: Option<&str>) -> ReturnImage {
    match text {
        None => ReturnImage::Nothing,
        Some("ALL_OLD") => ReturnImage::AllOld,
        Some("UPDATED_OLD") => ReturnImage::UpdatedOld,
        Some("ALL_NEW") => ReturnImage::AllNew,
        Some("UPDATED_NEW") => ReturnImage::UpdatedNew,
        Some(other) => panic!("no return value {other}"),
    }
}

/// The names and values of a command's placeholders.
fn expressions(command: &Command) -> Expressions {
    let (mut names, mut values) = (BTreeMap::new(), BTreeMap::new());
    let mut arguments = command.consume_args();
    while let Some((key, argument)) = arguments.next_key() {
        if key.starts_with(|first: char| first.is_uppercase()) {
            names.insert(format!("#{key}"), argument.to_owned());
        } else if !NAMED.contains(&key) {
            values.insert(format!(":{key}"), value(argument));
        }
    }
    Expressions::new(names, values)
}

fn described(output: &ItemWriteOutput) -> String {
    let returned = output.image.as_deref().map(|image| format!(", returns {}", show_encoded(image)));
    format!("{}, {} bytes", returned.unwrap_or_default(), output.bytes)
}

impl Script {
    fn stored_key(&self, key: &Item) -> Bytes {
        stored_key(TABLE, &self.schema.key_of_item(key).expect("a key"))
    }

    fn write(&mut self, command: &Command, context: &Context) -> Answered {
        let mut arguments = command.consume_args();
        let given = item(arguments.next_pos().ok_or("an item or a key")?);
        let key = self.stored_key(&given);
        let mut expressions = expressions(command);
        let action = match command.name.as_str() {
            "put" => WriteAction::Put { item: encoded(&given) },
            "delete" => WriteAction::Delete,
            _ => {
                let update = arguments.next_pos().map(|text| expressions.update(text)).unwrap_or_default();
                WriteAction::Update { key: encoded(&given), update, legacy: context.tags.contains("legacy") }
            }
        };
        let condition = arguments.take_key("if").map(|text| expressions.condition(Kind::Condition, text));
        expressions.finish();
        let returns = returns(arguments.take_key("return"));
        let write = Write {
            key,
            action,
            condition,
            returns,
            returns_item_on_failure: context.tags.contains("shows"),
            reports_size: true,
            call: None,
            writer: None,
        };
        let evaluated =
            evaluate(&self.store, &write, self.wants_old, &Indexes::default()).expect("evaluates");
        let shown = match evaluated {
            Evaluation::Changed { change, output } => {
                let mut shown = match change.new_image() {
                    Some(new) => {
                        format!("version {} {}", change.version_before.unwrap_or(0) + 1, show_encoded(&new))
                    }
                    None => format!("version {} deleted", change.version_before.expect("a version")),
                };
                if let Some(old) = &change.old {
                    write!(shown, ", old image {}", show_encoded(old))?;
                }
                self.store.apply(&change);
                shown + &described(&output)
            }
            Evaluation::Unchanged { output } => format!("unchanged{}", described(&output)),
            Evaluation::Rejected(WriteRejection::Condition { item: None }) => "condition failed".to_owned(),
            Evaluation::Rejected(WriteRejection::Condition { item: Some(item) }) => {
                format!("condition failed of {}", show_encoded(&item))
            }
            Evaluation::Rejected(WriteRejection::CollectionFull) => {
                unreachable!("the replica measures collections")
            }
            Evaluation::Rejected(WriteRejection::Invalid(message)) => format!("refused: {message}"),
        };
        Ok(format!("{} -> {shown}\n", command.name))
    }

    fn items(&self) -> Answered {
        let mut out = String::new();
        for stored in self.store.items.values() {
            let (version, item) = stored::split(stored)?;
            writeln!(out, "version {version} {}", show_encoded(item))?;
        }
        Ok(out)
    }

    fn get(&self, command: &Command) -> Answered {
        let mut arguments = command.consume_args();
        let key = self.stored_key(&item(arguments.next_pos().ok_or("a key")?));
        let mut expressions = expressions(command);
        let projection = arguments.take_key("show").map(|text| expressions.projection(text));
        expressions.finish();
        let found = find(&self.store, &key, projection.as_ref())?;
        if projection.is_none() {
            assert_eq!(get(&self.store, &key)?, found.as_ref().map(|found| found.item.clone()));
        }
        Ok(match found {
            Some(ProjectedItem { item, bytes }) => {
                let (strong, eventual) = (read_units(bytes, true), read_units(bytes, false));
                format!("{}, {bytes} bytes, {strong} or {eventual} units\n", show_encoded(&item))
            }
            None => "none\n".to_owned(),
        })
    }

    /// The range of stored keys that a command reads.
    fn range(
        &self,
        command: &Command,
        arguments: &mut ArgumentConsumer<'_>,
        expressions: &mut Expressions,
        reverse: bool,
    ) -> Result<KeyRange, Box<dyn StdError>> {
        let after = arguments.take_key("after").map(item);
        let range = if command.name == "query" {
            let text = arguments.next_pos().ok_or("a key condition")?;
            let condition: KeyCondition = expressions.key_condition(text, &self.schema);
            if let Some(after) = &after {
                check_start(&self.schema, &condition, after)?;
            }
            query_range(TABLE, &self.schema, &condition)?
        } else {
            let number = |text: Option<&str>| text.map(str::parse::<u32>).transpose();
            let (segment, total) =
                (number(arguments.take_key("segment"))?, number(arguments.take_key("total"))?);
            segment_range(Space::Items, TABLE, segment.unwrap_or(0), total.unwrap_or(1))
                .ok_or("no such segment")?
        };
        Ok(match after {
            Some(after) => range_after(range, self.stored_key(&after), reverse),
            None => range,
        })
    }

    fn read(&self, command: &Command, context: &Context) -> Answered {
        let mut arguments = command.consume_args();
        let mut expressions = expressions(command);
        let reverse = context.tags.contains("reverse");
        let range = self.range(command, &mut arguments, &mut expressions, reverse);
        let select = Select {
            filter: arguments.take_key("filter").map(|text| expressions.condition(Kind::Filter, text)),
            projection: arguments.take_key("show").map(|text| expressions.projection(text)),
            counts_only: context.tags.contains("count"),
            fetch: None,
        };
        let mut range = match range {
            Ok(range) => range,
            Err(error) => return Ok(format!("refused: {error}\n")),
        };
        expressions.finish();
        let number = |text: Option<&str>| text.map_or(Ok(usize::MAX), str::parse);
        let limits = PageLimits {
            items_max: number(arguments.take_key("limit"))?,
            bytes_max: number(arguments.take_key("bytes"))?,
        };
        let mut out = String::new();
        loop {
            let (from, to) = (range.0.as_ref().map(|key| &key[..]), range.1.as_ref().map(|key| &key[..]));
            let page = page(&self.store, from, to, reverse, limits, &select)?;
            for shown in &page.items {
                writeln!(out, "{}", show_encoded(shown))?;
            }
            let Page { count, scanned, bytes, last_key, .. } = page;
            let units = read_units(bytes, true);
            write!(out, "{count} of {scanned} items, {bytes} bytes, {units} units")?;
            let Some(last) = last_key else { break };
            writeln!(out, ", to go on after {}", show(&self.schema.decode_key(item_key(&last))?))?;
            if !context.tags.contains("all") {
                return Ok(out);
            }
            range = range_after(range, last, reverse);
        }
        Ok(out + "\n")
    }
}

fn segments(total: u32) -> String {
    let hashes = (0..=total).map_while(|segment| segment_hashes(segment, total));
    hashes.map(|hashes| format!("{hashes}\n")).collect()
}

impl Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, context: &Context) -> Answered {
        let mut arguments = command.consume_args();
        match command.name.as_str() {
            "table" => {
                let partition = arguments.take_key("pk").map_or(KeyType::S, key_type);
                let schema = schema(partition, arguments.take_key("sk").map(key_type));
                *self = Self { schema, ..Self::default() };
                Ok(String::new())
            }
            "stream" => {
                self.wants_old = arguments.next_pos().ok_or("on, old or off")? == "old";
                Ok(String::new())
            }
            "put" | "update" | "delete" => self.write(command, context),
            "items" => self.items(),
            "get" => self.get(command),
            "query" | "scan" => self.read(command, context),
            "units" => {
                let mut out = String::new();
                while let Some(bytes) = arguments.next_pos() {
                    let bytes = bytes.parse()?;
                    let (strong, eventual) = (read_units(bytes, true), read_units(bytes, false));
                    let write = write_units(bytes);
                    writeln!(out, "{bytes} bytes: read {strong} or {eventual}, write {write}")?;
                }
                Ok(out)
            }
            "segments" => Ok(segments(arguments.next_pos().ok_or("how many")?.parse()?)),
            "segment" => {
                let hash = u64::from_str_radix(arguments.next_pos().ok_or("a hash")?, 16)?;
                let total = arguments.take_key("of").ok_or("how many")?.parse()?;
                Ok(format!("{}\n", segment_of_hash(hash, total)))
            }
            name => Err(format!("no command {name}").into()),
        }
    }
}

#[test]
fn scripts() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/partition/scripts");
    let mut count = 0;
    for file in std::fs::read_dir(directory).expect("scripts") {
        let path = file.expect("a script").path();
        goldenscript::run(&mut Script::default(), &path)
            .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        count += 1;
    }
    assert!(count >= 12, "scripts are missing: {count}");
}
