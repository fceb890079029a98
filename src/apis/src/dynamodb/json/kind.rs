//! DynamoDB's error texts for JSON of a wrong kind. They depend on where a value is, what it is and what it should be.
//!
//! The texts are AWS's, as the tests of dynalite and others have recorded them. Where no recording exists (nulls,
//! characters outside base64), they are modelled on the others. They name the Java classes behind the service.

use std::fmt;

/// Where a value is. Selects the text for a scalar in place of a structure or collection.
#[derive(Clone, Copy)]
pub(crate) struct Place {
    structure: &'static str,
    collection: &'static str,
}

impl Place {
    /// A member of a structure.
    pub(crate) const FIELD: Self =
        Self { structure: "Unexpected field type", collection: "Unexpected field type" };

    /// An element of a list, or a value of a map. The second text is an accident in AWS's code that its clients see.
    pub(crate) const ELEMENT: Self = Self {
        structure: "Unexpected value type in payload",
        collection: "class sun.reflect.generics.reflectiveObjects.ParameterizedTypeImpl cannot be cast to class \
                     java.lang.Class (sun.reflect.generics.reflectiveObjects.ParameterizedTypeImpl and \
                     java.lang.Class are in module java.base of loader 'bootstrap')",
    };

    /// The place of a map entry that may really be a number (see `NUMBER`): its fault has the text for the map.
    pub(crate) fn of_map(self) -> Self {
        Self { structure: self.collection, ..self }
    }
}

/// The value that was found.
#[derive(Clone, Copy)]
pub(crate) enum Found {
    Null,
    Boolean(bool),
    Numeral(Numeral),
    Text,
    List,
    Map,
}

/// The type that was expected.
pub(crate) enum Wanted {
    /// A simple class, by its name.
    Scalar(&'static str),
    Bytes,
    List,
    /// A map, by its Java class.
    Map(String),
    /// A structure, by its Java class.
    Structure(String),
}

/// DynamoDB's text for a value of a wrong kind.
pub(crate) fn wrong_kind<E: serde::de::Error>(found: Found, wanted: &Wanted, place: Place) -> E {
    let token = match found {
        Found::Map => return E::custom("Start of structure or map found where not expected"),
        Found::List => return E::custom(format_args!("Unrecognized collection type {wanted}")),
        // AWS's text for null is not known; this is its text for scalars.
        Found::Null => return E::custom(place.structure),
        Found::Boolean(true) => "TRUE_VALUE",
        Found::Boolean(false) => "FALSE_VALUE",
        Found::Numeral(Numeral::Integer(_)) => "NUMBER_VALUE",
        Found::Numeral(Numeral::Decimal(_)) => "DECIMAL_VALUE",
        Found::Text => "STRING_VALUE",
    };
    match wanted {
        Wanted::Scalar("Boolean") if matches!(found, Found::Text) => {
            E::custom("Unexpected token received from parser")
        }
        Wanted::Scalar(name) => E::custom(format_args!("{token} cannot be converted to {name}")),
        Wanted::Bytes => E::custom("only base-64-encoded strings are convertible to bytes"),
        Wanted::List | Wanted::Map(_) => E::custom(place.collection),
        Wanted::Structure(_) => E::custom(place.structure),
    }
}

impl fmt::Display for Wanted {
    /// The type as Java displays it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Scalar("Date") => f.write_str("class java.util.Date"),
            Self::Scalar(name) => write!(f, "class java.lang.{name}"),
            Self::Bytes => f.write_str("class java.nio.ByteBuffer"),
            Self::List => f.write_str("java.util.List"),
            Self::Map(class) => f.write_str(class),
            Self::Structure(class) => write!(f, "class {class}"),
        }
    }
}

/// A number in JSON.
#[derive(Clone, Copy)]
pub(crate) enum Numeral {
    Integer(i128),
    /// Written with a point or an exponent.
    Decimal(f64),
}

impl Numeral {
    /// Converts text that serde_json recognized as a number.
    pub(crate) fn of(text: &str) -> Self {
        if text.contains(['.', 'e', 'E']) {
            return Self::Decimal(text.parse().unwrap_or(0.0));
        }
        Self::Integer(text.parse().unwrap_or(if text.starts_with('-') { i128::MIN } else { i128::MAX }))
    }

    /// The number without its fraction, clamped to 64 bits.
    pub(crate) fn integer(self) -> i64 {
        match self {
            Self::Integer(value) => value.clamp(i64::MIN.into(), i64::MAX.into()) as i64,
            Self::Decimal(value) => value as i64,
        }
    }

    /// Converts seconds since 1970 to milliseconds; `None` before 1970.
    pub(crate) fn milliseconds(self) -> Option<u64> {
        match self {
            Self::Integer(seconds) if seconds < 0 => None,
            Self::Integer(seconds) => Some(u64::try_from(seconds).unwrap_or(u64::MAX).saturating_mul(1000)),
            Self::Decimal(seconds) if seconds < 0.0 => None,
            Self::Decimal(seconds) => Some((seconds * 1000.0).round() as u64),
        }
    }
}
