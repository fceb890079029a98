//! The cluster does not make a function or a consumer look better than it is. If a record that is owed has not even
//! arrived, the lag is at least its age; a consumer is at risk if that is more than half the retention; and if the record
//! is trimmed, the loss is reported.
//!
//! The cluster may say that it does not know the lag. Only reports from a calm are judged: a node that is cut off knows no
//! better.

use std::collections::BTreeMap;

use super::{
    delivered::{self, Place},
    judge,
};
use crate::{
    history::{EPOCH_MS, History, LagReport, Receiver, show},
    verdict::{Marks, Violation},
};

/// The error in measuring the offset between two clocks, ms.
const CLOCKS_MS: u64 = 200;

/// Judges a run.
pub fn check(history: &History, marks: &mut Marks) -> Result<(), Violation> {
    let mut at_risk = 0;
    let verdict = judge("lag", marks, |judged| {
        for receiver in &history.receivers {
            let mut arrivals = BTreeMap::new();
            for receipt in &receiver.receipts {
                for record in &receipt.records {
                    let arrived = arrivals.entry((record.key, &record.number)).or_insert(receipt.at);
                    *arrived = receipt.at.min(*arrived);
                }
            }
            let is_calm =
                |it: &&LagReport| history.calm.iter().any(|(from, to)| *from < it.asked && it.answered < *to);
            for report in receiver.reports.iter().filter(is_calm) {
                at_risk += u64::from(report.is_at_risk == Some(true));
                for place @ Place { key, record, .. } in delivered::owed(history, receiver) {
                    let has_arrived = arrivals
                        .get(&(key, &record.sequence_number))
                        .is_some_and(|at| *at <= report.answered);
                    if has_arrived || history.lifetime(record).committed >= report.asked {
                        continue;
                    }
                    *judged += 1;
                    if let Some(why) = flattery(history, receiver, report, place) {
                        return Err(format!(
                            "{} lacked {}, but {why}: {report:?}",
                            receiver.name,
                            show::record(record)
                        ));
                    }
                }
            }
        }
        Ok(())
    });
    marks.add("path: a consumer was at risk", at_risk);
    verdict
}

/// How a report hides a record that the receiver lacks.
fn flattery(history: &History, receiver: &Receiver, report: &LagReport, place: Place) -> Option<String> {
    let record = place.record;
    if history.is_removed(record, report.answered) {
        let is_told = delivered::is_told_of_loss(history, receiver, place, report.answered);
        // Followers learn of a trim with the next heartbeat.
        let is_known = history.is_removed(record, report.asked.saturating_sub(history.heartbeat * 5));
        return (is_known && !is_told).then(|| "no loss was reported".to_owned());
    }
    let clocks_ms = (2 * history.clocks_set + history.clocks_ran) / 1_000 + CLOCKS_MS;
    let age_ms = (EPOCH_MS + report.asked / 1_000).saturating_sub(record.created_ms + clocks_ms);
    // It has some lag, however the clocks stand.
    let age_ms = if history.clocks_jumped { 1 } else { age_ms.max(1) };
    if report.lag_ms? < age_ms {
        return Some(format!("its lag was said to be less than {age_ms} ms"));
    }
    // Nodes learn of a new retention with the next heartbeat.
    let since = report.asked.saturating_sub(history.heartbeat * 5);
    let periods = history.tables[receiver.table].possible_retentions().into_iter();
    let longest =
        periods.filter(|it| it.from <= report.answered && since <= it.until).map(|it| it.retention).max()?;
    (age_ms * 1_000 > longest / 2 && report.is_at_risk == Some(false))
        .then(|| "it was not said to be at risk".to_owned())
}

#[cfg(test)]
mod tests {
    use super::super::sample::{BOTH, fails, history, item, passes};
    use super::*;
    use crate::history::{Loss, NEVER, Notice, ShardName};

    const NAME: &str = "lag";
    const SECOND: u64 = 1_000_000;
    const TRUE: LagReport =
        LagReport { asked: 60 * SECOND, answered: 60 * SECOND, lag_ms: Some(60_000), is_at_risk: Some(true) };

    /// A consumer lacks a record of 60 s, which is kept for 100 s.
    fn reported(report: LagReport) -> History {
        let mut history = history(BOTH);
        history.versions(&[Some(item(1))]);
        history.records()[0].created_ms = EPOCH_MS;
        history.tables[0].retention_ms = 100_000;
        history.calm = vec![(0, NEVER)];
        history.receivers.push(Receiver {
            created: Some((0, 1)),
            reports: vec![report],
            ..Receiver::default()
        });
        history
    }

    #[test]
    fn the_truth_and_an_unknown_lag_pass() {
        passes(check, NAME, &reported(TRUE));
        passes(check, NAME, &reported(LagReport { lag_ms: None, is_at_risk: Some(false), ..TRUE }));
    }

    #[test]
    fn a_hidden_lag_or_risk_is_reported() {
        fails(
            check,
            NAME,
            &reported(LagReport { lag_ms: Some(50_000), ..TRUE }),
            "its lag was said to be less",
        );
        fails(check, NAME, &reported(LagReport { is_at_risk: Some(false), ..TRUE }), "at risk");
    }

    #[test]
    fn a_hidden_loss_is_reported() {
        let mut history = reported(TRUE);
        history.trim(0, 30 * SECOND);
        fails(check, NAME, &history, "no loss was reported");
        let notice = Notice::Described(ShardName { arn: "a0".to_owned(), partition: 0 });
        history.receivers[0].losses.push(Loss { asked: TRUE.asked, told: TRUE.answered, notice });
        passes(check, NAME, &history);
    }
}
