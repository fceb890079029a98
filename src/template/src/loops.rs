//! Unrolls `Fn::ForEach`. Source: AWS CloudFormation Template Reference, "Fn::ForEach".

use serde_json::Value;

use crate::{
    Fault,
    document::{Kind, Members, Node},
    evaluate::Scope,
    is_of_interest,
};

const PREFIX: &str = "Fn::ForEach::";

pub(crate) fn is_loop(name: &str) -> bool {
    name.starts_with(PREFIX)
}

/// The template without the loops that tables and triggers may need. A loop that cannot be unrolled stays if it makes neither:
/// whatever needs it then fails by its name.
pub(crate) fn unroll_template(scope: &Scope<'_>) -> Result<Node, Fault> {
    let section = |(name, section): &(String, Node)| {
        let is_unrolled = ["Conditions", "Resources"].contains(&&**name);
        Ok((name.clone(), if is_unrolled { unroll(scope, section, false)? } else { section.clone() }))
    };
    Ok(Node {
        line: scope.root.line,
        kind: Kind::Map(scope.root.members().iter().map(section).collect::<Result<_, _>>()?),
    })
}

pub(crate) fn has_loops(node: &Node) -> bool {
    node.members().iter().any(|(name, value)| is_loop(name) || has_loops(value))
        || node.elements().iter().any(has_loops)
}

fn makes_tables_or_triggers(node: &Node) -> bool {
    is_of_interest(node)
        || node.members().iter().map(|(_, value)| value).chain(node.elements()).any(makes_tables_or_triggers)
}

/// `is_needed`: whether the node is part of a table or a trigger.
fn unroll(scope: &Scope<'_>, node: &Node, is_needed: bool) -> Result<Node, Fault> {
    let is_needed = is_needed || is_of_interest(node);
    let kind = match &node.kind {
        Kind::List(elements) => {
            Kind::List(elements.iter().map(|it| unroll(scope, it, is_needed)).collect::<Result<_, _>>()?)
        }
        Kind::Map(given) => {
            let mut members = Members::default();
            let mut twice = Vec::new();
            for (name, value) in given {
                let made = match is_loop(name).then(|| passes(scope, value, is_needed)) {
                    Some(Ok(made)) => made,
                    Some(Err(fault)) if is_needed || makes_tables_or_triggers(value) => return Err(fault),
                    Some(Err(_)) => vec![(name.clone(), value.clone())],
                    None => vec![(name.clone(), unroll(scope, value, is_needed)?)],
                };
                made.into_iter().for_each(|(name, value)| members.insert(name, value, &mut twice));
            }
            if let Some(fault) = twice.pop() {
                return Err(Fault { message: "a loop makes a name that exists already".to_owned(), ..fault });
            }
            members.into_kind()
        }
        other => other.clone(),
    };
    Ok(Node { line: node.line, kind })
}

/// The members that a loop stands for.
fn passes(scope: &Scope<'_>, node: &Node, is_needed: bool) -> Result<Vec<(String, Node)>, Fault> {
    let wrong = || node.fault("Fn::ForEach takes a name, a list of texts, and a map");
    let [identifier, collection, body] = node.elements() else { return Err(wrong()) };
    let identifier = scope.text(identifier)?;
    let mut made = Vec::new();
    for element in scope.list(collection)? {
        let Value::String(element) = element else { return Err(wrong()) };
        let pass = Pass { scope, identifier: &identifier, element: &element };
        let Kind::Map(members) = unroll(scope, &pass.apply(body, false)?, is_needed)?.kind else {
            return Err(wrong());
        };
        made.extend(members);
    }
    Ok(made)
}

/// One pass of a loop.
struct Pass<'a> {
    scope: &'a Scope<'a>,
    identifier: &'a str,
    element: &'a str,
}

impl Pass<'_> {
    fn substitute(&self, text: &str, at: &Node) -> Result<String, Fault> {
        let (whole, alphanumeric) =
            (format!("${{{}}}", self.identifier), format!("&{{{}}}", self.identifier));
        let count = text.matches(&whole).count() + text.matches(&alphanumeric).count();
        self.scope.spend(at, text.len() + count * self.element.len())?;
        let text =
            text.replace(&alphanumeric, &self.element.replace(|it: char| !it.is_ascii_alphanumeric(), ""));
        Ok(text.replace(&whole, self.element))
    }

    /// Puts the element into keys, references and the texts of `Fn::Sub`. `is_substituted`: the node is such a text.
    fn apply(&self, node: &Node, is_substituted: bool) -> Result<Node, Fault> {
        self.scope.spend(node, 128 + node.text().map_or(0, str::len))?;
        let kind = match &node.kind {
            Kind::Text(text) if is_substituted => Kind::Text(self.substitute(text, node)?),
            Kind::Map(members)
                if members.len() == 1 && node.get("Ref").and_then(Node::text) == Some(self.identifier) =>
            {
                self.scope.spend(node, self.element.len())?;
                Kind::Text(self.element.to_owned())
            }
            Kind::Map(members) => {
                let member = |(name, value): &(String, Node)| {
                    Ok((self.substitute(name, value)?, self.apply(value, name == "Fn::Sub")?))
                };
                Kind::Map(members.iter().map(member).collect::<Result<_, _>>()?)
            }
            Kind::List(elements) => {
                let element = |(at, element)| self.apply(element, is_substituted && at == 0);
                Kind::List(elements.iter().enumerate().map(element).collect::<Result<_, _>>()?)
            }
            other => other.clone(),
        };
        Ok(Node { line: node.line, kind })
    }
}
