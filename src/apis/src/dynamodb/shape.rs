//! The format of requests of the DynamoDB protocol: structures, their members, and the constraints of each member.
//!
//! Requests are data here, not code. `shapes!` defines the constrained shapes under their names in AWS's service
//! models; `structure!` lists the members of a structure and their shapes. From these lists come the parser (one pass
//! over the text, see `json`) and the check of all constraints.
//!
//! The check finds all violations at once; `violations` words them. Paths consist of member names and list positions
//! from 1.
//!
//! Sources: Smithy, "Constraint traits"; DynamoDB's texts.

pub(super) mod constraints;
pub(super) mod violations;

use std::fmt::{self, Display};

use watertable_core::model::{Error, TableName};

use self::violations::{Rule, Violations};
use super::json::{Attributes, Boolean, FromJson, Integer, List, Long, Map, Slot, Text, Timestamp, Value};

/// What a shape requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Constraint {
    /// Minimum and maximum number of characters, elements or members.
    Length(usize, usize),
    /// Minimum and maximum value.
    Range(i64, i64),
    /// One of these words, in the order in which the service lists them.
    OneOf(&'static [&'static str]),
    /// Minimum and maximum number of characters, each a letter, a digit or one of `_.-`.
    Name(usize, usize),
    /// The name of a table, or its ARN; not empty.
    Table(),
}

/// The regular expression of [`Constraint::Name`], as shown in messages.
pub(super) const NAME_PATTERN: &str = "[a-zA-Z0-9_.-]+";

/// A shape with a constraint; see `shapes`.
pub(super) trait Shape {
    /// Its type in JSON.
    type Value: Measured;
    /// Its constraint.
    const CONSTRAINT: Constraint;
}

/// A value of a constrained shape.
pub(super) struct Shaped<S: Shape>(pub S::Value);

impl<S: Shape<Value: Default>> Default for Shaped<S> {
    fn default() -> Self {
        Self(S::Value::default())
    }
}

impl<S: Shape<Value: FromJson>> FromJson for Shaped<S> {
    fn class() -> String {
        S::Value::class()
    }

    fn slot(&mut self) -> Slot<'_> {
        self.0.slot()
    }
}

impl<S: Shape<Value: fmt::Debug>> fmt::Debug for Shaped<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A value that can have a constraint.
pub(super) trait Measured: Checked {
    /// The number of characters, elements or members.
    fn length(&self) -> usize;
    /// The value as a number.
    fn number(&self) -> i64 {
        0
    }
    /// The value as text.
    fn text(&self) -> &str {
        ""
    }
    /// The value as shown in messages.
    fn shown(&self) -> String;
}

impl Measured for Text {
    fn length(&self) -> usize {
        self.0.chars().count()
    }

    fn text(&self) -> &str {
        &self.0
    }

    fn shown(&self) -> String {
        self.0.clone()
    }
}

macro_rules! measured_numbers {
    ($($number:ty),*) => {
        $(impl Measured for $number {
            fn length(&self) -> usize {
                0
            }

            fn number(&self) -> i64 {
                self.0
            }

            fn shown(&self) -> String {
                self.0.to_string()
            }
        })*
    };
}

measured_numbers!(Integer, Long);

impl<T: Checked> Measured for List<T> {
    fn length(&self) -> usize {
        self.0.len()
    }

    /// DynamoDB shows every element; we show only their number.
    fn shown(&self) -> String {
        if self.0.is_empty() { "[]".to_owned() } else { format!("[{} elements]", self.0.len()) }
    }
}

impl<T: Checked> Measured for Map<T> {
    fn length(&self) -> usize {
        self.0.len()
    }

    fn shown(&self) -> String {
        let keys: Vec<&str> = self.0.keys().map(String::as_str).collect();
        format!("{{{}}}", keys.join(", "))
    }
}

/// The path of a value in a request.
pub(super) struct At<'a> {
    parent: Option<&'a At<'a>>,
    step: Step<'a>,
}

enum Step<'a> {
    Request,
    Member(&'a str),
    Element(usize),
    Key(&'a str),
}

impl At<'_> {
    /// The request itself.
    pub(crate) const REQUEST: At<'static> = At { parent: None, step: Step::Request };

    /// The path of a member of the structure at this path.
    pub(crate) fn member<'a>(&'a self, name: &'a str) -> At<'a> {
        At { parent: Some(self), step: Step::Member(name) }
    }

    /// The innermost member of the path.
    pub(crate) fn last_member(&self) -> &str {
        match (&self.step, self.parent) {
            (Step::Member(name), _) => name,
            (Step::Element(_) | Step::Key(_), Some(parent)) => parent.last_member(),
            (Step::Request | Step::Element(_) | Step::Key(_), _) => "",
        }
    }

    /// The path with members named as in the service's model.
    pub(crate) fn named(&self) -> String {
        self.path(str::to_owned)
    }

    /// The path with members in lower camel case.
    pub(crate) fn place(&self) -> String {
        self.path(|name| name[..1].to_ascii_lowercase() + &name[1..])
    }

    fn path(&self, spell: fn(&str) -> String) -> String {
        let before = self.parent.map(|parent| parent.path(spell)).filter(|parent| !parent.is_empty());
        let before = before.map(|parent| parent + ".").unwrap_or_default();
        match self.step {
            Step::Request => String::new(),
            Step::Member(name) => before + &spell(name),
            Step::Element(at) => format!("{before}{}.member", at + 1),
            Step::Key(key) => format!("{before}{}.member", shortened(key)),
        }
    }
}

/// The beginning of a key of a map. Each violation below it repeats it.
fn shortened(key: &str) -> &str {
    &key[..key.floor_char_boundary(1024)]
}

/// A value that can be checked against its shape.
pub(super) trait Checked {
    /// Adds the violations of this value.
    fn check(&self, at: &At<'_>, violations: &mut Violations);
}

impl<S: Shape> Checked for Shaped<S> {
    fn check(&self, at: &At<'_>, violations: &mut Violations) {
        S::CONSTRAINT.check(&self.0, at, violations);
        self.0.check(at, violations);
    }
}

impl Constraint {
    fn check(self, value: &dyn Measured, at: &At<'_>, violations: &mut Violations) {
        let mut violated =
            |rule, demand: &dyn Display| violations.add(rule, Some(&value.shown()), at, demand);
        match self {
            Constraint::Table() if value.text().is_empty() => {
                violated(Rule::Bound, &"have length greater than or equal to 1");
            }
            Constraint::Table() if TableName::faults(value.text(), value.text().len()).next().is_none() => {}
            Constraint::Table() => violated(Rule::TableName, &""),
            Constraint::Length(min, max) | Constraint::Name(min, max) => {
                let length = value.length();
                if length < min {
                    violated(Rule::Bound, &format_args!("have length greater than or equal to {min}"));
                }
                if length > max {
                    violated(Rule::Bound, &format_args!("have length less than or equal to {max}"));
                }
            }
            Constraint::Range(min, max) => {
                if value.number() < min {
                    violated(Rule::Bound, &format_args!("have value greater than or equal to {min}"));
                }
                if value.number() > max {
                    violated(Rule::Bound, &format_args!("have value less than or equal to {max}"));
                }
            }
            Constraint::OneOf(words) => {
                if !words.contains(&value.text()) {
                    violated(Rule::Word, &format_args!("satisfy enum value set: [{}]", words.join(", ")));
                }
            }
        }
        if let Constraint::Name(..) = self
            && !is_name(value.text())
        {
            violated(Rule::Word, &format_args!("satisfy regular expression pattern: {NAME_PATTERN}"));
        }
    }
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
}

macro_rules! unconstrained {
    ($($leaf:ty),*) => {
        $(impl Checked for $leaf {
            fn check(&self, _: &At<'_>, _: &mut Violations) {}
        })*
    };
}

/// A member of which only the presence is known.
#[derive(Default)]
pub(super) struct Unread;

impl FromJson for Unread {
    fn class() -> String {
        "java.lang.Object".to_owned()
    }

    fn slot(&mut self) -> Slot<'_> {
        Slot::Unread
    }
}

unconstrained!(Boolean, Long, Text, Timestamp, Unread);

impl Checked for Integer {
    fn check(&self, _: &At<'_>, violations: &mut Violations) {
        if !self.1 {
            violations.add_strange();
        }
    }
}

macro_rules! values {
    ($($value:ty),*) => {
        $(impl Checked for $value {
            fn check(&self, _: &At<'_>, violations: &mut Violations) {
                if self.0.as_ref().is_err_and(Error::is_unreadable) {
                    violations.add_strange();
                }
            }
        })*
    };
}

values!(Attributes, Value);

impl<T: Checked> Checked for List<T> {
    fn check(&self, at: &At<'_>, violations: &mut Violations) {
        for (position, element) in self.0.iter().enumerate() {
            element.check(&At { parent: Some(at), step: Step::Element(position) }, violations);
        }
    }
}

impl<T: Checked> Checked for Map<T> {
    fn check(&self, at: &At<'_>, violations: &mut Violations) {
        for (key, value) in &self.0 {
            value.check(&At { parent: Some(at), step: Step::Key(key) }, violations);
        }
    }
}

/// Checks a member of a structure.
pub(super) fn check_member<T: Checked>(
    value: Option<&T>,
    required: bool,
    at: &At<'_>,
    violations: &mut Violations,
) {
    match value {
        Some(value) => value.check(at, violations),
        None if required => violations.add(Rule::Presence, None, at, "not be null"),
        None => {}
    }
}

/// Unwraps a required member of a request that has been checked.
pub(super) fn given<T>(member: Option<T>) -> T {
    member.expect("a required member was checked to be there")
}

/// The text of an optional member.
pub(super) fn optional_word<S: Shape<Value = Text>>(word: &Option<Shaped<S>>) -> Option<&str> {
    word.as_ref().map(|word| word.0.0.as_str())
}

macro_rules! required {
    (required) => {
        true
    };
    (optional) => {
        false
    };
}

/// Defines a structure by the list of its members. A member is `None` if it is absent or null. If a name occurs several
/// times, the last value counts. Unknown members are skipped.
macro_rules! structure {
    ($(#[$doc:meta])* $name:ident { $($field:ident: $wire:literal $need:ident $type:ty,)* }) => {
        $(#[$doc])*
        #[derive(Default)]
        pub(in crate::dynamodb) struct $name {
            $(pub $field: Option<$type>,)*
        }

        impl $crate::dynamodb::shape::Checked for $name {
            fn check(
                &self,
                at: &$crate::dynamodb::shape::At<'_>,
                violations: &mut $crate::dynamodb::shape::violations::Violations,
            ) {
                let _ = (at, &violations); // a structure may have no members
                $($crate::dynamodb::shape::check_member(
                    self.$field.as_ref(),
                    $crate::dynamodb::shape::required!($need),
                    &at.member($wire),
                    violations,
                );)*
            }
        }

        impl $crate::dynamodb::json::Members for $name {
            fn name(&self) -> &'static str {
                stringify!($name)
            }

            fn member(&mut self, name: &str) -> Option<&mut dyn $crate::dynamodb::json::Member> {
                match name {
                    $($wire => Some(&mut self.$field),)*
                    _ => None,
                }
            }
        }
    };
}

/// Defines constrained shapes.
macro_rules! shapes {
    ($($name:ident: $type:ty, $constraint:ident $arguments:tt;)*) => {
        $(
            #[doc = concat!("`", stringify!($name), "`")]
            pub(in crate::dynamodb) struct $name;

            impl $crate::dynamodb::shape::Shape for $name {
                type Value = $type;
                const CONSTRAINT: $crate::dynamodb::shape::Constraint =
                    $crate::dynamodb::shape::Constraint::$constraint $arguments;
            }
        )*
    };
}

pub(super) use {required, shapes, structure};

#[cfg(test)]
#[path = "shape_test.rs"]
mod tests;
