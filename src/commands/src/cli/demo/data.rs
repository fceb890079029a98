//! The demo's table and its items: users who sign up, verify their e-mail address, change plans and delete their account.

use watertable_client::{NewTable, StreamViewType};
use watertable_core::model::{
    AttributeName, AttributeValue, Item, KeyAttribute, KeySchema, KeyType, Number, TableName,
};

pub(super) const USERS: usize = 48;
/// The table's partitions after the split. It is created with half as many.
pub(super) const PARTITIONS: u32 = 4;
pub(super) const STREAM_VIEW: StreamViewType = StreamViewType::NewAndOldImages;

/// The names of the attributes.
pub(super) const ID: &str = "id";
pub(super) const EMAIL: &str = "email";
pub(super) const VERIFIED: &str = "verified";
pub(super) const PLAN: &str = "plan";
const VERSION: &str = "version";

/// An account's plan after each of its writes. The first write is the sign-up, and the second verifies the address.
const PLANS: [&str; 6] = ["free", "free", "pro", "team", "pro", "free"];
/// The fewest writes to an account before it is deleted.
const LIFETIME_MIN: usize = 3;

pub(super) fn table_name() -> TableName {
    TableName::parse("users").expect("a valid table name")
}

pub(super) fn new_table() -> NewTable {
    let partition = KeyAttribute { name: attribute(ID), kind: KeyType::S };
    NewTable {
        name: table_name(),
        key: KeySchema { partition, sort: None },
        indexes: Vec::new(),
        stream: Some(STREAM_VIEW),
        partitions: PARTITIONS / 2,
        retention_ms: 0, // the default
    }
}

/// The key of the user with this number.
pub(super) fn key(user: usize) -> Item {
    Item::from_iter([(attribute(ID), AttributeValue::S(id(user)))])
}

/// A user's item at a version, or `None` if that version deletes the account. Version 0 is the first sign-up, and the
/// user signs up again after each deletion.
///
/// The item includes the version, so it differs from all of the user's earlier items. That matters to the verdict: a
/// write that changes nothing has no record in the stream.
pub(super) fn account(user: usize, version: usize) -> Option<Item> {
    // Lifetimes differ between users, so that all kinds of changes happen at the same time.
    let lifetime = LIFETIME_MIN + user % (PLANS.len() - LIFETIME_MIN + 1);
    let age = version % (lifetime + 1);
    if age == lifetime {
        return None;
    }
    let version = Number::parse(&version.to_string()).expect("an integer is a number");
    let mut item = key(user);
    item.insert(attribute(EMAIL), AttributeValue::S(format!("{}@example.com", id(user))));
    item.insert(attribute(VERIFIED), AttributeValue::Bool(age > 0));
    item.insert(attribute(PLAN), AttributeValue::S(PLANS[age].to_owned()));
    item.insert(attribute(VERSION), AttributeValue::N(version));
    Some(item)
}

fn id(user: usize) -> String {
    format!("user-{user:03}")
}

fn attribute(name: &str) -> AttributeName {
    AttributeName::parse(name).expect("a valid attribute name")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_version_changes_the_account() {
        for user in 1..=USERS {
            for version in 0..20 {
                assert_ne!(account(user, version), account(user, version + 1));
            }
        }
    }
}
