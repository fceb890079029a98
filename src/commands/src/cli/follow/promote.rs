//! `follow promote`: the cutover.

use std::num::NonZero;

use serde_json::json;
use watertable_follow::{
    self as follow, Compared, Comparison, Destination, Origin, Outlook, Phase, Promotion, Proof, Remote,
    Report, Stage,
};

use super::{Copy, compare, display, error_of, warn_of_left_out};
use crate::cli::{
    Error, Global, Output,
    output::{print_json, print_table},
    ticker::{Ticker, seconds},
};

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    #[command(flatten)]
    copy: Copy,
    /// Promote without checking against the source, for example if the source is lost. The copy permanently lacks the
    /// changes that it has not received yet.
    #[arg(long)]
    now: bool,
    /// Show how the copy would be checked and what a comparison would cost, and change nothing.
    #[arg(long, conflicts_with = "now")]
    dry_run: bool,
    /// The most items a second that a comparison reads from the source [default: as many as it allows].
    #[arg(long)]
    rate: Option<NonZero<u32>>,
}

pub(super) async fn run(global: &Global, arguments: Arguments) -> Result<(), Error> {
    let Arguments { copy: Copy { table, ends }, now, dry_run, rate } = &arguments;
    let destination = ends.destination(global, table)?;
    if !destination.is_copy().await.map_err(error_of)? {
        return Err(Error::Negative(format!("table {table} is no copy, or is promoted already")));
    }
    let Some(origin) = destination.origin().await.map_err(error_of)? else {
        return without_progress(global, &arguments, destination).await;
    };
    let report = destination.report().await.map_err(error_of)?;
    if *now {
        eprintln!("warning: {}", what_may_be_missing(&report, destination.now_ms()));
        return release(global, &destination, Some(&origin), origin.expiry.clone(), None, None).await;
    }
    let may_have_gap = report.may_have_gap || destination.may_have_gap().await.map_err(error_of)?;
    let remote = ends.remote(global, destination, origin)?;
    let outlook = remote.source.outlook(&remote.origin).await.map_err(of_source)?;
    let left_out = warn_of_left_out(&remote).await.map_err(of_source)?;
    let expected = match (may_have_gap || outlook.is_replaced, outlook.is_off, report.confirmed) {
        (false, true, _) => Proof::StreamEnded,
        (false, false, true) => Proof::Confirmed,
        _ => Proof::Compared,
    };
    if *dry_run {
        let document = json!({
            "tableName": table.as_str(), "promoted": false, "proof": expected, "items": outlook.items,
            "readUnits": outlook.read_units, "leftOut": left_out,
        });
        return global.output.print(document, &announcement(expected, outlook));
    }
    eprintln!("{}", announcement(expected, outlook));
    let expiry = remote.source.expiry(&remote.origin).await.map_err(of_source)?;
    let proof =
        prove(global.output, &remote, *rate, (expected != Proof::Compared).then_some(outlook)).await?;
    release(global, &remote.destination, Some(&remote.origin), expiry, Some(proof), Some(left_out)).await
}

fn of_source(error: follow::Error) -> Error {
    Error::Negative(format!("{error}. If the source is lost, give --now"))
}

/// A promotion was interrupted at its end, or the progress was deleted by hand, or the copy never began.
async fn without_progress(
    global: &Global,
    arguments: &Arguments,
    destination: Destination,
) -> Result<(), Error> {
    let Arguments { copy: Copy { table, ends }, now, dry_run, rate } = arguments;
    if *now {
        eprintln!("warning: the copy has no saved progress, so it may lack any of the source's items");
        return release(global, &destination, None, None, None, None).await;
    }
    if destination.has_progress_table().await.map_err(error_of)? {
        return Err(Error::Negative(format!(
            "table {table} has copied nothing yet: run `watertable follow` first, or give --now"
        )));
    }
    let origin = destination.former_origin().await.map_err(error_of)?;
    if origin.endpoints.is_empty() && ends.endpoints()?.is_empty() {
        return Err(Error::Negative(format!(
            "table {table} has lost its progress: give --from to compare it with its source, or --now"
        )));
    }
    let text = "the copy has no saved progress, so both tables are compared. That scans the source once";
    if *dry_run {
        return global.output.print(
            json!({ "tableName": table.as_str(), "promoted": false, "proof": Proof::Compared }),
            text,
        );
    }
    eprintln!("{text}");
    let remote = ends.remote(global, destination, origin)?;
    let expiry = remote.source.expiry(&remote.origin).await.map_err(of_source)?;
    let left_out = warn_of_left_out(&remote).await.map_err(of_source)?;
    let compared =
        compare(global.output, &remote, Comparison::without_follower(remote.billed(), *rate)).await?;
    if !compared.differences.is_empty() {
        return refuse(global.output, &remote, &compared);
    }
    release(global, &remote.destination, None, expiry, Some(Proof::Compared), Some(left_out)).await
}

fn announcement(proof: Proof, Outlook { items, read_units, is_off, is_replaced }: Outlook) -> String {
    let cost = format!(
        "That scans the source once: about {items} items and {read_units} read units, as it last counted them"
    );
    match proof {
        Proof::StreamEnded => "the source's stream is off, so it is read to its end".to_owned(),
        Proof::Confirmed => "the source will confirm where its shards end".to_owned(),
        Proof::Compared if is_replaced => {
            format!("the source's stream has been replaced, so both tables are compared. {cost}")
        }
        Proof::Compared if is_off => {
            format!("records may have been missed, so both tables are compared. {cost}")
        }
        Proof::Compared => format!(
            "the source has not confirmed that all changes are read, so both tables are compared. {cost}"
        ),
    }
}

fn what_may_be_missing(report: &Report, now_ms: u64) -> String {
    let age = seconds(now_ms.saturating_sub(report.complete_ms()));
    match report.phase {
        Phase::Copying => format!(
            "the first copy is not complete: it has {} of about {} items",
            report.items, report.items_expected
        ),
        Phase::CatchingUp => format!(
            "the copy had not caught up: it may lack changes of the last {age} or more, and have outdated items"
        ),
        Phase::Following if report.confirmed => {
            format!("the source was not asked: changes of the last {age} may be missing")
        }
        Phase::Following => {
            format!("the source was not asked: changes of the last {age} may be missing, by an estimate")
        }
    }
}

/// `unannounced`: present if the user does not expect a comparison.
async fn prove(
    output: Output,
    remote: &Remote,
    rate: Option<NonZero<u32>>,
    mut unannounced: Option<Outlook>,
) -> Result<Proof, Error> {
    let mut ticker = Ticker::new(Output::default());
    let mut watch = |promotion: &Promotion| {
        let following = || promotion.report().as_ref().map(display::line).unwrap_or_default();
        if let Some(outlook) = unannounced.take_if(|_| matches!(promotion.stage(), Stage::Comparing(_))) {
            eprintln!("{}", announcement(Proof::Compared, outlook));
        }
        ticker.show(&match promotion.stage() {
            Stage::TakingOver => "taking over from the follower".to_owned(),
            Stage::Reading => format!("applying the last changes: {}", following()),
            Stage::AwaitingWriters => {
                format!("waiting until the source's writers have stopped: {}", following())
            }
            Stage::Comparing(items) => format!("comparing: {items} items of both tables"),
            Stage::AwaitingRecords => {
                format!("items differ, and their records may still come: {}", following())
            }
        });
    };
    let proved = remote.prove(Promotion::new(remote.origin.clone(), remote.billed(), rate), &mut watch).await;
    drop(ticker);
    let Err(follow::Error::Differs(compared)) = proved else { return proved.map_err(error_of) };
    refuse(output, remote, &compared)
}

fn refuse<T>(output: Output, remote: &Remote, compared: &Compared) -> Result<T, Error> {
    match output {
        Output::Json => print_json(&display::comparison_json(compared))?,
        _ => print_table(display::DIFFERENCE_HEADING, display::difference_rows(compared))?,
    }
    Err(Error::Negative(format!(
        "{}, so table {} is not promoted. To promote it with these differences, give --now. To start a new copy, delete this \
         copy first",
        display::count_of_differences(compared),
        remote.destination.name
    )))
}

/// `expiry`: the attribute of the source's time to live. `left_out`: absent if the source was not asked.
async fn release(
    global: &Global,
    destination: &Destination,
    origin: Option<&Origin>,
    expiry: Option<String>,
    proof: Option<Proof>,
    left_out: Option<Vec<String>>,
) -> Result<(), Error> {
    let expiry = destination.release(origin, expiry).await.map_err(error_of)?;
    let why = match proof {
        Some(Proof::StreamEnded) => ". It has all changes until the source's stream was turned off",
        Some(Proof::Confirmed) => ". The source has confirmed that it has all changes",
        Some(Proof::Compared) => ". A comparison has found the same items in both tables",
        None => "",
    };
    let table = &destination.name;
    let expires =
        expiry.as_ref().map(|attribute| format!(". Its items expire by {attribute}")).unwrap_or_default();
    global.output.print(
        json!({ "tableName": table, "promoted": true, "proof": proof, "timeToLiveAttribute": expiry, "leftOut": left_out }),
        &format!("table {table} is promoted, and takes writes{why}{expires}"),
    )
}
