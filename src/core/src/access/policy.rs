//! Policies in IAM's JSON, and their evaluation. Source: IAM User Guide, "Policy evaluation logic", within one account.

use std::{fmt, str::FromStr, sync::Arc};

use serde::{
    Deserialize, Deserializer, Serialize,
    de::{self, MapAccess, SeqAccess, Visitor},
};

use super::error::PolicyError;
use super::{Detail, Request, User, condition::Condition, pattern::Pattern};

/// Longest policy, bytes: DynamoDB's limit for those of tables.
const BYTES_MAX: usize = 20 * 1024;

/// A name that no key has, so that only a wildcard matches it.
pub(super) const ANYONE: &str = "(anyone)";

/// A parsed policy. Stored as its text; cheap to clone.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Policy {
    text: Arc<str>,
    statements: Arc<[Statement]>,
}

/// What a policy belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PolicyKind {
    /// An access key. No statement has a `Principal`.
    Identity,
    /// A table or a stream. Each statement has a `Principal`.
    Resource,
}

/// Why a request is denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denial {
    /// No statement allows it.
    Implicit,
    /// A statement denies it.
    Explicit(PolicyKind),
}

impl Denial {
    /// DynamoDB's message.
    pub fn message(self, request: &Request<'_>) -> String {
        let Request { user, action, resource, .. } = request;
        let why = match self {
            Self::Implicit => &format!("because no identity-based policy allows the {action} action"),
            Self::Explicit(PolicyKind::Identity) => "with an explicit deny in an identity-based policy",
            Self::Explicit(PolicyKind::Resource) => "with an explicit deny in a resource-based policy",
        };
        format!("User: {} is not authorized to perform: {action} on resource: {resource} {why}", user.arn())
    }
}

/// Evaluates the policies of an access key and of a resource: a Deny in either wins, otherwise an Allow in either is
/// enough. A key without a policy is allowed everything.
pub fn decide(
    of_key: Option<&Policy>,
    of_resource: Option<&Policy>,
    request: &Request<'_>,
) -> Result<(), Denial> {
    let action = request.action.to_ascii_lowercase();
    let mut is_allowed = of_key.is_none();
    for (policy, kind) in [(of_key, PolicyKind::Identity), (of_resource, PolicyKind::Resource)] {
        let statements = policy.into_iter().flat_map(|policy| policy.statements.iter());
        for statement in statements.filter(|statement| statement.applies(&action, request)) {
            if !statement.allows {
                return Err(Denial::Explicit(kind));
            }
            is_allowed = true;
        }
    }
    if is_allowed { Ok(()) } else { Err(Denial::Implicit) }
}

/// Evaluates a key's policy for an action of S3 on a bucket. A policy limits buckets only if it names such an action or a bucket,
/// and only to what it allows if it allows one.
pub fn decide_for_bucket(of_key: Option<&Policy>, request: &Request<'_>) -> Result<(), Denial> {
    let statements = of_key.into_iter().flat_map(|policy| policy.statements.iter());
    let names_s3 = |it: &&Statement| {
        it.actions.texts.iter().any(|text| text.to_ascii_lowercase().starts_with("s3:"))
            || it.resources.texts.iter().any(|text| text.split(':').nth(2) == Some("s3"))
    };
    let effects: Vec<bool> = statements.filter(names_s3).map(|statement| statement.allows).collect();
    match decide(of_key, None, request) {
        Err(_) if effects.is_empty() => Ok(()),
        Err(Denial::Implicit) if !effects.contains(&true) => Ok(()),
        decided => decided,
    }
}

impl Policy {
    /// Parses a policy for a key or a resource.
    pub fn parse(text: &str, kind: PolicyKind) -> Result<Self, PolicyError> {
        let policy: Self = text.parse()?;
        let named = policy.statements.iter().filter(|statement| statement.principals.is_some()).count();
        match kind {
            PolicyKind::Identity if named > 0 => invalid("the policy of an access key has no Principal"),
            PolicyKind::Resource if named < policy.statements.len() => {
                invalid("Missing required field Principal")
            }
            PolicyKind::Identity | PolicyKind::Resource => Ok(policy),
        }
    }

    /// Whether one of its statements is a Deny.
    pub fn has_denial(&self) -> bool {
        self.statements.iter().any(|statement| !statement.allows)
    }

    /// The actions that its statements name, as they are written.
    pub fn actions(&self) -> impl Iterator<Item = &str> {
        self.statements.iter().flat_map(|statement| &statement.actions.texts).map(String::as_str)
    }

    /// Whether it allows something to everyone: to the principal `*`, without a condition on who asks or from where.
    pub fn is_public(&self) -> bool {
        let anyone = User { id: ANYONE, name: ANYONE };
        let is_public = |statement: &Statement| {
            let names_anyone =
                statement.principals.iter().flatten().any(|it| it.matches(&anyone.arn(), anyone));
            statement.allows && names_anyone && !statement.conditions.iter().any(Condition::limits_callers)
        };
        self.statements.iter().any(is_public)
    }

    /// Whether a statement allows a user some action on a resource, under any conditions, and none always denies all of them.
    pub fn allows_some_action_on(&self, resource: &str, user: User<'_>) -> bool {
        let covers = |Choice { patterns, is_negated, .. }: &Choice| {
            patterns.iter().any(|pattern| pattern.matches(resource, user)) != *is_negated
        };
        let covering = || self.statements.iter().filter(|statement| covers(&statement.resources));
        let denies_all = |Statement { allows, actions, conditions, .. }: &Statement| {
            !allows && conditions.is_empty() && !actions.is_negated && actions.texts == ["*"]
        };
        covering().any(|statement| statement.allows) && !covering().any(denies_all)
    }

    /// The text, as it was given.
    pub fn text(&self) -> &str {
        &self.text
    }
}

impl FromStr for Policy {
    type Err = PolicyError;

    fn from_str(text: &str) -> Result<Self, PolicyError> {
        if text.len() > BYTES_MAX {
            return invalid(format!("it has {} bytes, at most {BYTES_MAX} are allowed", text.len()));
        }
        let document: Json = serde_json::from_str(text).map_err(|error| PolicyError(error.to_string()))?;
        document.has_only("a policy", &["Version", "Id", "Statement"])?;
        if document.get("Version").is_some_and(|it| !matches!(it.text(), Some("2012-10-17" | "2008-10-17"))) {
            return invalid("Version must be 2012-10-17");
        }
        let statements = document.get("Statement").map_or(&[][..], Json::each);
        if statements.is_empty() {
            return invalid("it has no Statement");
        }
        let has_variables = document.get("Version").and_then(Json::text) == Some("2012-10-17");
        let parse = |(statement, number): (&Json, usize)| {
            // Unknown variables are refused in every version: older nodes could not read such a policy.
            Statement::parse(statement)
                .and_then(
                    |parsed| if has_variables { Ok(parsed) } else { Statement::parse(&statement.literal()) },
                )
                .or_else(|PolicyError(why)| invalid(format!("statement {number}: {why}")))
        };
        let statements = statements.iter().zip(1..).map(parse).collect::<Result<_, _>>()?;
        Ok(Self { text: text.into(), statements })
    }
}

impl TryFrom<String> for Policy {
    type Error = PolicyError;

    fn try_from(text: String) -> Result<Self, PolicyError> {
        text.parse()
    }
}

impl From<Policy> for String {
    fn from(policy: Policy) -> Self {
        policy.text().to_owned()
    }
}

impl PartialEq for Policy {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Policy {}

fn invalid<T>(why: impl Into<String>) -> Result<T, PolicyError> {
    Err(PolicyError(why.into()))
}

#[derive(Debug)]
struct Statement {
    allows: bool,
    /// Patterns of the ARNs of users.
    principals: Option<Vec<Pattern>>,
    /// In lower case.
    actions: Choice,
    resources: Choice,
    conditions: Vec<Condition>,
}

/// `Action` or `NotAction`; `Resource` or `NotResource`.
#[derive(Debug)]
struct Choice {
    texts: Vec<String>,
    patterns: Vec<Pattern>,
    is_negated: bool,
}

impl Statement {
    fn parse(json: &Json) -> Result<Self, PolicyError> {
        let members =
            ["Sid", "Effect", "Principal", "Action", "NotAction", "Resource", "NotResource", "Condition"];
        json.has_only("a statement", &members)?;
        let allows = match json.get("Effect").and_then(Json::text) {
            Some("Allow") => true,
            Some("Deny") => false,
            _ => return invalid("Effect must be Allow or Deny"),
        };
        let mut conditions = Vec::new();
        for (operator, keys) in json.get("Condition").map_or(Ok(&[][..]), |all| all.members("Condition"))? {
            for (key, values) in keys.members(operator)? {
                conditions.push(Condition::parse(operator, key, &values.texts(key)?)?);
            }
        }
        Ok(Self {
            allows,
            principals: json.get("Principal").map(|json| principals(json, allows)).transpose()?,
            actions: Choice::parse(json, "Action", action)?,
            resources: Choice::parse(json, "Resource", Pattern::of_arn)?,
            conditions,
        })
    }

    /// `action`: that of the request, in lower case.
    fn applies(&self, action: &str, request: &Request<'_>) -> bool {
        let any = |patterns: &[Pattern], text: &str| patterns.iter().any(|it| it.matches(text, request.user));
        let holds_if_unknown =
            if matches!(request.detail, Detail::Search) { !self.allows } else { self.allows };
        any(&self.actions.patterns, action) != self.actions.is_negated
            && any(&self.resources.patterns, request.resource) != self.resources.is_negated
            && self.principals.as_ref().is_none_or(|principals| any(principals, &request.user.arn()))
            && self.conditions.iter().all(|condition| condition.holds(request).unwrap_or(holds_if_unknown))
    }
}

impl Choice {
    fn parse(
        statement: &Json,
        name: &str,
        parse: fn(&str) -> Result<Pattern, PolicyError>,
    ) -> Result<Self, PolicyError> {
        let (json, is_negated) = match (statement.get(name), statement.get(&format!("Not{name}"))) {
            (Some(json), None) => (json, false),
            (None, Some(json)) => (json, true),
            _ => return invalid(format!("it needs either {name} or Not{name}")),
        };
        let texts = json.texts(name)?;
        let patterns = texts.iter().map(|text| parse(text)).collect::<Result<_, _>>()?;
        Ok(Self { texts, patterns, is_negated })
    }
}

fn action(text: &str) -> Result<Pattern, PolicyError> {
    if text != "*" && !text.contains(':') {
        return invalid(format!("the action `{text}` lacks its service, as in dynamodb:GetItem"));
    }
    Pattern::parse(&text.to_ascii_lowercase(), true)
}

/// The users that a `Principal` names. As in AWS, a Deny for an account holds for all its users, while an Allow for it
/// leaves the decision to their own policies. Services never ask here.
fn principals(json: &Json, allows: bool) -> Result<Vec<Pattern>, PolicyError> {
    if json.text() == Some("*") {
        return Ok(vec![Pattern::of_arn("*")?]);
    }
    json.has_only("Principal", &["AWS", "Service"])?;
    let named = json.get("AWS").map(|json| json.texts("AWS")).transpose()?.unwrap_or_default();
    let is_account = |text: &str| text.ends_with(":root") || text.bytes().all(|byte| byte.is_ascii_digit());
    let users = named.iter().filter(|text| !allows || !is_account(text));
    users.map(|text| Pattern::of_arn(if is_account(text) { "*" } else { text })).collect()
}

/// JSON in which no member occurs twice: otherwise a second `StringEquals` would silently replace the first.
enum Json {
    Text(String),
    List(Vec<Json>),
    Object(Vec<(String, Json)>),
}

impl Json {
    fn text(&self) -> Option<&str> {
        if let Self::Text(text) = self { Some(text) } else { None }
    }

    /// The same with texts in which `${` begins no variable, as in policies without the version 2012-10-17. Source: IAM User
    /// Guide, "IAM JSON policy elements: Version".
    fn literal(&self) -> Self {
        match self {
            Self::Text(text) => Self::Text(text.replace("${", "${$}{")),
            Self::List(list) => Self::List(list.iter().map(Self::literal).collect()),
            Self::Object(members) => {
                Self::Object(members.iter().map(|(name, value)| (name.clone(), value.literal())).collect())
            }
        }
    }

    /// The elements of a list, or else the value itself.
    fn each(&self) -> &[Self] {
        if let Self::List(list) = self { list } else { std::slice::from_ref(self) }
    }

    fn texts(&self, what: &str) -> Result<Vec<String>, PolicyError> {
        let texts: Option<Vec<_>> = self.each().iter().map(|it| it.text().map(str::to_owned)).collect();
        let wrong = || PolicyError(format!("{what} must be a string, or a list of one or more strings"));
        texts.filter(|texts| !texts.is_empty()).ok_or_else(wrong)
    }

    fn members(&self, what: &str) -> Result<&[(String, Self)], PolicyError> {
        if let Self::Object(members) = self {
            Ok(members)
        } else {
            invalid(format!("{what} must be an object"))
        }
    }

    fn get(&self, name: &str) -> Option<&Self> {
        self.members(name).ok()?.iter().find(|(known, _)| known == name).map(|(_, value)| value)
    }

    fn has_only(&self, what: &str, known: &[&str]) -> Result<(), PolicyError> {
        match self.members(what)?.iter().find(|(name, _)| !known.contains(&name.as_str())) {
            Some((name, _)) => invalid(format!("{name} is not supported; {what} has {}", known.join(", "))),
            None => Ok(()),
        }
    }
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(JsonVisitor)
    }
}

struct JsonVisitor;

impl<'de> Visitor<'de> for JsonVisitor {
    type Value = Json;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string, a list or an object")
    }

    fn visit_str<E>(self, text: &str) -> Result<Json, E> {
        Ok(Json::Text(text.to_owned()))
    }

    fn visit_bool<E>(self, value: bool) -> Result<Json, E> {
        Ok(Json::Text(value.to_string()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Json, A::Error> {
        std::iter::from_fn(|| list.next_element().transpose()).collect::<Result<_, _>>().map(Json::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Json, A::Error> {
        let mut members: Vec<(String, Json)> = Vec::new();
        while let Some((name, value)) = map.next_entry()? {
            if members.iter().any(|(known, _)| *known == name) {
                return Err(de::Error::custom(format!("{name} occurs twice")));
            }
            members.push((name, value));
        }
        Ok(Json::Object(members))
    }
}
