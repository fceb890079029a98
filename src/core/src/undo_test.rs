use std::{collections::BTreeMap, ops::Bound};

use proptest::{collection::vec, prelude::*};

use super::{Outcome::*, *};
use crate::{
    model::{
        AttributeName, AttributeValue, codec,
        id::{GroupId, TransactionId, TransactionInfo},
    },
    stream::{EventName, Numbering},
};

impl Scratch for BTreeMap<Vec<u8>, Bytes> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(Self::get(self, key).cloned())
    }

    fn put(&mut self, key: Vec<u8>, value: Bytes) -> Result<(), Error> {
        self.insert(key, value);
        Ok(())
    }

    fn key_after(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.range::<[u8], _>((Bound::Excluded(key), Bound::Unbounded)).next().map(|(key, _)| key.clone()))
    }
}

/// Amounts that are added to accounts together, and whether that is selected. An account of 0 does not exist.
type Booking = (Vec<(u8, i64)>, bool);

fn image(amount: i64) -> Option<Bytes> {
    (amount != 0).then(|| item(&[("amount", amount)]))
}

fn amount(image: Option<&Bytes>) -> i64 {
    image.map_or(0, |image| match codec::decode_item(image).unwrap().get("amount") {
        Some(AttributeValue::S(amount)) => amount.parse().unwrap(),
        other => panic!("{other:?}"),
    })
}

fn item(attributes: &[(&str, i64)]) -> Bytes {
    let attribute = |(name, value): &(&str, i64)| {
        (AttributeName::parse(name).unwrap(), AttributeValue::S(value.to_string()))
    };
    codec::encoded(&attributes.iter().map(attribute).collect())
}

fn record(account: u8, old_image: Option<Bytes>, new_image: Option<Bytes>) -> Record {
    Record {
        sequence_number: Numbering::new(GroupId(1), 0).number(1, 0),
        event_id: 0,
        event_name: EventName::Modify,
        created_ms: 0,
        committed_ms: 0,
        keys: vec![account].into(),
        old_image,
        new_image,
        size_bytes: 0,
        writer: None,
        is_copy: false,
        is_expiry: false,
        transaction: None,
    }
}

/// The accounts at the end, and the plan. Account 255 is in another table.
fn plan(bookings: &[Booking], allows_partial: bool) -> (BTreeMap<u8, i64>, Vec<Unit>) {
    let mut ledger = Ledger::new(Box::new(BTreeMap::new()), Rules { allows_partial, ..Rules::default() });
    let (mut accounts, mut records) = (BTreeMap::new(), Vec::new());
    for (id, (parts, is_selected)) in (0..).zip(bookings) {
        let info = TransactionInfo { transaction: TransactionId(id), changes: parts.len() as u32 };
        for (account, added) in parts.iter().filter(|(account, _)| *account != 255) {
            let balance = accounts.entry(*account).or_default();
            *balance += added;
            let record = Record {
                transaction: (parts.len() > 1).then_some(info),
                ..record(*account, image(*balance - added), image(*balance))
            };
            records.push((record, *is_selected));
        }
    }
    records.sort_by_key(|(record, _)| record.keys[0] % 3); // partition by partition
    records.into_iter().for_each(|(record, is_selected)| ledger.add(record, is_selected).unwrap());
    while !ledger.settle().unwrap() {}
    let mut pass = || std::iter::from_fn(|| ledger.units().unwrap()).flatten().collect::<Vec<_>>();
    let units = pass();
    assert_eq!(units, pass());
    (accounts, units)
}

fn outcomes(bookings: &[Booking], allows_partial: bool) -> Vec<Vec<Outcome>> {
    plan(bookings, allows_partial).1.iter().map(|unit| unit.iter().map(|it| it.outcome).collect()).collect()
}

fn transfer(from: u8, to: u8, amount: i64, is_selected: bool) -> Booking {
    (vec![(from, -amount), (to, amount)], is_selected)
}

#[test]
fn an_item_is_put_back_only_if_no_other_change_has_followed() {
    let (bad, good) = (|added| (vec![(1, added)], true), |added| (vec![(1, added)], false));
    for (bookings, outcome) in [
        (vec![good(1), bad(1), bad(1)], Restored),
        (vec![bad(1), good(1)], Conflict),
        (vec![bad(1), good(1), bad(1)], Conflict),
        (vec![bad(1), good(1), good(-1)], Conflict),
        (vec![bad(1), good(1), bad(-2)], Conflict),
        (vec![bad(1), good(-1)], Unchanged),
        (vec![bad(1), bad(-1), good(5)], Unchanged),
    ] {
        assert_eq!(outcomes(&bookings, false), [[outcome]], "{bookings:?}");
    }
}

#[test]
fn a_conflict_holds_back_all_that_transactions_tie_to_it() {
    let mut bookings = vec![transfer(1, 2, 1, true), transfer(2, 3, 2, true)];
    assert_eq!(outcomes(&bookings, false), [[Restored; 3]]);
    bookings.push((vec![(3, 7)], false));
    assert_eq!(outcomes(&bookings, false), [[Conflict], [PartialTransaction], [PartialTransaction]]);
    assert_eq!(outcomes(&bookings, true), [[Conflict], [Restored], [Restored]]);
    assert_eq!(outcomes(&[transfer(1, 255, 1, true)], false), [[PartialTransaction]]);
}

#[test]
fn a_group_must_fit_into_a_transaction() {
    let star = |count| (1..count).map(|to| transfer(0, to, 1, true)).collect::<Vec<_>>();
    assert_eq!(outcomes(&star(100), false), [[Restored; 100]]);
    assert_eq!(outcomes(&star(101), false), [[LargeGroup]; 101]);
    assert_eq!(outcomes(&star(101), true), [[Restored]; 101]);
}

proptest! {
    #[test]
    fn every_unit_keeps_the_sum_of_accounts(
        transfers in vec((0..12u8, 1..4u8, 1..3i64, proptest::bool::weighted(0.8)), 0..10),
    ) {
        let bookings: Vec<_> = transfers.iter().map(|it| transfer(it.0, it.0 + it.1, it.2, it.3)).collect();
        let (mut accounts, units) = plan(&bookings, false);
        for unit in units {
            for it in unit.iter().filter(|it| it.outcome == Restored) {
                let replaced = accounts.insert(it.key[0], amount(it.before.as_ref()));
                prop_assert_eq!(replaced, Some(amount(it.after.as_ref())));
            }
            prop_assert_eq!(accounts.values().sum::<i64>(), 0);
        }
        if transfers.iter().all(|it| it.3) {
            prop_assert!(accounts.values().all(|balance| *balance == 0));
        }
    }
}

/// An item with the price 12 and the stock 5 goes through these versions, of which some are selected. Returns the outcome of an undo
/// by attribute, and the item after that undo.
fn by_attribute(versions: &[(Option<(i64, i64)>, bool)]) -> (Outcome, Option<Bytes>) {
    let [plain, reversal] = [false, true].map(|by_attribute| {
        let mut ledger = Ledger::new(Box::new(BTreeMap::new()), Rules { by_attribute, ..Rules::default() });
        let mut old = product(12, 5);
        for (version, is_selected) in versions {
            let new = version.and_then(|(price, stock)| product(price, stock));
            ledger.add(record(1, old, new.clone()), *is_selected).unwrap();
            old = new;
        }
        while !ledger.settle().unwrap() {}
        ledger.units().unwrap().unwrap().remove(0).remove(0)
    });
    assert_eq!(plain.outcome, Conflict);
    assert_eq!(
        plain.conflict.unwrap().is_resolvable,
        reversal.outcome != Conflict,
        "the plain plan foretells the outcome"
    );
    let conflict = reversal.conflict.unwrap();
    let result = conflict.current.filter(|_| reversal.outcome == Restored);
    (reversal.outcome, result.map(|current| put_back(&conflict.attributes, &current).unwrap()))
}

/// A price of -1 stands for an item without a price.
fn product(price: i64, stock: i64) -> Option<Bytes> {
    Some(if price == -1 { item(&[("stock", stock)]) } else { item(&[("price", price), ("stock", stock)]) })
}

#[test]
fn later_changes_of_other_attributes_are_kept() {
    let bad = |price, stock| (Some((price, stock)), true);
    let good = |price, stock| (Some((price, stock)), false);
    assert_eq!(by_attribute(&[bad(0, 5), good(0, 4)]), (Restored, product(12, 4)));
    assert_eq!(by_attribute(&[bad(-1, 5), good(-1, 4)]), (Restored, product(12, 4)));
    assert_eq!(by_attribute(&[bad(0, 5), good(0, 4), bad(1, 4), good(1, 3)]), (Restored, product(12, 3)));
    assert_eq!(
        by_attribute(&[bad(0, 5), good(0, 4), good(12, 4)]),
        (Unchanged, None),
        "an undo can be repeated"
    );
}

#[test]
fn no_later_change_of_the_same_attribute_is_taken_back() {
    let bad = |price, stock| (Some((price, stock)), true);
    let good = |price, stock| (Some((price, stock)), false);
    assert_eq!(by_attribute(&[bad(0, 5), good(3, 5)]).0, Conflict);
    assert_eq!(by_attribute(&[bad(0, 5), good(3, 5), bad(0, 5)]).0, Conflict);
    assert_eq!(by_attribute(&[bad(0, 0), good(0, 1)]).0, Conflict, "the change altered both attributes");
    assert_eq!(by_attribute(&[bad(0, 5), (None, false), good(0, 4)]).0, Conflict, "it is another item");
    assert_eq!(by_attribute(&[(None, true), good(0, 4)]).0, Conflict);
}
