//! Shard iterators: where reading starts, and the tokens that keep where it continues.

use serde::{Deserialize, Serialize};

use super::{Mark, SequenceNumber, ShardId, StreamArn, shard::ORDINAL_MAX, token};
use crate::model::{id::Timeline, limits::ITERATOR_LIFE_MS};

/// Where a reader of a shard starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Start {
    /// At the oldest record kept.
    TrimHorizon,
    /// After the newest record.
    Latest,
    /// At a position.
    At(Cursor),
    /// After a position.
    After(Cursor),
    /// At the first applied record that is not older than this time, ms since 1970; after the newest one if there is
    /// none.
    Timestamp(u64),
}

/// The next position to read in a partition's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Cursor {
    /// Index of the entry.
    pub index: u64,
    /// Ordinal of the change in the entry.
    pub ordinal: u32,
}

impl Cursor {
    /// After every record of any shard.
    pub const END: Self = Self { index: u64::MAX, ordinal: 0 };

    /// Before the beginning of any shard. A consumer at this cursor has missed records of the shard's ancestors.
    pub const AFTER_GAP: Self = Self { index: 0, ordinal: 0 };

    /// The cursor at a sequence number.
    pub fn at(number: SequenceNumber) -> Self {
        Self { index: number.index, ordinal: number.ordinal }
    }

    /// The cursor after a sequence number.
    pub fn after(number: SequenceNumber) -> Self {
        if number.ordinal >= ORDINAL_MAX { Self::after_entry(number.index) } else { Self::at(number).next() }
    }

    /// The cursor after all changes of an entry.
    pub fn after_entry(index: u64) -> Self {
        Self { index: index.saturating_add(1), ordinal: 0 }
    }

    /// The index of the last entry that a reader at this cursor has passed, at least in part.
    pub fn last_index(self) -> u64 {
        if self.ordinal == 0 { self.index.saturating_sub(1) } else { self.index }
    }

    /// The position after this one.
    pub fn next(self) -> Self {
        match self.ordinal.checked_add(1) {
            Some(ordinal) => Self { ordinal, ..self },
            None => Self { index: self.index + 1, ordinal: 0 },
        }
    }
}

/// Why a token is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// It is malformed, or was not signed by this cluster.
    #[error("Invalid ShardIterator")]
    Invalid,
    /// It is older than 15 minutes.
    #[error("The provided iterator exceeds the maximum age allowed.")]
    Expired,
}

/// The content of a shard iterator. As text: `<stream ARN>|1|<base64 of the body and its signature>`, like AWS's,
/// because tools rely on the ARN in front. Self-contained, so it survives failover and restart; signed with a secret
/// of the cluster, so it cannot be forged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardIterator {
    /// The stream.
    pub stream: StreamArn,
    /// The shard.
    pub shard: ShardId,
    /// Where to continue.
    pub position: IteratorPosition,
    /// The timeline of the table in which it was given out.
    pub timeline: Timeline,
    /// The last entry that its reader may have seen; absent: none.
    pub mark: Option<Mark>,
    /// When it was given out, ms since 1970.
    pub issued_ms: u64,
    /// Random, so that no two tokens have the same text.
    pub nonce: u64,
}

/// Where the reader of a token continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IteratorPosition {
    /// At the trim horizon, wherever that is when it is first used.
    TrimHorizon,
    /// At a position; an error once that is trimmed.
    At(Cursor),
}

#[derive(Serialize, Deserialize)]
struct Body {
    created_ms: u64,
    group: u64,
    position: IteratorPosition,
    issued_ms: u64,
    nonce: u64,
}

impl ShardIterator {
    /// The token as text.
    pub fn seal(&self, secret: &[u8]) -> String {
        let body = Body {
            created_ms: self.shard.created_ms,
            group: self.shard.group.0,
            position: self.position,
            issued_ms: self.issued_ms,
            nonce: self.nonce,
        };
        let arn = self.stream.to_string();
        format!("{arn}|{}", token::seal_in(self.timeline, &self.mark, &body, &arn, secret))
    }

    /// Reads a token. Errors: it is malformed, forged or expired.
    pub fn open(text: &str, secret: &[u8], now_ms: u64) -> Result<Self, Error> {
        let (arn, rest) = text.split_once('|').ok_or(Error::Invalid)?;
        let opened = token::open_in::<Body, Option<Mark>>(rest, arn, secret).ok_or(Error::Invalid)?;
        let token::Opened { value: body, timeline, marks } = opened;
        if now_ms.saturating_sub(body.issued_ms) > ITERATOR_LIFE_MS {
            return Err(Error::Expired);
        }
        let mark = marks.unwrap_or(match body.position {
            IteratorPosition::At(cursor) if cursor != Cursor::END => Some(Mark::before_eras(cursor)),
            IteratorPosition::At(_) | IteratorPosition::TrimHorizon => None,
        });
        Ok(Self {
            stream: StreamArn::parse(arn).ok_or(Error::Invalid)?,
            shard: ShardId { created_ms: body.created_ms, group: body.group.into() },
            position: body.position,
            timeline,
            mark,
            issued_ms: body.issued_ms,
            nonce: body.nonce,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{TableName, id::GroupId};

    fn token() -> ShardIterator {
        ShardIterator {
            stream: StreamArn {
                table: TableName::parse("table").expect("valid"),
                stream_ms: 1_431_379_293_291,
            },
            shard: ShardId { created_ms: 1_431_379_293_291, group: GroupId(9) },
            position: IteratorPosition::At(Cursor { index: 12, ordinal: 3 }),
            timeline: Timeline::FIRST,
            mark: None,
            issued_ms: 1000,
            nonce: 7,
        }
    }

    #[test]
    fn tokens_open_until_they_expire() {
        let text = token().seal(b"secret");
        assert!(text.starts_with(
            "arn:aws:dynamodb:us-east-1:000000000000:table/table/stream/2015-05-11T21:21:33.291|1|"
        ));
        assert_eq!(ShardIterator::open(&text, b"secret", 1000 + ITERATOR_LIFE_MS), Ok(token()));
        assert_eq!(ShardIterator::open(&text, b"secret", 1001 + ITERATOR_LIFE_MS), Err(Error::Expired));
    }

    #[test]
    fn a_token_keeps_its_timeline() {
        let forked = ShardIterator { timeline: Timeline(77), ..token() };
        assert_eq!(ShardIterator::open(&forked.seal(b"secret"), b"secret", 1000), Ok(forked));
    }

    #[test]
    fn forged_tokens_are_refused() {
        let text = token().seal(b"secret");
        assert_eq!(ShardIterator::open(&text, b"other", 1000), Err(Error::Invalid));
        for at in 0..text.len() {
            let mut bytes = text.clone().into_bytes();
            bytes[at] = if bytes[at] == b'A' { b'B' } else { b'A' };
            let forged = String::from_utf8(bytes).expect("ASCII");
            if forged != text {
                assert_eq!(ShardIterator::open(&forged, b"secret", 1000), Err(Error::Invalid), "byte {at}");
            }
        }
        for bad in ["", "|", "|1|", "a|1|", "a|1|AAAA", "x"] {
            assert_eq!(ShardIterator::open(bad, b"secret", 1000), Err(Error::Invalid), "{bad}");
        }
    }
}
