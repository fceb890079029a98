//! Writes items in Ion's text form, as exports have them.
//!
//! Sources: Amazon Ion Specification; Amazon DynamoDB Developer Guide, "DynamoDB table export output format".

use std::fmt::Write;

use base64::{Engine, engine::general_purpose::STANDARD};

use crate::model::{AttributeName, AttributeValue, Number};

/// Writes an item or a map.
pub fn write_struct<'a>(
    members: impl IntoIterator<Item = (&'a AttributeName, &'a AttributeValue)>,
    out: &mut String,
) {
    write_all(members, ["{", "}"], out, |(name, value), out| {
        let name = name.as_str();
        let is_plain = name.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_')
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
            && !matches!(name, "null" | "true" | "false" | "nan");
        if is_plain {
            out.push_str(name)
        } else {
            write_text(name, '\'', out)
        }
        out.push(':');
        write_value(value, out);
    });
}

fn write_value(value: &AttributeValue, out: &mut String) {
    match value {
        AttributeValue::S(text) => write_text(text, '"', out),
        AttributeValue::N(number) => write_number(number, out),
        AttributeValue::B(bytes) => write_blob(bytes, out),
        AttributeValue::Bool(is_true) => out.push_str(if *is_true { "true" } else { "false" }),
        AttributeValue::Null => out.push_str("null"),
        AttributeValue::M(members) => write_struct(members, out),
        AttributeValue::L(values) => write_all(values, ["[", "]"], out, write_value),
        AttributeValue::Ss(set) => {
            write_all(set, ["$dynamodb_SS::[", "]"], out, |it, out| write_text(it, '"', out))
        }
        AttributeValue::Ns(set) => write_all(set, ["$dynamodb_NS::[", "]"], out, write_number),
        AttributeValue::Bs(set) => {
            write_all(set, ["$dynamodb_BS::[", "]"], out, |it, out| write_blob(it, out))
        }
    }
}

fn write_all<T>(
    elements: impl IntoIterator<Item = T>,
    [open, close]: [&str; 2],
    out: &mut String,
    write: impl Fn(T, &mut String),
) {
    out.push_str(open);
    for (at, element) in elements.into_iter().enumerate() {
        out.push_str(if at > 0 { "," } else { "" });
        write(element, out);
    }
    out.push_str(close);
}

/// Without a point, Ion would read an integer and not a decimal.
fn write_number(number: &Number, out: &mut String) {
    let text = number.to_string();
    out.push_str(&text);
    out.push_str(if text.contains('.') { "" } else { "." });
}

fn write_blob(bytes: &[u8], out: &mut String) {
    out.push_str("{{");
    STANDARD.encode_string(bytes, out);
    out.push_str("}}");
}

fn write_text(text: &str, quote: char, out: &mut String) {
    out.push(quote);
    for character in text.chars() {
        match character {
            _ if character == quote || character == '\\' => out.extend(['\\', character]),
            '\0'..' ' => write!(out, "\\u{:04x}", u32::from(character)).expect("a string takes everything"),
            _ => out.push(character),
        }
    }
    out.push(quote);
}
