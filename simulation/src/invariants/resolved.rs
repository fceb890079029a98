//! No change follows a resolved time that includes it, all changes of a transaction count at one time, and a bank's accounts
//! have their sum at each resolved time. Once all faults are over, times are resolved again.

use std::collections::{BTreeMap, BTreeSet};

use super::judge;
use crate::{
    history::{ACCOUNTS, Audited, History, OPENING},
    verdict::{Marks, Violation},
};

/// Judges a run.
pub fn check(history: &History, marks: &mut Marks) -> Result<(), Violation> {
    judge("resolved", marks, |judged| {
        if let Some(reader) = history.unresolved.first() {
            return Err(format!("{reader} got no resolved time at the end"));
        }
        history.audits.iter().try_for_each(|audit| check_audit(audit, judged))
    })
}

fn check_audit(audit: &[Audited], judged: &mut u64) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    let mut commits = BTreeMap::new();
    let mut versions = Vec::new();
    let mut resolved_ms = 0;
    for event in audit {
        match event {
            Audited::Gap => break,
            Audited::Copied(id, _) if resolved_ms > 0 => {
                return Err(format!("{id} was copied after {resolved_ms} was resolved"));
            }
            Audited::Copied(id, amount) => versions.push((0, id, *amount)),
            Audited::Changed { event_id, .. } if !seen.insert(event_id) => {}
            Audited::Changed { id, amount, committed_ms, transaction, .. } => {
                if *committed_ms <= resolved_ms {
                    return Err(format!("after {resolved_ms} was resolved came {event:?}"));
                }
                let other = transaction.as_ref().and_then(|it| commits.insert(it, committed_ms));
                if let Some(other_ms) = other.filter(|ms| *ms != committed_ms) {
                    return Err(format!("another change of its transaction counts at {other_ms}: {event:?}"));
                }
                versions.push((*committed_ms, id, *amount));
            }
            Audited::Resolved(time_ms) => {
                *judged += 1;
                resolved_ms = resolved_ms.max(*time_ms);
                let counted =
                    versions.iter().filter(|(ms, id, _)| ms <= time_ms && id.starts_with("account"));
                let accounts: BTreeMap<_, _> = counted.map(|(_, id, amount)| (id, *amount)).collect();
                if !accounts.is_empty() && accounts.values().sum::<i64>() != OPENING * ACCOUNTS.cast_signed()
                {
                    return Err(format!("at the resolved time {time_ms} the accounts have {accounts:?}"));
                }
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{Audited::Resolved, *};

    #[test]
    fn late_and_torn_transactions_are_noticed() {
        let change = |id: &str, amount, committed_ms| {
            let transaction = Some("t".to_owned());
            Audited::Changed { event_id: id.to_owned(), id: id.to_owned(), amount, committed_ms, transaction }
        };
        let holds = |audit: &[Audited]| check_audit(audit, &mut 0).is_ok();
        assert!(holds(&[change("account-0", 200, 5), Resolved(4), change("account-1", 300, 5), Resolved(5)]));
        assert!(!holds(&[change("account-0", 200, 5), Resolved(5)]));
        assert!(!holds(&[Resolved(5), change("receipt-1", 1, 5)]));
        assert!(!holds(&[change("account-0", 200, 5), change("account-1", 300, 6)]));
    }
}
