//! Texts of policies, with wildcards (`*`, `?`) and variables (`${aws:username}`).

use super::{PolicyError, User};

/// A text to be matched. What a variable stands for is never a wildcard.
#[derive(Clone, Debug)]
pub(super) struct Pattern(Vec<Part>);

#[derive(Clone, Debug, PartialEq)]
enum Part {
    Text(String),
    UserName,
    UserId,
    /// `?`
    One,
    /// `*`
    Any,
}

impl Pattern {
    /// Parses a text; without `has_wildcards`, `*` and `?` are ordinary characters.
    pub(crate) fn parse(text: &str, has_wildcards: bool) -> Result<Self, PolicyError> {
        let (mut parts, mut rest) = (Vec::new(), text);
        while let Some(first) = rest.chars().next() {
            let variable = rest.strip_prefix("${").and_then(|rest| rest.split_once('}'));
            rest = variable.map_or(&rest[first.len_utf8()..], |(_, behind)| behind);
            let part = match (variable, first) {
                (Some(("aws:username", _)), _) => Part::UserName,
                (Some(("aws:userid", _)), _) => Part::UserId,
                (Some((sign @ ("*" | "?" | "$"), _)), _) => Part::Text(sign.to_owned()),
                (Some((other, _)), _) => {
                    return Err(PolicyError(format!(
                        "the variable ${{{other}}} is not supported; aws:username and aws:userid are"
                    )));
                }
                (None, '*') if has_wildcards => Part::Any,
                (None, '?') if has_wildcards => Part::One,
                (None, _) => Part::Text(first.to_string()),
            };
            match (parts.last_mut(), part) {
                (Some(Part::Text(before)), Part::Text(more)) => before.push_str(&more),
                (_, part) => parts.push(part),
            }
        }
        Ok(Self(parts))
    }

    /// Parses the pattern of an ARN. A cluster has one partition, region and account, so those in a policy written for AWS
    /// are replaced by them.
    pub(crate) fn of_arn(text: &str) -> Result<Self, PolicyError> {
        let mut fields: Vec<&str> = text.splitn(6, ':').collect();
        let is_arn = fields[0] == "arn" && (fields.len() == 6 || text.ends_with('*'));
        if text != "*" && !is_arn {
            return Err(PolicyError(format!("`{text}` is neither an ARN nor *")));
        }
        let region = if fields.get(2) == Some(&"iam") { "" } else { crate::stream::REGION };
        let (region, account) =
            if fields.get(2) == Some(&"s3") { ("", "") } else { (region, "000000000000") };
        for (at, own) in [(1, "aws"), (3, region), (4, account)] {
            if at + 1 < fields.len() {
                fields[at] = own;
            }
        }
        Self::parse(&fields.join(":"), true)
    }

    /// Whether it matches the whole text. Takes at most as many steps as the product of both lengths.
    pub(crate) fn matches(&self, text: &str, user: User<'_>) -> bool {
        let behind_one = |text| str::strip_prefix(text, |_| true);
        let (mut at, mut rest) = (0, text);
        // The part behind the last `*`, and the text that this `*` has not taken.
        let mut retry = None;
        loop {
            let matched = match self.0.get(at) {
                None if rest.is_empty() => return true,
                None => None,
                Some(Part::Any) => {
                    retry = Some((at + 1, rest));
                    Some(rest)
                }
                Some(Part::One) => behind_one(rest),
                Some(Part::Text(part)) => rest.strip_prefix(part.as_str()),
                Some(Part::UserName) => rest.strip_prefix(user.name),
                Some(Part::UserId) => rest.strip_prefix(user.id),
            };
            if let Some(behind) = matched {
                (at, rest) = (at + 1, behind);
                continue;
            }
            retry = retry.and_then(|(at, rest)| Some((at, behind_one(rest)?)));
            let Some(again) = retry else { return false };
            (at, rest) = again;
        }
    }
}
