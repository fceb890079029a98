//! Times in the formats of signatures.

use std::fmt;

use chrono::NaiveDate;

use crate::stream::label_of;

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
        let (day, time) = text.strip_suffix('Z')?.split_once('T')?;
        let day = [day.get(..4)?, day.get(4..6)?, day.get(6..)?];
        Self::of(day, [time.get(..2)?, time.get(2..4)?, time.get(4..)?])
    }

    /// Parses `Sun, 30 Aug 2015 12:36:00 GMT`, as in RFC 1123 and HTTP. Accepts other names of the zone, too.
    pub(crate) fn parse_http(text: &str) -> Option<Self> {
        const MONTHS: [&str; 12] =
            ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
        let (_weekday, text) = text.split_once(", ")?;
        let mut parts = text.split(' ');
        let mut part = || parts.next();
        let (Some(day), Some(month), Some(year), Some(time), Some("GMT" | "UTC" | "+0000" | "-0000"), None) =
            (part(), part(), part(), part(), part(), part())
        else {
            return None;
        };
        let month = MONTHS.iter().position(|name| *name == month)? + 1;
        let (hour, time) = time.split_once(':')?;
        let (minute, second) = time.split_once(':')?;
        Self::of([year, &format!("{month:02}"), day], [hour, minute, second])
    }

    /// Builds a time from a Gregorian date and a time of day. The year must have 4 digits, all other parts 2.
    fn of([year, month, day]: [&str; 3], [hour, minute, second]: [&str; 3]) -> Option<Self> {
        let in_calendar = NaiveDate::from_ymd_opt(
            i32::try_from(number(year, 4)?).ok()?,
            number(month, 2)?,
            number(day, 2)?,
        );
        let valid = in_calendar.is_some()
            && number(hour, 2)? < 24
            && number(minute, 2)? < 60
            && number(second, 2)? < 60;
        valid.then(|| Self(format!("{year}{month}{day}T{hour}{minute}{second}Z")))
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

/// Parses a number of exactly `digits` digits.
fn number(text: &str, digits: usize) -> Option<u32> {
    let exact = text.len() == digits && text.bytes().all(|byte| byte.is_ascii_digit());
    if exact { text.parse().ok() } else { None }
}
