//! The conditions of a policy's statements. Source: IAM User Guide, "IAM JSON policy elements: Condition operators".

use core::net::IpAddr;

use ipnet::IpNet;

use super::{Detail, PolicyError, Request, User, pattern::Pattern, policy::ANYONE};

/// As in AWS, a range of addresses with a shorter prefix counts as everyone.
const PRIVATE_PREFIX_BITS_MIN: u8 = 8;

/// One operator with one key, and the values to compare it with.
#[derive(Clone, Debug)]
pub(super) struct Condition {
    key: Key,
    test: Test,
    is_negated: bool,
    /// Whether all values of the request must pass, or one is enough.
    is_for_all: bool,
    /// The result for a request without the key.
    if_absent: bool,
}

#[derive(Clone, Debug)]
enum Test {
    Matches(Vec<Pattern>),
    Within(Vec<IpNet>),
    /// The result for any value: only whether the key is absent counts.
    Fixed(bool),
}

#[derive(Clone, Copy, Debug)]
enum Key {
    LeadingKeys,
    Attributes,
    Select,
    ReturnValues,
    EnclosingOperation,
    FullTableScan,
    SourceIp,
    SecureTransport,
    PrincipalArn,
    UserName,
    UserId,
}

const KEYS: [(&str, Key); 11] = [
    ("dynamodb:LeadingKeys", Key::LeadingKeys),
    ("dynamodb:Attributes", Key::Attributes),
    ("dynamodb:Select", Key::Select),
    ("dynamodb:ReturnValues", Key::ReturnValues),
    ("dynamodb:EnclosingOperation", Key::EnclosingOperation),
    ("dynamodb:FullTableScan", Key::FullTableScan),
    ("aws:SourceIp", Key::SourceIp),
    ("aws:SecureTransport", Key::SecureTransport),
    ("aws:PrincipalArn", Key::PrincipalArn),
    ("aws:username", Key::UserName),
    ("aws:userid", Key::UserId),
];

impl Key {
    fn parse(name: &str) -> Result<Self, PolicyError> {
        let found = KEYS.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
        found.map(|(_, key)| *key).ok_or_else(|| {
            let known = KEYS.map(|(known, _)| known).join(", ");
            PolicyError(format!("the condition key {name} is not supported; these are: {known}"))
        })
    }

    /// Its values in a request; `None`: they are not known.
    fn values(self, request: &Request<'_>) -> Option<Vec<String>> {
        let word = |word: Option<&str>| word.into_iter().map(str::to_owned).collect();
        Some(match (self, request.detail) {
            (Self::SourceIp, _) => request.source.iter().map(IpAddr::to_string).collect(),
            (Self::SecureTransport, _) => vec![request.is_secure.to_string()],
            (Self::PrincipalArn, _) => vec![request.user.arn()],
            (Self::UserName, _) => vec![request.user.name.to_owned()],
            (Self::UserId, _) => vec![request.user.id.to_owned()],
            (_, Detail::Pending) => return None,
            (Self::LeadingKeys | Self::Attributes | Self::Select, Detail::Search) => return None,
            (_, Detail::Nothing | Detail::Search) => Vec::new(),
            (Self::LeadingKeys, Detail::Items(items)) => items.leading_keys.clone(),
            (Self::Attributes, Detail::Items(items)) => items.attributes.clone(),
            (Self::Select, Detail::Items(items)) => word(items.select),
            (Self::ReturnValues, Detail::Items(items)) => word(items.returns),
            (Self::EnclosingOperation, Detail::Items(items)) => word(items.enclosing),
            (Self::FullTableScan, Detail::Items(items)) => vec![items.is_scan.to_string()],
        })
    }
}

impl Condition {
    /// Whether only certain users or addresses fulfil it.
    pub(super) fn limits_callers(&self) -> bool {
        let is_of_caller =
            matches!(self.key, Key::SourceIp | Key::PrincipalArn | Key::UserName | Key::UserId);
        let is_open = match &self.test {
            Test::Matches(patterns) => {
                let anyone = User { id: ANYONE, name: ANYONE };
                let text =
                    if matches!(self.key, Key::PrincipalArn) { anyone.arn() } else { ANYONE.to_owned() };
                patterns.iter().any(|pattern| pattern.matches(&text, anyone))
            }
            Test::Within(networks) => {
                networks.iter().any(|network| network.prefix_len() < PRIVATE_PREFIX_BITS_MIN)
            }
            Test::Fixed(_) => true,
        };
        is_of_caller && !self.is_negated && !is_open
    }

    pub(crate) fn parse(operator: &str, key: &str, values: &[String]) -> Result<Self, PolicyError> {
        let unknown = || PolicyError(format!("the condition operator {operator} is not supported"));
        let (set, name) = operator.split_once(':').unwrap_or(("", operator));
        let (name, if_exists) = name.strip_suffix("IfExists").map_or((name, false), |name| (name, true));
        let is_negated = name.contains("Not");
        let is_for_all = match set {
            "" => is_negated,
            "ForAllValues" => true,
            "ForAnyValue" => false,
            _ => return Err(unknown()),
        };
        let mut if_absent = if_exists || is_for_all;
        let patterns = |parse: fn(&str) -> Result<Pattern, PolicyError>| {
            values.iter().map(|value| parse(value)).collect::<Result<_, _>>().map(Test::Matches)
        };
        let test = match name {
            "StringEquals" | "StringNotEquals" => patterns(|value| Pattern::parse(value, false))?,
            "StringLike" | "StringNotLike" => patterns(|value| Pattern::parse(value, true))?,
            "ArnEquals" | "ArnLike" | "ArnNotEquals" | "ArnNotLike" => patterns(Pattern::of_arn)?,
            "Bool" => patterns(|value| Pattern::parse(&boolean(value)?.to_string(), false))?,
            "IpAddress" | "NotIpAddress" => {
                Test::Within(values.iter().map(|value| network(value)).collect::<Result<_, _>>()?)
            }
            "Null" if name == operator => {
                if_absent = boolean(&values.join(", "))?;
                Test::Fixed(!if_absent)
            }
            _ => return Err(unknown()),
        };
        Ok(Self { key: Key::parse(key)?, test, is_negated, is_for_all, if_absent })
    }

    /// Whether it holds; `None`: that depends on details that are not known.
    pub(crate) fn holds(&self, request: &Request<'_>) -> Option<bool> {
        let values = self.key.values(request)?;
        let passes = |value: &String| {
            let is_met = match &self.test {
                Test::Matches(patterns) => {
                    patterns.iter().any(|pattern| pattern.matches(value, request.user))
                }
                Test::Within(networks) => value
                    .parse()
                    .is_ok_and(|address: IpAddr| networks.iter().any(|network| network.contains(&address))),
                Test::Fixed(result) => *result,
            };
            is_met != self.is_negated
        };
        Some(match self.is_for_all {
            _ if values.is_empty() => self.if_absent,
            true => values.iter().all(passes),
            false => values.iter().any(passes),
        })
    }
}

fn boolean(text: &str) -> Result<bool, PolicyError> {
    text.to_ascii_lowercase().parse().map_err(|_| PolicyError(format!("`{text}` is neither true nor false")))
}

fn network(text: &str) -> Result<IpNet, PolicyError> {
    let parsed = text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from));
    parsed.ok_or_else(|| {
        PolicyError(format!("`{text}` is neither an IP address nor a range such as 10.0.0.0/8"))
    })
}
