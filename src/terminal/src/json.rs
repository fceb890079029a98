//! Items as JSON, in two forms.
//!
//! | attribute value | plain | typed (DynamoDB JSON) |
//! |---|---|---|
//! | string | `"TXL"` | `{"S": "TXL"}` |
//! | number | `1.50` | `{"N": "1.50"}` |
//! | binary | `"3q0="`, output only | `{"B": "3q0="}` |
//! | boolean, null | `true`, `null` | `{"BOOL": true}`, `{"NULL": true}` |
//! | map, list | `{"a": 1}`, `[1]` | `{"M": {"a": {"N": "1"}}}`, `{"L": [{"N": "1"}]}` |
//! | sets | `["a"]`, output only | `{"SS": ["a"]}`, `{"NS": ["1"]}`, `{"BS": ["3q0="]}` |
//!
//! Numbers are never converted to floating point: serde_json keeps their text (`arbitrary_precision`).

use std::collections::BTreeMap;

use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::Value;
use watertable_core::model::{AttributeName, AttributeValue, Item, Number};
use watertable_import as import;

use super::Error;

/// One of the two forms; see the top of this file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// As people write it.
    Plain,
    /// With the type of each value.
    Typed,
}

impl Form {
    /// The form that the flag `--dynamodb-json` selects.
    pub fn of(dynamodb_json: bool) -> Self {
        if dynamodb_json { Self::Typed } else { Self::Plain }
    }

    /// Parses an item.
    pub fn parse(self, text: &str) -> Result<Item, Error> {
        import::parse_item(text, self == Self::Typed).map_err(Error::Invalid)
    }

    /// Parses an attribute value.
    pub fn value(self, text: &str) -> Result<AttributeValue, Error> {
        import::parse_value(text, self == Self::Typed).map_err(Error::Invalid)
    }

    /// Converts an item to a JSON object.
    pub fn write(self, item: &Item) -> Value {
        self.write_map(item.as_map())
    }

    fn write_map(self, map: &BTreeMap<AttributeName, AttributeValue>) -> Value {
        map.iter().map(|(name, value)| (name.to_string(), self.write_value(value))).collect()
    }

    /// Converts an attribute value to JSON.
    pub fn write_value(self, value: &AttributeValue) -> Value {
        let inner = match value {
            AttributeValue::S(text) => Value::String(text.clone()),
            AttributeValue::N(number) => self.write_number(number),
            AttributeValue::B(bytes) => Value::String(STANDARD.encode(bytes)),
            AttributeValue::Bool(value) => Value::Bool(*value),
            AttributeValue::Null if self == Self::Plain => Value::Null,
            AttributeValue::Null => Value::Bool(true),
            AttributeValue::M(map) => self.write_map(map),
            AttributeValue::L(list) => list.iter().map(|element| self.write_value(element)).collect(),
            AttributeValue::Ss(set) => set.iter().cloned().collect(),
            AttributeValue::Ns(set) => set.iter().map(|number| self.write_number(number)).collect(),
            AttributeValue::Bs(set) => set.iter().map(|bytes| STANDARD.encode(bytes)).collect(),
        };
        if self == Self::Plain { inner } else { Value::from_iter([(value.type_name(), inner)]) }
    }

    /// The canonical text of a number is valid JSON.
    fn write_number(self, number: &Number) -> Value {
        let text = number.to_string();
        match self {
            Self::Plain => serde_json::from_str(&text).unwrap_or(Value::String(text)),
            Self::Typed => Value::String(text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn through(form: Form, text: &str) -> String {
        form.write(&form.parse(text).expect("a good item")).to_string()
    }

    #[test]
    fn plain_items_survive() {
        for text in [
            "{}",
            r#"{"iata":"TXL","name":"Tegel \"Otto\"","open":false,"none":null}"#,
            r#"{"deep":{"list":[1,"a",[true,{}]],"empty":[]}}"#,
            r#"{"n":12345678901234567890123456789012345678}"#,
            r#"{"n":0.1234567890123456789012345678901234567}"#,
            r#"{"n":-1}"#,
        ] {
            assert_eq!(
                serde_json::from_str::<Value>(&through(Form::Plain, text)).ok(),
                serde_json::from_str(text).ok()
            );
        }
        assert_eq!(through(Form::Plain, r#"{"n":1.50e2}"#), r#"{"n":150}"#);
        let name_in_serde = r#"{"m":{"$serde_json::private::Number":"1"}}"#;
        assert_eq!(through(Form::Plain, name_in_serde), name_in_serde);
    }

    #[test]
    fn typed_items_survive() {
        for text in [
            r#"{"a":{"S":""}}"#,
            r#"{"a":{"N":"12345678901234567890123456789012345678"}}"#,
            r#"{"a":{"B":"3q0="}}"#,
            r#"{"a":{"BOOL":true},"b":{"NULL":true}}"#,
            r#"{"a":{"M":{"x":{"L":[{"N":"1"},{"S":"y"}]}}}}"#,
            r#"{"a":{"SS":["x","y"]},"b":{"NS":["1","2"]},"c":{"BS":["3q0="]}}"#,
        ] {
            assert_eq!(through(Form::Typed, text), text);
        }
    }

    #[test]
    fn numbers_lose_no_digit_and_too_many_are_refused() {
        let item = Form::Plain.parse(r#"{"n":99999999999999999999999999999999999999}"#).expect("38 digits");
        let number = Number::parse("99999999999999999999999999999999999999").expect("38 digits");
        assert_eq!(item.get("n"), Some(&AttributeValue::N(number)));
        let error =
            Form::Plain.parse(r#"{"n":999999999999999999999999999999999999999}"#).expect_err("39 digits");
        assert!(error.to_string().contains("38 significant digits"), "{error}");
        assert_eq!(error.exit_code(), 2);
    }

    #[test]
    fn what_is_no_item_is_refused() {
        for bad in ["", "[]", "1", r#"{"a":"#, r#"{"":1}"#] {
            assert!(Form::Plain.parse(bad).is_err(), "{bad}");
        }
        for bad in [
            r#"{"a":1}"#,
            r#"{"a":{}}"#,
            r#"{"a":{"S":1}}"#,
            r#"{"a":{"N":1}}"#,
            r#"{"a":{"N":"x"}}"#,
            r#"{"a":{"B":"!"}}"#,
            r#"{"a":{"NULL":false}}"#,
            r#"{"a":{"SS":[]}}"#,
            r#"{"a":{"SS":["x","x"]}}"#,
            r#"{"a":{"S":"x","N":"1"}}"#,
            r#"{"a":{"X":"x"}}"#,
        ] {
            assert!(Form::Typed.parse(bad).is_err(), "{bad}");
        }
    }
}
