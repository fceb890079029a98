//! Selects records by their key, by patterns, and by text.

use bytes::Bytes;

use crate::{
    delivery::{Filter, Identity, Subject},
    model::{
        Corrupt, Item, StreamViewType, codec,
        lookup::{Entries, Stored},
    },
    stream::Record,
};

/// What a record must meet, apart from its time.
pub struct Selector {
    key: Bytes,
    filter: Filter,
    /// In lower case.
    text: String,
    view_type: StreamViewType,
    stream_arn: String,
}

impl Selector {
    /// `key`: some of the key's attributes. `text`: part of a name, string or number in the key or an image, in either case. What
    /// is empty selects everything.
    pub fn new(
        key: &Item,
        filter: Filter,
        text: &str,
        view_type: StreamViewType,
        stream_arn: String,
    ) -> Self {
        Self { key: codec::encoded(key), filter, text: text.to_lowercase(), view_type, stream_arn }
    }

    /// Whether the record is selected.
    pub fn matches(&self, record: &Record) -> Result<bool, Corrupt> {
        for wanted in Entries::of_item(&self.key) {
            let wanted = wanted?;
            if !any(Entries::of_item(&record.keys), |it| {
                Ok(it.name == wanted.name && it.value == wanted.value)
            })? {
                return Ok(false);
            }
        }
        let identity = record.is_expiry.then_some(Identity::TIME_TO_LIVE);
        let subject = Subject { record, view_type: self.view_type, stream_arn: &self.stream_arn, identity };
        let items = [&record.keys].into_iter().chain(&record.new_image).chain(&record.old_image);
        Ok(self.filter.matches(&subject)?
            && (self.text.is_empty() || any(items.map(Ok), |item| self.is_in_map(Entries::of_item(item)))?))
    }

    fn is_in_map(&self, entries: Entries<'_>) -> Result<bool, Corrupt> {
        any(entries, |entry| Ok(self.is_in(entry.name) || self.is_in_value(entry.value)?))
    }

    fn is_in_value(&self, value: &[u8]) -> Result<bool, Corrupt> {
        match Stored::read(value)? {
            Stored::S(text) => Ok(self.is_in(text.as_bytes())),
            Stored::N(number) => Ok(number.to_string().contains(&self.text)),
            Stored::M(entries) => self.is_in_map(entries),
            Stored::L(elements) => any(elements, |element| self.is_in_value(element)),
            Stored::Ss(members) | Stored::Ns(members) => any(members, |member| Ok(self.is_in(member))),
            Stored::B(_) | Stored::Bs(_) | Stored::Bool(_) | Stored::Null => Ok(false),
        }
    }

    fn is_in(&self, text: &[u8]) -> bool {
        str::from_utf8(text).is_ok_and(|text| text.to_lowercase().contains(&self.text))
    }
}

fn any<T>(
    parts: impl Iterator<Item = Result<T, Corrupt>>,
    test: impl Fn(T) -> Result<bool, Corrupt>,
) -> Result<bool, Corrupt> {
    parts.map(|part| test(part?)).find(|found| !matches!(found, Ok(false))).unwrap_or(Ok(false))
}
