//! The headers that a trigger adds to the calls of its function. Their values are secrets.

use std::collections::BTreeMap;

use super::{Secret, SettingsError};

/// Our limits: servers commonly refuse more than 16 KiB.
const HEADERS_MAX: usize = 20;
const BYTES_MAX: usize = 8192;
/// The beginnings of the names that frame a request, or that the node sets.
const RESERVED: [&str; 13] = [
    "accept-encoding:",
    "connection:",
    "content-encoding:",
    "content-length:",
    "expect:",
    "host:",
    "te:",
    "trailer:",
    "transfer-encoding:",
    "upgrade:",
    "x-amz-client-context:",
    "x-amz-invocation-type:",
    "x-watertable-",
];

/// Values by their names in lower case.
pub type Headers = BTreeMap<String, Secret>;

/// Parses lines of `Name: value`. No error quotes what may be a value.
pub fn parse_headers(lines: &[String]) -> Result<Headers, SettingsError> {
    let invalid = |why: String| Err(SettingsError::Invalid(why));
    if lines.len() > HEADERS_MAX || lines.iter().map(String::len).sum::<usize>() > BYTES_MAX {
        return invalid(format!(
            "a trigger has at most {HEADERS_MAX} headers, of {BYTES_MAX} bytes together"
        ));
    }
    let is_name = |name: &str| {
        !name.is_empty() && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_.".contains(&it))
    };
    let mut headers = Headers::new();
    for line in lines {
        let Some((name, value)) = line.split_once(':').filter(|(name, _)| is_name(name)) else {
            return invalid(
                "a header is \"Name: value\", with letters, digits and -_. in its name".to_owned(),
            );
        };
        let name = name.to_ascii_lowercase();
        let value = value.trim_ascii();
        if RESERVED.iter().any(|reserved| format!("{name}:").starts_with(reserved)) {
            return invalid(format!("the header {name} cannot be set"));
        } else if value.is_empty() || !value.bytes().all(|it| it == b' ' || it.is_ascii_graphic()) {
            return invalid(format!(
                "the header {name} needs a value of visible ASCII characters and spaces"
            ));
        } else if headers.insert(name.clone(), Secret(value.to_owned())).is_some() {
            return invalid(format!("the header {name} is given twice"));
        }
    }
    Ok(headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_header_is_refused_without_its_value() {
        let parse = |lines: &[&str]| parse_headers(&Vec::from_iter(lines.iter().map(ToString::to_string)));
        assert_eq!(parse(&["Tenant:  a: b \r"]).unwrap()["tenant"].0, "a: b");
        for bad in [
            "hunter",
            "Basic hunter:2",
            "Host: hunter",
            "X-Watertable-Batch: hunter",
            "B: hunter\r\nC: d",
            "a: hunter",
            "B:",
        ] {
            assert!(!parse(&["A: 1", bad]).unwrap_err().to_string().contains("hunter"), "{bad}");
        }
    }
}
