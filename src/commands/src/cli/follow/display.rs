//! What `follow` and its subcommands show.

use serde_json::{Value, json};
use watertable_follow::{Compared, Difference, Phase, Report};

use crate::cli::ticker::seconds;

const DIFFERENCES_SHOWN: usize = 20;

pub(super) fn line(report: &Report) -> String {
    let Report { items, items_expected, records, .. } = report;
    let behind =
        format!("{} behind{}", seconds(report.lag_ms), if report.confirmed { "" } else { " (estimated)" });
    let progress = match report.phase {
        Phase::Copying => format!("copying: {items} of about {} items", items_expected.max(items)),
        Phase::CatchingUp => format!("catching up: {behind}"),
        Phase::Following => format!("following: {behind}, {records} records"),
    };
    let gap = if report.may_have_gap { "; only `follow verify` shows that no record was missed" } else { "" };
    let error = report.errors.iter().next().map(|(what, why)| format!("; retrying {what}: {why}"));
    format!("{progress}{gap}{}", error.unwrap_or_default())
}

fn word(difference: Difference) -> &'static str {
    match difference {
        Difference::Missing => "missing",
        Difference::Extra => "extra",
        Difference::Different => "different",
    }
}

pub(super) fn comparison_json(compared: &Compared) -> Value {
    let differences = compared
        .differences
        .iter()
        .map(|(key, how)| json!({ "key": key.to_string(), "difference": word(*how) }));
    json!({
        "equal": compared.differences.is_empty(), "sourceItems": compared.source_items, "copyItems": compared.copy_items,
        "changingItems": compared.changing, "differences": differences.collect::<Vec<_>>(),
    })
}

/// The first differences, as rows below [`DIFFERENCE_HEADING`].
pub(super) fn difference_rows(compared: &Compared) -> impl Iterator<Item = [String; 2]> {
    compared
        .differences
        .iter()
        .take(DIFFERENCES_SHOWN)
        .map(|(key, how)| [word(*how).to_owned(), key.to_string()])
}

pub(super) const DIFFERENCE_HEADING: [&str; 2] = ["in the copy", "key"];

pub(super) fn count_of_differences(compared: &Compared) -> String {
    match compared.is_cut_short {
        true => "too many items differ".to_owned(),
        false if compared.differences.len() == 1 => "1 item differs".to_owned(),
        false => format!("{} items differ", compared.differences.len()),
    }
}
