//! Parses values: paths, literals, parameters, functions and sums.

use super::{
    ast::{Operand, Path, Step},
    lexer::{Placed, Token, malformed},
    parser::{DEPTH_MAX, Parser, UNEVEN, is_keyword, is_operator},
};
use crate::model::{AttributeName, AttributeValue, Builder, Number, SharedValue};

/// What the error of a number says of its place in a literal.
const ROOT: &str = " under root";
/// Functions that have a value, with the number of their operands.
const VALUES: [(&str, usize); 2] = [("size", 1), ("list_append", 2)];

impl Parser {
    pub(super) fn operand(&mut self) -> Result<Operand, String> {
        let mut left = self.deeper(Self::term)?;
        for _ in 0..DEPTH_MAX {
            let sign = if self.sign("+") {
                '+'
            } else if self.sign("-") {
                '-'
            } else {
                return Ok(left);
            };
            left = sum(left, sign, self.deeper(Self::term)?)?;
        }
        Err(malformed("It is nested too deeply"))
    }

    fn term(&mut self) -> Result<Operand, String> {
        if let Some((name, count)) = self.function(&VALUES) {
            return Ok(Operand::Call(name, self.arguments(name, count)?));
        }
        let opens = matches!(self.tokens.get(1).map(|placed| &placed.token), Some(Token::Sign("(")));
        match self.tokens.front().cloned() {
            Some(Placed { token: Token::Word(word), place: (line, column, length) }) if opens => {
                Err(format!("Unrecognized function: {} at {line}:{column}:{length}", word.to_lowercase()))
            }
            Some(Placed { token: Token::Word(word), .. }) if !is_literal(&word) => {
                self.path().map(Operand::Path)
            }
            Some(Placed { token: Token::Name(_), .. }) => self.path().map(Operand::Path),
            _ => self.literal().map(Operand::Value),
        }
    }

    pub(super) fn path(&mut self) -> Result<Path, String> {
        let first = match self.next() {
            Some(Token::Name(name)) => name,
            Some(Token::Word(word)) if !is_keyword(&word) => word,
            Some(Token::Word(word)) if is_operator(&word) => return Err(malformed("Unexpected operator")),
            Some(Token::Word(_)) => return Err(malformed("Unexpected keyword")),
            _ => return Err(malformed("Unexpected term")),
        };
        let mut steps = vec![Step::Name(first)];
        loop {
            if self.sign(".") {
                match self.next() {
                    Some(Token::Name(name)) => steps.push(Step::Name(name)),
                    Some(Token::Word(word)) if !is_keyword(&word) => steps.push(Step::Name(word)),
                    _ => return Err(malformed("Invalid path dot component")),
                }
            } else if self.sign("[") {
                let place = self.tokens.front().map_or((1, 1, 0), |placed| placed.place);
                let is_negative = self.sign("-");
                let index = match self.next() {
                    Some(Token::Number(digits)) => digits.parse::<u64>().ok(),
                    Some(Token::Text(name)) => {
                        self.expect("]")?;
                        steps.push(Step::Name(name));
                        continue;
                    }
                    _ => None,
                };
                let index = index.ok_or_else(|| malformed("Unexpected term"))?;
                if is_negative {
                    return Err(format!(
                        "List index is not within the allowable range; index: [-{index}] at {}:{}:{}",
                        place.0, place.1, place.2
                    ));
                }
                self.expect("]")?;
                steps.push(Step::Index(index));
            } else {
                return Ok(Path(steps));
            }
        }
    }

    pub(super) fn literal(&mut self) -> Result<SharedValue, String> {
        if self.sign("?") {
            return self.parameters.pop_front().ok_or_else(|| UNEVEN.to_owned());
        }
        let mut builder = Builder::default();
        if self.sign("[") {
            let elements = self.deeper(|parser| parser.list("]"))?;
            builder.list(|builder| {
                elements.iter().for_each(|value| builder.element(|builder| builder.shared(value)))
            });
        } else if self.sign("{") {
            builder.map(|builder| self.deeper(|parser| parser.map(builder)))?;
        } else {
            return self.scalar_or_set().map(SharedValue::from);
        }
        builder.into_value().map_err(|error| error.to_string())
    }

    fn scalar_or_set(&mut self) -> Result<AttributeValue, String> {
        let number = |text: &str| {
            let number = Number::parse(text);
            number.map(AttributeValue::N).map_err(|error| format!("{error}{ROOT}"))
        };
        if let Some(Placed { token: Token::Word(word), place: (line, column, length) }) = self.tokens.front()
            && matches!(self.tokens.get(1).map(|placed| &placed.token), Some(Token::Sign("(")))
        {
            let function = word.to_lowercase();
            return Err(format!(
                "Unsupported data type: {function} under key root at {line}:{column}:{length}"
            ));
        }
        match self.next() {
            Some(Token::Text(text)) => Ok(AttributeValue::S(text)),
            Some(Token::Number(text)) => number(&text),
            Some(Token::Sign("-")) => match self.next() {
                Some(Token::Number(text)) => number(&format!("-{text}")),
                _ => Err(malformed("Unexpected term")),
            },
            Some(Token::Word(word)) if word.eq_ignore_ascii_case("true") => Ok(AttributeValue::Bool(true)),
            Some(Token::Word(word)) if word.eq_ignore_ascii_case("false") => Ok(AttributeValue::Bool(false)),
            Some(Token::Word(word)) if word.eq_ignore_ascii_case("null") => Ok(AttributeValue::Null),
            Some(Token::Word(word)) if is_keyword(&word) => Err(malformed("Unexpected keyword")),
            Some(Token::Sign("<<")) => set(self.deeper(|parser| parser.list(">>"))?),
            _ => Err(malformed("Unexpected term")),
        }
    }

    fn list(&mut self, close: &str) -> Result<Vec<SharedValue>, String> {
        let mut values = Vec::new();
        if self.sign(close) {
            return Ok(values);
        }
        loop {
            values.push(self.literal().map_err(|error| within(error, &format!("[{}]", values.len())))?);
            if !self.sign(",") {
                break;
            }
        }
        self.expect(close)?;
        Ok(values)
    }

    fn map(&mut self, builder: &mut Builder) -> Result<(), String> {
        if self.sign("}") {
            return Ok(());
        }
        loop {
            let Some(Token::Text(name)) = self.next() else { return Err(malformed("Unexpected term")) };
            self.expect(":")?;
            let name = AttributeName::parse(&name).map_err(|error| error.to_string())?;
            let value = self.literal().map_err(|error| within(error, &format!(".{name}")))?;
            builder.entry(name.as_str(), |builder| builder.shared(&value));
            if !self.sign(",") {
                break;
            }
        }
        self.expect("}")
    }
}

/// A sum or a difference. An expression has one operator at most, so the numbers of a longer chain are added up here.
fn sum(left: Operand, sign: char, right: Operand) -> Result<Operand, String> {
    use {AttributeValue::N, Operand::Value};
    let pair = |left, sign, right| Operand::Sum(Box::new(left), sign, Box::new(right));
    let add = |one: &Number, adds: bool, other: &Number| {
        let sum = if adds { one.checked_add(other) } else { one.checked_sub(other) };
        sum.map(|sum| Value(N(sum).into())).map_err(|error| error.to_string())
    };
    let Operand::Sum(first, inner, second) = left else { return Ok(pair(left, sign, right)) };
    let number = |operand: &Operand| match operand {
        Value(value) if let N(number) = value.outline() => Some(*number),
        _ => None,
    };
    match (number(&first), number(&second), number(&right)) {
        (Some(one), Some(other), _) => Ok(pair(add(&one, inner == '+', &other)?, sign, right)),
        (Some(one), _, Some(other)) => Ok(pair(add(&one, sign == '+', &other)?, inner, *second)),
        (_, Some(one), Some(other)) => Ok(pair(*first, inner, add(&one, sign == inner, &other)?)),
        _ => Err("In a chain of + and -, all operands but one must be numbers".to_owned()),
    }
}

/// In a condition, the error of a number that is not in a map or a list has no place.
pub(super) fn without_root(error: String) -> String {
    error.trim_end_matches(ROOT).to_owned()
}

/// Adds where in a literal a number is that is out of range.
fn within(mut error: String, place: &str) -> String {
    if let Some(at) = error.find(ROOT).filter(|at| at + ROOT.len() == error.len()) {
        error.insert_str(at + ROOT.len(), place);
    }
    error
}

fn is_literal(word: &str) -> bool {
    ["true", "false", "null"].iter().any(|literal| literal.eq_ignore_ascii_case(word))
}

/// A set of these values, which have one type.
fn set(values: Vec<SharedValue>) -> Result<AttributeValue, String> {
    let mixed = || "The elements of a set must have one type: string, number or binary".to_owned();
    let (mut texts, mut numbers, mut binaries) = (Vec::new(), Vec::new(), Vec::new());
    let count = values.len();
    for value in values {
        match value.outline().clone() {
            AttributeValue::S(text) => texts.push(text),
            AttributeValue::N(number) => numbers.push(number),
            AttributeValue::B(bytes) => binaries.push(bytes),
            _ => return Err(mixed()),
        }
    }
    if count == 0 {
        return Err("Empty bags are not supported".to_owned());
    }
    let set = match (texts.len(), numbers.len(), binaries.len()) {
        (given, 0, 0) if given == count => {
            let listed = texts.join(", "); // without quotes, unlike in other requests
            let twice = |_| {
                format!(
                    "One or more parameter values were invalid: Input collection [{listed}] contains duplicates."
                )
            };
            return AttributeValue::string_set(texts).map_err(twice);
        }
        (0, given, 0) if given == count => AttributeValue::number_set(numbers),
        (0, 0, given) if given == count => AttributeValue::binary_set(binaries),
        _ => return Err(mixed()),
    };
    set.map_err(|error| error.to_string())
}
