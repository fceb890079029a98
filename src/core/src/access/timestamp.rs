//! Times in the formats of signatures.

use std::fmt;

use chrono::{NaiveDateTime, Timelike};

use crate::stream::label_of;

const BASIC: &str = "%Y%m%dT%H%M%SZ";
const HTTP: &str = "%a, %d %b %Y %H:%M:%S";

/// A UTC time in ISO 8601's basic format: `20150830T123600Z`. These texts sort like the times.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Timestamp(String);

impl Timestamp {
    pub(crate) fn of_ms(ms: u64) -> Self {
        // A stream's label is a time in the extended format, with milliseconds.
        let mut text = label_of(ms / 1000 * 1000).replace(['-', ':'], "").replace(".000", "");
        text.push('Z');
        Self(text)
    }

    /// Parses `20150830T123600Z`.
    pub(crate) fn parse_basic(text: &str) -> Option<Self> {
        // The parser also takes signs, spaces, shorter numbers and leap seconds.
        let is_exact =
            text.len() == "20150830T123600Z".len() && text.bytes().all(|byte| byte.is_ascii_alphanumeric());
        let time = NaiveDateTime::parse_from_str(text, BASIC).ok()?;
        (is_exact && time.nanosecond() == 0).then(|| Self(text.to_owned()))
    }

    /// Parses `Sun, 30 Aug 2015 12:36:00 GMT`, as in RFC 1123 and HTTP. Accepts other names of the zone, too.
    pub(crate) fn parse_http(text: &str) -> Option<Self> {
        let (text, "GMT" | "UTC" | "+0000" | "-0000") = text.rsplit_once(' ')? else { return None };
        let time = NaiveDateTime::parse_from_str(text, HTTP).ok()?;
        let is_exact = time.format(HTTP).to_string() == text;
        Self::parse_basic(&time.format(BASIC).to_string()).filter(|_| is_exact)
    }

    /// The day: `20150830`.
    pub(crate) fn day(&self) -> &str {
        self.0.split('T').next().unwrap_or_default()
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}
