//! A record seen as the event that Lambda would deliver for it. The event is never built: its places are read when
//! needed.

use std::fmt;
use std::io::{Cursor, Write};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::model::lookup::{Elements, Entries, Stored, number_text};
use crate::model::{Corrupt, Number, StreamViewType, TraceParent};
use crate::stream::{EVENT_SOURCE, EVENT_VERSION, REGION, Record, SequenceNumber};

/// A record, with what else its event contains.
#[derive(Clone, Copy, Debug)]
pub struct Subject<'a> {
    /// The record.
    pub record: &'a Record,
    /// The view type of its stream.
    pub view_type: StreamViewType,
    /// The ARN of its stream.
    pub stream_arn: &'a str,
    /// Who made the change, if it was not a client.
    pub identity: Option<Identity<'a>>,
}

/// Who made a change: `userIdentity` of the event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity<'a> {
    /// The `type`.
    pub kind: &'a str,
    /// The `principalId`.
    pub principal: &'a str,
}

impl Identity<'static> {
    /// The identity in deletions by time to live.
    pub const TIME_TO_LIVE: Self = Self { kind: "Service", principal: "dynamodb.amazonaws.com" };
}

/// A place in the event.
#[derive(Clone, Debug)]
pub(super) enum Place<'a> {
    /// The event has nothing there.
    Nothing,
    One(Scalar<'a>),
    /// An array of scalars.
    Set(fn(&'a [u8]) -> Result<Scalar<'a>, Corrupt>, Elements<'a>),
    /// An array of objects: each element is stored like a `Value`.
    List(Elements<'a>),
    /// The whole event.
    Event,
    /// The event's member `dynamodb`.
    Change,
    Identity(Identity<'a>),
    /// The event's member `writer`.
    Writer,
    /// Values by name: an item or a map.
    Item(Entries<'a>),
    /// A stored attribute value. In the event: an object with one member, named by its type.
    Value(&'a [u8]),
    /// Inside the name of an attribute, after one of its dots: the rest of the name, and the stored value.
    Dotted {
        rest: &'a [u8],
        value: &'a [u8],
    },
    /// Places that have the same path, as `a` and `a.b` have the path `a`. None is `Nothing` or `Several`.
    Several(Vec<Place<'a>>),
}

impl<'a> Place<'a> {
    /// The attributes of an item or a map that have a name, or begin with it and a dot. Moves `entries` past the smaller
    /// names. Errors: `Corrupt` if an entry does not decode.
    pub(super) fn of_attributes(entries: &mut Entries<'a>, name: &str) -> Result<Self, Corrupt> {
        let (mut place, mut ahead) = (Self::Nothing, entries.clone());
        while let Some(entry) = ahead.next().transpose()? {
            if entry.name.starts_with(name.as_bytes()) {
                place = place.and(Self::within_name(entry.name, entry.value, name));
            } else if entry.name < name.as_bytes() {
                *entries = ahead.clone();
            } else {
                break;
            }
        }
        Ok(place)
    }

    /// Where `name` leads in what is left of an attribute's name.
    fn within_name(left: &'a [u8], value: &'a [u8], name: &str) -> Self {
        match left.strip_prefix(name.as_bytes()) {
            Some([]) => Self::Value(value),
            Some([b'.', rest @ ..]) => Self::Dotted { rest, value },
            Some(_) | None => Self::Nothing,
        }
    }

    /// Both places together.
    fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Nothing, only) | (only, Self::Nothing) => only,
            (Self::Several(mut all), Self::Several(more)) => {
                all.extend(more);
                Self::Several(all)
            }
            (Self::Several(mut all), one) | (one, Self::Several(mut all)) => {
                all.push(one);
                Self::Several(all)
            }
            (one, other) => Self::Several(vec![one, other]),
        }
    }
}

/// A value of the event that is neither an object nor an array.
#[derive(Clone, Copy, Debug)]
pub(super) enum Scalar<'a> {
    Text(&'a str),
    /// The text of a DynamoDB number.
    Decimal(&'a str),
    /// The base64 text of these bytes.
    Binary(&'a [u8]),
    /// A text of 32 hexadecimal digits.
    Id(u128),
    /// The text of a sequence number.
    Position(SequenceNumber),
    /// The text of a `traceparent` header.
    Trace(TraceParent),
    Number(u64),
    Bool(bool),
}

impl<'a> Subject<'a> {
    /// What the event has below `place` under a name. (Matching reads the members of a `Place::Item` in one walk
    /// instead.) Errors: `Corrupt` if a stored value does not decode.
    pub(super) fn child(&self, place: &Place<'a>, name: &str) -> Result<Place<'a>, Corrupt> {
        let text = |text| Place::One(Scalar::Text(text));
        Ok(match place {
            Place::Event => match name {
                "eventID" => Place::One(Scalar::Id(self.record.event_id)),
                "eventName" => text(self.record.event_name.name()),
                "eventVersion" => text(EVENT_VERSION),
                "eventSource" => text(EVENT_SOURCE),
                "awsRegion" => text(REGION),
                "eventSourceARN" => text(self.stream_arn),
                "userIdentity" => self.identity.map_or(Place::Nothing, Place::Identity),
                "writer" => Place::Writer,
                "copied" => Place::One(Scalar::Bool(self.record.is_copy)),
                "dynamodb" => Place::Change,
                _ => Place::Nothing,
            },
            Place::Change => match name {
                "ApproximateCreationDateTime" => Place::One(Scalar::Number(self.record.created_ms / 1000)),
                "Keys" => Place::Item(Entries::of_item(&self.record.keys)),
                "NewImage" => image(self.record.new_image.as_deref()),
                "OldImage" => image(self.record.old_image.as_deref()),
                "SequenceNumber" => Place::One(Scalar::Position(self.record.sequence_number)),
                "SizeBytes" => Place::One(Scalar::Number(self.record.size_bytes as u64)),
                "StreamViewType" => text(self.view_type.name()),
                _ => Place::Nothing,
            },
            Place::Identity(identity) => match name {
                "type" => text(identity.kind),
                "principalId" => text(identity.principal),
                _ => Place::Nothing,
            },
            Place::Writer => match (name, self.record.writer.as_deref()) {
                // `anything-but` never matches an absent value. Without a name, a function that skips its own writes would
                // also miss every record whose writer is unknown.
                ("name", writer) => text(writer.map_or("", |writer| writer.name.as_str())),
                ("traceparent", Some(writer)) => {
                    writer.traceparent.map_or(Place::Nothing, |trace| Place::One(Scalar::Trace(trace)))
                }
                _ => Place::Nothing,
            },
            Place::Value(bytes) => match typed(bytes)? {
                (kind, value) if kind == name => value,
                _ => Place::Nothing,
            },
            Place::Item(entries) => Place::of_attributes(&mut entries.clone(), name)?,
            Place::Dotted { rest, value } => Place::within_name(rest, value, name),
            Place::Several(places) => {
                let mut children = places.iter().map(|place| self.child(place, name));
                children.try_fold(Place::Nothing, |all, child| child.map(|child| all.and(child)))?
            }
            Place::Nothing | Place::One(_) | Place::Set(..) | Place::List(_) => Place::Nothing,
        })
    }

    /// Whether an attribute differs between the old and the new image. An item that does not exist has no attributes.
    /// `false` if the stream does not show both images. Errors: `Corrupt` if an image does not decode.
    pub(super) fn changed(&self, attribute: &str) -> Result<bool, Corrupt> {
        if self.view_type != StreamViewType::NewAndOldImages {
            return Ok(false);
        }
        let of = |image: &'a Option<bytes::Bytes>| match image {
            Some(image) => Entries::of_item(image).find(attribute),
            None => Ok(None),
        };
        // Equal values have equal bytes.
        Ok(of(&self.record.old_image)? != of(&self.record.new_image)?)
    }
}

fn image(image: Option<&[u8]>) -> Place<'_> {
    image.map_or(Place::Nothing, |bytes| Place::Item(Entries::of_item(bytes)))
}

/// The type of a stored value, and the value's place in the event.
fn typed(bytes: &[u8]) -> Result<(&'static str, Place<'_>), Corrupt> {
    if let Some(number) = number_text(bytes)? {
        return Ok(("N", Place::One(decimal(number)?)));
    }
    Ok(match Stored::read(bytes)? {
        Stored::S(value) => ("S", Place::One(Scalar::Text(value))),
        Stored::N(_) => return Err(Corrupt { what: "a malformed number", offset: 0 }),
        Stored::B(value) => ("B", Place::One(Scalar::Binary(value))),
        Stored::Bool(value) => ("BOOL", Place::One(Scalar::Bool(value))),
        Stored::Null => ("NULL", Place::One(Scalar::Bool(true))),
        Stored::M(entries) => ("M", Place::Item(entries)),
        Stored::L(elements) => ("L", Place::List(elements)),
        Stored::Ss(elements) => ("SS", Place::Set(|member| utf8(member).map(Scalar::Text), elements)),
        Stored::Ns(elements) => ("NS", Place::Set(decimal, elements)),
        Stored::Bs(elements) => ("BS", Place::Set(|member| Ok(Scalar::Binary(member)), elements)),
    })
}

fn decimal(bytes: &[u8]) -> Result<Scalar<'_>, Corrupt> {
    utf8(bytes).map(Scalar::Decimal)
}

fn utf8(bytes: &[u8]) -> Result<&str, Corrupt> {
    std::str::from_utf8(bytes).map_err(|_| Corrupt { what: "text that is not UTF-8", offset: 0 })
}

impl Scalar<'_> {
    /// Applies `read` to the value's text; `None` if it is not a text.
    pub(super) fn with_text<T>(&self, read: impl FnOnce(&str) -> T) -> Option<T> {
        match self {
            Self::Text(text) | Self::Decimal(text) => Some(read(text)),
            Self::Binary(bytes) => Some(read(&STANDARD.encode(bytes))),
            Self::Id(id) => Some(with_written(format_args!("{id:032x}"), read)),
            Self::Position(position) => Some(with_written(format_args!("{position}"), read)),
            Self::Trace(trace) => Some(with_written(format_args!("{trace}"), read)),
            Self::Number(_) | Self::Bool(_) => None,
        }
    }

    /// The value as a JSON number, if it is one.
    pub(super) fn number(&self) -> Option<u64> {
        match self {
            Self::Number(number) => Some(*number),
            Self::Text(_) | Self::Decimal(_) | Self::Binary(_) | Self::Id(_) => None,
            Self::Position(_) | Self::Trace(_) | Self::Bool(_) => None,
        }
    }

    /// The value as a DynamoDB number, if it is one or the text of one. Errors: `Corrupt` if a stored number is
    /// malformed.
    pub(super) fn decimal(&self) -> Result<Option<Number>, Corrupt> {
        match self {
            Self::Decimal(text) => match Number::parse(text) {
                Ok(number) => Ok(Some(number)),
                Err(_) => Err(Corrupt { what: "a malformed number", offset: 0 }),
            },
            Self::Number(number) => Ok(Some(Number::from(*number))),
            Self::Text(_)
            | Self::Binary(_)
            | Self::Id(_)
            | Self::Position(_)
            | Self::Trace(_)
            | Self::Bool(_) => Ok(None),
        }
    }

    /// The value as a boolean, if it is one.
    pub(super) fn bool(&self) -> Option<bool> {
        match self {
            Self::Bool(value) => Some(*value),
            Self::Text(_) | Self::Decimal(_) | Self::Binary(_) | Self::Id(_) => None,
            Self::Position(_) | Self::Trace(_) | Self::Number(_) => None,
        }
    }
}

/// Applies `read` to a short text, which is written without an allocation.
fn with_written<T>(text: fmt::Arguments<'_>, read: impl FnOnce(&str) -> T) -> T {
    let mut written = Cursor::new([0; 55]);
    written.write_fmt(text).expect("a traceparent is the longest, with 55 characters");
    read(std::str::from_utf8(&written.get_ref()[..written.position() as usize]).expect("digits are ASCII"))
}

#[cfg(test)]
#[path = "subject_test.rs"]
pub(super) mod tests;
