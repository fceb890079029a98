//! ARNs of streams and tables, in the form AWS gives them. A request may have any partition, region and account in an ARN.

use std::fmt;

use chrono::{DateTime, NaiveDateTime};

use crate::model::TableName;

/// The region in every ARN and record: client libraries insist on a real one.
pub const REGION: &str = "us-east-1";
/// The start of every ARN: client libraries insist on a region, and on an account of twelve digits.
const ACCOUNT: &str = "arn:aws:dynamodb:us-east-1:000000000000";

/// `arn:aws:dynamodb:REGION:ACCOUNT:table/TABLE/stream/LABEL`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamArn {
    /// The table.
    pub table: TableName,
    /// When the stream was requested, ms since 1970; written as text, it is the label.
    pub stream_ms: u64,
}

impl StreamArn {
    /// Parses an ARN; `None` if it is malformed.
    pub fn parse(text: &str) -> Option<Self> {
        let rest = table_in_arn(text)?;
        let (table, label) = rest.split_once("/stream/")?;
        Some(Self { table: TableName::parse(table).ok()?, stream_ms: parse_label(label)? })
    }
}

impl fmt::Display for StreamArn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{ACCOUNT}:table/{}/stream/{}", self.table, label_of(self.stream_ms))
    }
}

/// The ARN of a table.
pub fn table_arn(table: &TableName) -> String {
    format!("{ACCOUNT}:table/{table}")
}

/// The name in the ARN of a table, not validated; `None` if the text is no such ARN.
pub fn table_in_arn(text: &str) -> Option<&str> {
    // Most texts are plain names, and this is on the path of every request.
    if !text.starts_with("arn:") {
        return None;
    }
    let ["arn", partition, "dynamodb", _, _, resource] = *text.splitn(6, ':').collect::<Vec<_>>() else {
        return None;
    };
    resource.strip_prefix("table/").filter(|_| partition.starts_with("aws"))
}

/// The ARN of a table, or of something below it, with this cluster's partition, region and account. Other texts stay as they are.
///
/// Policies are compared with this form, so that no other spelling gets around a denial.
pub fn own_arn(text: &str) -> String {
    table_in_arn(text).map_or_else(|| text.to_owned(), |rest| format!("{ACCOUNT}:table/{rest}"))
}

const LABEL: &str = "%Y-%m-%dT%H:%M:%S%.3f";

/// The last moment of the year 9999: later times get the label of this one.
const LAST_MS: u64 = 253_402_300_799_999;

/// A time as a stream label: ISO 8601, UTC, milliseconds, no zone suffix.
pub fn label_of(ms: u64) -> String {
    let time = DateTime::from_timestamp_millis(ms.min(LAST_MS).cast_signed());
    time.expect("chrono knows the year 9999").format(LABEL).to_string()
}

fn parse_label(label: &str) -> Option<u64> {
    let time = NaiveDateTime::parse_from_str(label, LABEL).ok()?;
    let ms = u64::try_from(time.and_utc().timestamp_millis()).ok()?;
    (label_of(ms) == label).then_some(ms)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn known_labels() {
        for (ms, label) in [
            (0, "1970-01-01T00:00:00.000"),
            (951_782_400_000, "2000-02-29T00:00:00.000"),
            (1_431_379_293_291, "2015-05-11T21:21:33.291"),
            (1_709_251_199_999, "2024-02-29T23:59:59.999"),
        ] {
            assert_eq!(label_of(ms), label);
            assert_eq!(parse_label(label), Some(ms));
        }
        for bad in [
            "",
            "2015-05-11T21:21:33",
            "2015-13-11T21:21:33.291",
            "2015-02-30T00:00:00.000",
            "2015-05-11 21:21:33.291",
        ] {
            assert_eq!(parse_label(bad), None, "{bad}");
        }
    }

    #[test]
    fn arns_parse_back() {
        let arn =
            StreamArn { table: TableName::parse("my.table").expect("valid"), stream_ms: 1_431_379_293_291 };
        let text = "arn:aws:dynamodb:us-east-1:000000000000:table/my.table/stream/2015-05-11T21:21:33.291";
        assert_eq!(arn.to_string(), text);
        assert_eq!(StreamArn::parse(text), Some(arn));
        for bad in
            ["", "arn:aws:dynamodb:us-east-1:000000000000:table/my.table", &text.replace("my.table", "x")]
        {
            assert_eq!(StreamArn::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn partition_region_and_account_are_ignored() {
        let own = "arn:aws:dynamodb:us-east-1:000000000000:table/orders/stream/2015-05-11T21:21:33.291";
        for start in [
            "arn:aws:dynamodb:eu-west-1:111122223333",
            "arn:aws-cn:dynamodb:cn-north-1:0",
            "arn:aws:dynamodb::",
        ] {
            let other = own.replace(ACCOUNT, start);
            assert_eq!(own_arn(&other), own);
            assert_eq!(StreamArn::parse(&other).unwrap().to_string(), own);
        }
        assert_eq!(table_in_arn("arn:aws:glue:us-east-1:000000000000:table/orders"), None);
    }

    proptest! {
        #[test]
        fn labels_round_trip(ms in 0u64..253_402_300_800_000) {
            prop_assert_eq!(parse_label(&label_of(ms)), Some(ms));
        }

        #[test]
        fn hostile_labels_never_panic(text in ".{0,30}") {
            let _ = parse_label(&text);
        }
    }
}
