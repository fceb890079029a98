//! A transaction happens whole, once, or not at all, and reads of several items show one moment. In a bank this means:
//! - The sum of all accounts never changes.
//! - A transfer changes both accounts and leaves a receipt, or does nothing.
//! - At least one doctor is on call.
//! - Each receipt is counted once, by transactions that acknowledge the records of the stream.
//!
//! At the end nothing is locked.

use std::collections::BTreeMap;

use super::judge;
use crate::{
    history::{ACCOUNTS, History, OPENING, Settled, Statement, Transfer, show},
    verdict::{Marks, Violation},
};

/// Judges a run.
pub fn check(history: &History, marks: &mut Marks) -> Result<(), Violation> {
    let done = history.transfers.iter().filter(|transfer| transfer.settled == Settled::Done).count();
    marks.add("path: a transfer was done", done as u64);
    judge("transactions", marks, |judged| {
        if let Some(item) = history.stuck.first() {
            return Err(format!("{item} could not be written at the end"));
        }
        let mut transfers: BTreeMap<u32, Vec<&Transfer>> = BTreeMap::new();
        for transfer in &history.transfers {
            transfers.entry(transfer.bank).or_default().push(transfer);
        }
        for statement in &history.statements {
            *judged += 1;
            let at = show::time(statement.answered);
            let sum: i64 = statement.accounts.iter().sum();
            let expected = OPENING * ACCOUNTS.cast_signed();
            if sum != expected {
                return Err(format!(
                    "at {at} there are {sum} in all accounts instead of {expected}: {statement:?}"
                ));
            }
            if statement.on_call == 0 {
                return Err(format!("at {at} no doctor is on call: {statement:?}"));
            }
            balance(statement, transfers.get(&statement.bank).map_or(&[], |all| all))?;
        }
        Ok(())
    })
}

/// Compares the last statement with the transfers that have a receipt.
fn balance(statement: &Statement, transfers: &[&Transfer]) -> Result<(), String> {
    let Some(receipts) = &statement.receipts else { return Ok(()) };
    if let Some(counted) = statement.counted.filter(|counted| *counted != receipts.len() as u64) {
        return Err(format!("there are {} receipts, and {counted} were counted", receipts.len()));
    }
    let mut accounts = vec![OPENING; ACCOUNTS as usize];
    for transfer in transfers {
        let happened = receipts.contains(&transfer.number);
        match transfer.settled {
            Settled::Done if !happened => return Err(format!("it was done, and is not there: {transfer:?}")),
            Settled::Not if happened => return Err(format!("it was not done, and is there: {transfer:?}")),
            Settled::Done | Settled::Not | Settled::Perhaps => {}
        }
        if happened {
            accounts[transfer.from as usize] -= transfer.amount;
            accounts[transfer.to as usize] += transfer.amount;
        }
    }
    if accounts != statement.accounts {
        return Err(format!("by the receipts the accounts have {accounts:?}: {:?}", statement.accounts));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(
        accounts: [i64; 5],
        on_call: i64,
        settled: Settled,
        has_receipt: bool,
        counted: Option<u64>,
    ) -> Result<(), Violation> {
        let transfer = Transfer { bank: 1, number: 7, from: 0, to: 1, amount: 5, settled };
        let receipts = has_receipt.then_some(7).into_iter().collect();
        let (answered, accounts) = (2, accounts.to_vec());
        let statement = Statement { bank: 1, answered, accounts, on_call, receipts: Some(receipts), counted };
        let history =
            History { transfers: vec![transfer], statements: vec![statement], ..History::default() };
        check(&history, &mut Marks::default())
    }

    #[test]
    fn transfers_are_whole() {
        let (before, after) = ([100; 5], [95, 105, 100, 100, 100]);
        verdict(after, 1, Settled::Done, true, None).expect("it was done");
        verdict(before, 2, Settled::Not, false, None).expect("it was not done");
        verdict(after, 2, Settled::Perhaps, true, None).expect("it was done in the end");
        verdict(before, 2, Settled::Perhaps, false, None).expect("it was not done in the end");
        verdict(before, 2, Settled::Done, false, None).expect_err("it is lost");
        verdict(after, 2, Settled::Not, true, None).expect_err("it was done all the same");
        verdict(before, 2, Settled::Done, true, None).expect_err("only the receipt is there");
        verdict([95, 100, 100, 100, 100], 2, Settled::Done, true, None).expect_err("half of it is there");
        verdict([90, 110, 100, 100, 100], 2, Settled::Done, true, None).expect_err("it was done twice");
        verdict(after, 1, Settled::Done, true, Some(1)).expect("it was counted");
        verdict(after, 1, Settled::Done, true, Some(2)).expect_err("it was counted twice");
        verdict(before, 0, Settled::Not, false, None).expect_err("both doctors have left");
    }
}
