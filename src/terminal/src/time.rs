//! Durations and times as people write them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chrono::DateTime;
use watertable_core::stream::label_of;

const MS_PER_DAY: i64 = 86_400_000;

/// This machine's time, ms since 1970.
#[expect(clippy::disallowed_methods, reason = "to compare with the stamps of records")]
pub fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

/// A duration: numbers with units ms, s, m, h, d, as in "500ms", "1.5s" or "1h30m".
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let wrong = || format!("{text} is not a duration; say 500ms, 10s, 5m, 24h or 1h30m");
    let mut total_ms = 0.0;
    let mut rest = text.trim();
    if rest.is_empty() {
        return Err(wrong());
    }
    while !rest.is_empty() {
        let digits = rest.find(|letter: char| !letter.is_ascii_digit() && letter != '.').ok_or_else(wrong)?;
        let amount: f64 = rest[..digits].parse().map_err(|_| wrong())?;
        rest = &rest[digits..];
        let (unit_ms, len) = match rest {
            _ if rest.starts_with("ms") => (1.0, 2),
            _ if rest.starts_with('s') => (1e3, 1),
            _ if rest.starts_with('m') => (60e3, 1),
            _ if rest.starts_with('h') => (3600e3, 1),
            _ if rest.starts_with('d') => (MS_PER_DAY as f64, 1),
            _ => return Err(wrong()),
        };
        total_ms += amount * unit_ms;
        rest = &rest[len..];
    }
    Duration::try_from_secs_f64(total_ms / 1e3).map_err(|_| wrong())
}

/// A time as RFC 3339 writes it ("2026-01-31T12:00:00.5+01:00"), in milliseconds since 1970.
pub fn parse_rfc3339(text: &str) -> Option<u64> {
    u64::try_from(DateTime::parse_from_rfc3339(text).ok()?.timestamp_millis()).ok()
}

/// The same, or a duration that has passed since then: "5m", "5m ago".
pub fn parse_time(text: &str) -> Option<u64> {
    let ago = || parse_duration(text.strip_suffix("ago").unwrap_or(text)).ok();
    parse_rfc3339(text).or_else(|| now_ms().checked_sub(ago()?.as_millis().try_into().ok()?))
}

/// Milliseconds since 1970 as RFC 3339, in UTC.
pub fn format_rfc3339(at_ms: u64) -> String {
    format!("{}Z", label_of(at_ms))
}

/// Formats milliseconds for people, in the largest unit that needs no fraction. One day is "24h", as a stream's usual
/// retention is known.
pub fn format_ms(ms: u64) -> String {
    let day_ms = MS_PER_DAY.unsigned_abs();
    if ms > day_ms && ms.is_multiple_of(day_ms) {
        return format!("{}d", ms / day_ms);
    }
    for (unit_ms, unit) in [(3_600_000, "h"), (60_000, "m"), (1000, "s")] {
        if ms > 0 && ms.is_multiple_of(unit_ms) {
            return format!("{}{unit}", ms / unit_ms);
        }
    }
    format!("{ms}ms")
}

/// Formats milliseconds for people, rounded down.
pub fn short_duration(ms: u64) -> String {
    match ms {
        0..1000 => format!("{ms} ms"),
        1000..120_000 => format!("{}.{} s", ms / 1000, ms % 1000 / 100),
        120_000..7_200_000 => format!("{} min", ms / 60_000),
        _ => format!("{} h", ms / 3_600_000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations() {
        for (text, ms) in [
            ("500ms", 500),
            ("10s", 10_000),
            ("1.5s", 1500),
            ("24h", 86_400_000),
            ("1h30m", 5_400_000),
            ("1d", 86_400_000),
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for bad in ["", "10", "s", "10x", "-1s", "1..5s", "1s2", "1e3s"] {
            assert!(parse_duration(bad).is_err(), "{bad}");
        }
        assert_eq!(format_ms(86_400_000), "24h");
        assert_eq!(format_ms(7 * 86_400_000), "7d");
        assert_eq!(format_ms(36 * 3_600_000), "36h");
        assert_eq!(format_ms(1500), "1500ms");
        assert_eq!(format_ms(0), "0ms");
    }

    #[test]
    fn times() {
        for (text, ms) in [
            ("1970-01-01T00:00:00Z", 0),
            ("2000-02-29T12:00:00Z", 951_825_600_000),
            ("2026-05-09T07:32:38.186Z", 1_778_311_958_186),
            ("2026-05-09T09:32:38.186+02:00", 1_778_311_958_186),
            ("2026-05-09 02:02:38.1869-05:30", 1_778_311_958_186),
        ] {
            assert_eq!(parse_rfc3339(text), Some(ms), "{text}");
        }
        for bad in [
            "",
            "now",
            "2026-05-09",
            "2026-05-09T07:32:38",
            "2026-13-01T00:00:00Z",
            "2025-02-29T00:00:00Z",
            "2026-05-09T24:00:00Z",
            "2026-05-09T00:00Z",
            "2026-05-09T00:00:00+0200",
            "1969-12-31T23:59:59Z",
            "2026-05-09T00:00:00.Z",
            "äöüäöü",
        ] {
            assert_eq!(parse_rfc3339(bad), None, "{bad}");
        }
    }

    #[test]
    fn times_survive() {
        for ms in (0..4_102_444_800_000).step_by(12_345_678_901) {
            assert_eq!(parse_rfc3339(&format_rfc3339(ms)), Some(ms));
        }
    }
}
