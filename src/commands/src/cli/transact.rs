//! `item transact`: writes or reads several items together.

use serde_json::{Deserializer, Value, json, value::RawValue};
use watertable_client::{Client, Expression, Transaction};
use watertable_core::model::{Item, TableName};

use super::{
    Error, Global,
    flags::FormFlag,
    json::Form,
    output::{Output, print_json, print_line},
    placeholders::{Expressions, Placeholders, written_out},
};

/// The arguments.
#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    /// What to do with each item, 1 to 100: writes or reads, not both.
    ///
    /// put TABLE ITEM [if CONDITION], update TABLE KEY CHANGES [if CONDITION], delete TABLE KEY [if CONDITION],
    /// check TABLE KEY if CONDITION; get TABLE KEY. Items and keys are JSON, changes are an update expression. A condition
    /// is an expression, exists or not-exists.
    #[arg(required = true, value_name = "ACTION")]
    actions: Vec<String>,
    /// Take effect once, however often this command is run with the same token within 10 minutes.
    #[arg(long)]
    token: Option<String>,
    #[command(flatten)]
    placeholders: Placeholders,
    #[command(flatten)]
    form: FormFlag,
}

/// An action, parsed.
#[derive(Debug, PartialEq)]
struct Action {
    verb: Verb,
    table: TableName,
    item: Item,
    changes: Option<Expression>,
    condition: Option<Expression>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verb {
    Put,
    Update,
    Delete,
    Check,
    Get,
}

pub(super) async fn run(global: &Global, arguments: Arguments) -> Result<(), Error> {
    let form = arguments.form.form();
    let expressions = arguments.placeholders.read(form, true)?;
    let actions = arguments.actions.iter().map(|text| Action::parse(text, form, &expressions));
    let mut actions = actions.collect::<Result<Vec<_>, _>>()?;
    let client = global.client()?;
    for Action { table, condition, .. } in &mut actions {
        if let Some(short) = condition.take() {
            *condition = Some(written_out(&client, table, short).await?);
        }
    }
    match actions.iter().filter(|action| action.verb == Verb::Get).count() {
        0 => {
            let begun = match arguments.token {
                Some(token) => client.transaction().token(token),
                None => client.transaction(),
            };
            Ok(actions.into_iter().fold(begun, |writes, action| action.add_to(writes)).commit().await?)
        }
        gets if gets == actions.len() => read(global.output, form, &client, actions).await,
        _ => Err(Error::Invalid("a transaction either reads or writes, not both".to_owned())),
    }
}

async fn read(output: Output, form: Form, client: &Client, actions: Vec<Action>) -> Result<(), Error> {
    let keys: Vec<_> = actions.into_iter().map(|action| (action.table, action.item)).collect();
    let items = client.transact_get(&keys).await?;
    let items = items.iter().map(|item| item.as_ref().map_or(Value::Null, |item| form.write(item)));
    match output {
        Output::Json => print_json(&json!({ "items": items.collect::<Vec<_>>() }))?,
        Output::Table => items.map(|item| item.to_string()).try_for_each(|line| print_line(&line))?,
    }
    Ok(())
}

impl Action {
    fn parse(text: &str, form: Form, expressions: &Expressions) -> Result<Self, Error> {
        let wrong = |why: &str| Error::Invalid(format!("{text}: {why}"));
        let mut words = text.trim().splitn(3, char::is_whitespace);
        let verb = match words.next().unwrap_or_default() {
            "put" => Verb::Put,
            "update" => Verb::Update,
            "delete" => Verb::Delete,
            "check" => Verb::Check,
            "get" => Verb::Get,
            _ => return Err(wrong("an action begins with put, update, delete, check or get")),
        };
        let table = TableName::parse(words.next().unwrap_or_default());
        let table = table.map_err(|error| wrong(&error.to_string()))?;
        let rest = words.next().unwrap_or_default();
        let mut values = Deserializer::from_str(rest).into_iter::<&RawValue>();
        let item = match values.next() {
            Some(Ok(item)) => form.parse(item.get())?,
            Some(Err(error)) => return Err(wrong(&format!("the item or key is not JSON: {error}"))),
            None => return Err(wrong("there is no item or key behind the table")),
        };
        let rest = rest[values.byte_offset()..].trim();
        let (changes, condition) = match rest.strip_prefix("if ") {
            Some(condition) => ("", condition),
            None => rest.split_once(" if ").unwrap_or((rest, "")),
        };
        let expression = |text: &str| {
            Some(text.trim()).filter(|text| !text.is_empty()).map(|text| used(expressions.of(text)))
        };
        let (changes, condition) = (expression(changes), expression(condition));
        match verb {
            Verb::Update if changes.is_none() => return Err(wrong("there are no changes behind the key")),
            Verb::Check if condition.is_none() => {
                return Err(wrong("a check needs a condition: if CONDITION"));
            }
            Verb::Get if condition.is_some() => return Err(wrong("a get has no condition")),
            Verb::Put | Verb::Delete | Verb::Check | Verb::Get if changes.is_some() => {
                return Err(wrong("only an update has changes; a condition begins with `if`"));
            }
            Verb::Put | Verb::Update | Verb::Delete | Verb::Check | Verb::Get => {}
        }
        Ok(Self { verb, table, item, changes, condition })
    }

    fn add_to(self, writes: Transaction) -> Transaction {
        let Self { verb, table, item, changes, condition } = self;
        match verb {
            Verb::Put => writes.put(&table, &item, condition),
            Verb::Update => writes.update(&table, &item, changes.unwrap_or_default(), condition),
            Verb::Delete => writes.delete(&table, &item, condition),
            Verb::Check | Verb::Get => writes.check(&table, &item, condition.unwrap_or_default()),
        }
    }
}

/// The expression with only the placeholders that it uses: the others belong to other actions.
fn used(mut expression: Expression) -> Expression {
    let is_part = |character: char| character.is_ascii_alphanumeric() || character == '_';
    let text = expression.text.clone();
    let is_used = |key: &String| {
        let mut found = text.match_indices(key.as_str());
        found.any(|(at, _)| !text[at + key.len()..].starts_with(is_part))
    };
    expression.names.retain(|key, _| is_used(key));
    expression.values.retain(|key, _| is_used(key));
    expression
}

#[cfg(test)]
mod tests {
    use super::*;
    use watertable_core::model::AttributeValue;

    fn parse(text: &str) -> Result<Action, Error> {
        let placeholders =
            Expression::default().value(":n", AttributeValue::Null).value(":no", AttributeValue::Null);
        Action::parse(text, Form::Plain, &Expressions::from(placeholders))
    }

    #[test]
    fn actions_are_words_json_and_expressions() {
        let action = parse(r#"update acc {"id": "a b"} SET n = :no if n > :n"#).expect("a good action");
        assert_eq!((action.verb, action.table.as_str(), action.item.len()), (Verb::Update, "acc", 1));
        let texts = [&action.changes, &action.condition].map(|it| it.as_ref().expect("it is there"));
        assert_eq!(texts.map(|it| it.text.as_str()), ["SET n = :no", "n > :n"]);
        assert_eq!(texts.map(|it| it.values.keys().cloned().collect::<String>()), [":no", ":n"]);
        assert_eq!(parse(r#"put acc {"id":1}"#).expect("a good action").condition, None);
        assert!(parse(r#"check acc {"id":1} if n = :n"#).expect("a good action").condition.is_some());
    }

    #[test]
    fn what_is_wrong_is_said() {
        for (text, why) in [
            ("move acc {}", "begins with"),
            ("put a {}", "length"),
            ("put acc", "no item"),
            ("put acc {", "not JSON"),
            (r#"update acc {"id":1}"#, "no changes"),
            (r#"check acc {"id":1}"#, "needs a condition"),
            (r#"put acc {"id":1} n = :n"#, "only an update"),
        ] {
            let error = parse(text).expect_err(text).to_string();
            assert!(error.contains(why), "{text}: {error}");
        }
    }
}
