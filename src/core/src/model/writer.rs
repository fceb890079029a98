//! Who has made a change. Only tables that ask for it keep this.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Who has made a change, and in which trace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Writer {
    /// The name of the access key, or its id if it has no name. Other writers have a name in parentheses, which no access key
    /// can have.
    pub name: String,
    /// The `traceparent` header of the request, if it had a valid one.
    pub traceparent: Option<TraceParent>,
}

impl Writer {
    /// The longest name that a log entry can hold.
    pub const NAME_BYTES_MAX: usize = u8::MAX as usize;
    /// The name in the deletions of expired items.
    pub const EXPIRY: &str = "(expiry)";
    /// The name in the writes of an undo.
    pub const UNDO: &str = "(undo)";
    /// The name in the writes of an undo in a table that records no writers. No record shows it. Since format 18.
    pub const UNSHOWN_UNDO: &str = "";
    /// The name in the writes of a trigger to its failure table.
    pub const TRIGGER: &str = "(trigger)";

    /// Whether an undo has made the change.
    pub fn is_undo(&self) -> bool {
        [Self::UNDO, Self::UNSHOWN_UNDO].contains(&self.name.as_str())
    }

    /// Whether records show it.
    pub fn is_shown(&self) -> bool {
        self.name != Self::UNSHOWN_UNDO
    }

    /// A writer outside of any trace.
    pub fn named(name: &str) -> Self {
        Self { name: name.to_owned(), traceparent: None }
    }
}

/// The value of a `traceparent` header: the trace's id (16 bytes), the parent's id (8 bytes) and the flags (1 byte).
///
/// Source: W3C Trace Context, 3.2.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceParent(pub [u8; TraceParent::BYTES]);

impl TraceParent {
    /// Its length in a log entry.
    pub const BYTES: usize = 25;

    /// Parses a header. `None`: it is invalid, and the standard says to ignore it.
    pub fn parse(header: &str) -> Option<Self> {
        let mut fields = header.split('-');
        let [version] = hex_bytes(fields.next()?)?;
        let trace: [u8; 16] = hex_bytes(fields.next()?)?;
        let parent: [u8; 8] = hex_bytes(fields.next()?)?;
        let flags: [u8; 1] = hex_bytes(fields.next()?)?;
        // Only later versions may have further fields.
        let is_valid_version = version != 0xff && (version > 0 || fields.next().is_none());
        if !is_valid_version || trace == [0; 16] || parent == [0; 8] {
            return None;
        }
        [&trace[..], &parent, &flags].concat().try_into().ok().map(Self)
    }
}

/// Parses exactly `N` bytes in lower-case hexadecimal digits.
fn hex_bytes<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    base16ct::lower::decode(text, &mut bytes).ok()?.try_into().ok()
}

impl fmt::Display for TraceParent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("00")?;
        for field in [&self.0[..16], &self.0[16..24], &self.0[24..]] {
            f.write_str("-")?;
            field.iter().try_for_each(|byte| write!(f, "{byte:02x}"))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: &str = "00-0123456789abcdef0011223344556677-00aabbccddeeff01-01";

    fn parsed(header: &str) -> Option<String> {
        TraceParent::parse(header).map(|parent| parent.to_string())
    }

    #[test]
    fn a_valid_header_comes_back_as_it_was() {
        assert_eq!(parsed(HEADER).as_deref(), Some(HEADER));
    }

    #[test]
    fn a_later_version_is_read_as_far_as_it_is_known() {
        assert_eq!(parsed(&format!("07{}-more", &HEADER[2..])).as_deref(), Some(HEADER));
    }

    #[test]
    fn an_invalid_header_is_ignored() {
        let invalid = [
            String::new(),
            HEADER.to_uppercase(),
            HEADER[..54].to_owned(),
            format!("{HEADER}-more"),
            format!("ff{}", &HEADER[2..]),
            HEADER.replace("0123456789abcdef0011223344556677", &"0".repeat(32)),
            HEADER.replace("00aabbccddeeff01", &"0".repeat(16)),
            HEADER.replace("-01", "-+1"),
        ];
        for header in invalid {
            assert_eq!(parsed(&header), None, "{header}");
        }
    }
}
