//! An archive that loses objects and keys brings back what the table had, or says what it lacks.
//! - A restore that succeeds has exactly the table's items, also of a table that was deleted, and whose name had other tables.
//! - A backup that was requested after the last damage can be restored, also after resets and changes of the key.
//! - What fails after damage names an object or a key.

use super::judge;
use crate::{
    history::{Archived, History, Recovery},
    verdict::{Marks, Violation},
};

/// Judges a run.
pub fn check(history: &History, marks: &mut Marks) -> Result<(), Violation> {
    let archived = &history.archived;
    for recovery in &archived.recoveries {
        let is_after = |at: &u64| recovery.requested.is_some_and(|requested| *at < requested);
        let is_ok = recovery.result.is_ok();
        let is_healed = is_ok && archived.damages.iter().any(is_after);
        marks.add("path: a backup from after damage was restored", is_healed.into());
        let is_reset = is_ok && archived.resets.iter().any(|(_, ended)| *ended < recovery.began);
        marks.add("path: a table was restored after a reset", is_reset.into());
        marks.add("path: a table was undeleted", (is_ok && recovery.was_deleted).into());
        marks.add(
            "path: a restore named what is lost",
            recovery.result.as_ref().is_err_and(|it| names(it)).into(),
        );
    }
    judge("healing", marks, |judged| {
        archived.recoveries.iter().try_for_each(|recovery| {
            *judged += 1;
            judge_one(archived, recovery).map_err(|what| format!("{what}: {recovery:?}"))
        })
    })
}

fn names(why: &str) -> bool {
    why.contains("the object ")
}

fn judge_one(archived: &Archived, recovery: &Recovery) -> Result<(), String> {
    let Recovery { requested, began, ended, expected, .. } = recovery;
    let why = match &recovery.result {
        Ok(items) => {
            let stray = items.difference(expected).find(|it| !archived.lingering.contains(it));
            return match (expected.difference(items).next(), stray) {
                (Some(item), _) => Err(format!("a restore lacks item {item}")),
                (None, Some(item)) => Err(format!("a restore has item {item}, which the table had not")),
                (None, None) => Ok(()),
            };
        }
        Err(why) => why,
    };
    // Nothing has checked the objects of a moment, and after a reset its table may not have been copied yet.
    let is_damaged = archived.damages.iter().any(|at| (requested.unwrap_or(0)..=*ended).contains(at));
    let since = requested.map_or(0, |_| *began);
    let is_reset = archived.resets.iter().any(|(first, last)| first <= ended && since <= *last);
    match (is_reset, is_damaged) {
        (true, _) => Ok(()),
        (false, true) if names(why) => Ok(()),
        (false, true) => Err("a failure names nothing that is lost".to_owned()),
        (false, false) => Err("something has failed, though nothing was lost since its request".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A backup of items 1 and 2 is requested at 10, and restored from 20 to 30.
    fn verdict(
        result: Result<&[u64], &str>,
        damages: &[u64],
        resets: &[(u64, u64)],
    ) -> Result<(), Violation> {
        let result = result.map(|items| items.iter().copied().collect()).map_err(str::to_owned);
        let expected = [1, 2].into();
        let recovery =
            Recovery { requested: Some(10), began: 20, ended: 30, was_deleted: false, expected, result };
        let archived = Archived {
            recoveries: vec![recovery],
            damages: damages.to_vec(),
            resets: resets.to_vec(),
            ..Archived::default()
        };
        check(&History { archived, ..History::default() }, &mut Marks::default())
    }

    #[test]
    fn no_damage_excuses_a_wrong_restore() {
        verdict(Ok(&[1, 2]), &[15], &[]).expect("it is whole");
        verdict(Ok(&[1]), &[15], &[(20, 25)]).expect_err("an item is missing");
        verdict(Ok(&[1, 2, 3]), &[15], &[]).expect_err("an item is of another time");
    }

    #[test]
    fn only_later_damage_excuses_a_failure_that_names_it() {
        let named = Err("the object a/log/1 is missing");
        verdict(named, &[15], &[]).expect("it was lost after the backup");
        verdict(named, &[5], &[]).expect_err("the backup was made on a hole");
        verdict(Err("it has failed"), &[15], &[]).expect_err("it names nothing");
        verdict(Err("not found"), &[], &[(12, 15)]).expect_err("a reset deletes nothing");
    }
}
