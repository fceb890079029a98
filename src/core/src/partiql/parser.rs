//! Parses statements, by recursive descent: one function per rule of the grammar.

use std::collections::{BTreeSet, VecDeque};

use super::lexer::malformed;
use super::{
    ast::{Change, Condition, Operand, Path, Returning, Select, Source, Statement},
    lexer::{Placed, Token, tokens},
    values::without_root,
};
use crate::expression::ast::Comparator;
use crate::model::{AttributeValue, SharedValue};

/// Deepest nesting of conditions and literals.
pub(super) const DEPTH_MAX: usize = 100;

/// Functions that are true or false, with the number of their operands.
const CONDITIONS: [(&str, usize); 5] = [
    ("attribute_exists", 1),
    ("attribute_not_exists", 1),
    ("attribute_type", 2),
    ("begins_with", 2),
    ("contains", 2),
];
/// Words that stand between operands.
const OPERATORS: [&str; 7] = ["and", "between", "in", "is", "like", "not", "or"];
/// Words that are not names unless they are in double quotes. PartiQL has more; to take those as names does no harm.
const KEYWORDS: [&str; 43] = [
    "as",
    "asc",
    "by",
    "case",
    "cast",
    "create",
    "cross",
    "delete",
    "desc",
    "distinct",
    "drop",
    "else",
    "except",
    "exists",
    "false",
    "from",
    "group",
    "having",
    "inner",
    "insert",
    "intersect",
    "into",
    "join",
    "missing",
    "null",
    "on",
    "order",
    "outer",
    "pivot",
    "remove",
    "returning",
    "select",
    "set",
    "true",
    "union",
    "unique",
    "unpivot",
    "update",
    "using",
    "value",
    "values",
    "when",
    "where",
];
/// The types that `attribute_type` knows, as DynamoDB lists them.
const TYPES: &str = "N,BS,L,B,NULL,M,S,SS,NS,BOOL";

const IS_TYPE: &str = "Unsupported operation: IsType";

/// Parses a statement; `parameters` are the values for its question marks. Errors: DynamoDB's text.
pub fn parse(statement: &str, parameters: Vec<impl Into<SharedValue>>) -> Result<Statement, String> {
    let parameters = parameters.into_iter().map(Into::into).collect();
    let mut parser = Parser { tokens: tokens(statement)?.into(), parameters, depth: 0 };
    let statement = parser.statement()?;
    if parser.sign(";") && !parser.tokens.is_empty() {
        return Err(malformed("Unexpected token after semicolon. (Only one query is allowed.)"));
    }
    if !parser.tokens.is_empty() {
        return Err(malformed("Unexpected token after expression"));
    }
    if !parser.parameters.is_empty() {
        return Err(UNEVEN.to_owned());
    }
    Ok(statement)
}

pub(super) const UNEVEN: &str = "Number of parameters in request and statement don't match.";

pub(super) struct Parser {
    pub tokens: VecDeque<Placed>,
    pub parameters: VecDeque<SharedValue>,
    depth: usize,
}

impl Parser {
    pub(super) fn peek(&self) -> Option<&Token> {
        self.tokens.front().map(|placed| &placed.token)
    }

    pub(super) fn next(&mut self) -> Option<Token> {
        self.tokens.pop_front().map(|placed| placed.token)
    }

    /// Takes a sign, if it is next.
    pub(super) fn sign(&mut self, wanted: &str) -> bool {
        let found = matches!(self.peek(), Some(Token::Sign(sign)) if *sign == wanted);
        if found {
            self.tokens.pop_front();
        }
        found
    }

    pub(super) fn expect(&mut self, wanted: &str) -> Result<(), String> {
        if self.sign(wanted) { Ok(()) } else { Err(malformed(&format!("Expected {wanted}"))) }
    }

    fn is_word(&self, wanted: &str) -> bool {
        matches!(self.peek(), Some(Token::Word(word)) if word.eq_ignore_ascii_case(wanted))
    }

    /// Takes a keyword, if it is next.
    pub(super) fn word(&mut self, wanted: &str) -> bool {
        let found = self.is_word(wanted);
        if found {
            self.tokens.pop_front();
        }
        found
    }

    /// Takes a keyword that must be next.
    fn expect_word(&mut self, wanted: &str, why: &str) -> Result<(), String> {
        if self.word(wanted) { Ok(()) } else { Err(malformed(why)) }
    }

    /// Parses one or more elements, separated by commas.
    fn separated<T>(
        &mut self,
        mut element: impl FnMut(&mut Self) -> Result<T, String>,
    ) -> Result<Vec<T>, String> {
        let mut elements = vec![element(self)?];
        while self.sign(",") {
            elements.push(element(self)?);
        }
        Ok(elements)
    }

    pub(super) fn deeper<T>(
        &mut self,
        parse: impl FnOnce(&mut Self) -> Result<T, String>,
    ) -> Result<T, String> {
        self.depth += 1;
        let parsed =
            if self.depth > DEPTH_MAX { Err(malformed("It is nested too deeply")) } else { parse(self) };
        self.depth -= 1;
        parsed
    }

    // ---- statements

    fn statement(&mut self) -> Result<Statement, String> {
        if self.word("select") {
            return self.select().map(Statement::Select);
        }
        if self.word("exists") {
            self.expect("(")?;
            self.expect_word("select", "Expected SELECT")?;
            let select = self.select()?;
            self.expect(")")?;
            return Ok(Statement::Exists(select));
        }
        if self.word("insert") {
            self.expect_word("into", "Expected INTO")?;
            let table = self.table()?;
            let has_alias = matches!(self.tokens.front(), Some(Placed { token: Token::Word(word), .. }) if !is_keyword(word));
            self.expect_word(
                "value",
                if has_alias { "Unexpected token after expression" } else { "Unexpected term" },
            )?;
            return Ok(Statement::Insert { table, item: self.literal()? });
        }
        if self.word("update") {
            return self.update();
        }
        if self.word("from") {
            let source = self.source()?;
            let condition = self.filter()?;
            let changes = self.changes()?;
            return Ok(Statement::Update { source, changes, condition, returning: self.returning()? });
        }
        if self.word("delete") {
            if !self.word("from") || self.tokens.is_empty() || self.is_word("where") {
                return Err(malformed("Expected identifier for simple path"));
            }
            let source = self.source()?;
            let condition = self.filter()?;
            return Ok(Statement::Delete { source, condition, returning: self.returning()? });
        }
        if self.word("drop") {
            return Err("Unsupported operation: DropTable".to_owned());
        }
        if self.path().is_ok() && self.word("is") {
            return Err(IS_TYPE.to_owned());
        }
        Err(malformed("Expected data manipulation"))
    }

    fn update(&mut self) -> Result<Statement, String> {
        let source = self.source()?;
        let changes = self.changes()?;
        let condition = self.filter()?;
        Ok(Statement::Update { source, changes, condition, returning: self.returning()? })
    }

    fn select(&mut self) -> Result<Select, String> {
        let columns = if self.sign("*") { Vec::new() } else { self.separated(Self::column)? };
        self.expect_word("from", "Expected FROM after SELECT list")?;
        let mut names = BTreeSet::new();
        if let Some(name) = columns.iter().map(Path::last_part).find(|name| !names.insert(name.clone())) {
            return Err(format!("Duplicate identifiers in select clause: {name}"));
        }
        let source = self.source()?;
        let condition = self.filter()?;
        let mut order = Vec::new();
        if self.word("order") {
            self.expect_word("by", "Expected BY")?;
            order = self.separated(|parser| {
                let (path, is_descending) = (parser.path()?, parser.word("desc"));
                if !is_descending {
                    parser.word("asc");
                }
                Ok((path, is_descending))
            })?;
        }
        Ok(Select { columns, source, condition, order })
    }

    fn column(&mut self) -> Result<Path, String> {
        let place = self.tokens.front().map(|placed| placed.place);
        let path = self.path()?;
        if let (Some(Token::Sign("(")), Some((line, column, length))) = (self.peek(), place) {
            return Err(format!("Unexpected path component at {line}:{column}:{length}"));
        }
        Ok(path)
    }

    fn table(&mut self) -> Result<String, String> {
        match self.next() {
            Some(Token::Name(name) | Token::Word(name)) => Ok(name),
            None => Err(malformed("Unexpected term")),
            Some(_) => Err(malformed("Expected identifier for simple path")),
        }
    }

    fn source(&mut self) -> Result<Source, String> {
        let mut parts = vec![self.table()?];
        while self.sign(".") {
            parts.push(self.table()?);
        }
        if parts.len() > 2 {
            return Err("A path may contain at most 2 components in the FROM clause".to_owned());
        }
        let is_alias = match self.peek() {
            Some(Token::Name(_)) => true,
            Some(Token::Word(word)) => !is_keyword(word) || word.eq_ignore_ascii_case("as"),
            _ => false,
        };
        if is_alias {
            return Err("Aliasing is not supported".to_owned());
        }
        let index = parts.get(1).cloned();
        Ok(Source { table: parts.swap_remove(0), index })
    }

    fn filter(&mut self) -> Result<Option<Condition>, String> {
        if self.word("where") { self.condition().map(Some).map_err(without_root) } else { Ok(None) }
    }

    fn changes(&mut self) -> Result<Vec<Change>, String> {
        let mut changes = Vec::new();
        loop {
            if self.word("set") {
                changes.extend(self.separated(Self::assignment)?);
            } else if self.word("remove") {
                changes.extend(self.separated(Self::path)?.into_iter().map(Change::Remove));
            } else if changes.is_empty() {
                return Err(malformed("Expected data manipulation"));
            } else {
                return Ok(changes);
            }
        }
    }

    fn assignment(&mut self) -> Result<Change, String> {
        let path = self.path()?;
        self.expect("=")?;
        // For a wrong second argument, DynamoDB shows the place of the first.
        let [at, at_first] = [0, 2].map(|ahead| {
            let (line, column, length) = self.tokens.get(ahead).map_or((1, 1, 0), |placed| placed.place);
            format!("at {line}:{column}:{length}")
        });
        for name in ["set_add", "set_delete"] {
            if !self.is_word(name) {
                continue;
            }
            self.next();
            let (told, mut operands) = (name.to_uppercase(), self.operands()?);
            if operands.len() != 2 {
                return Err(format!("{told} must have exactly two arguments {at}"));
            }
            let set = operands.pop();
            if operands.pop() != Some(Operand::Path(path.clone())) {
                return Err(format!("The first argument to {told} must equal the assignment value {at}"));
            }
            return match set {
                Some(Operand::Value(set)) if matches!(set.type_name(), "SS" | "NS" | "BS") => {
                    Ok(if name == "set_add" {
                        Change::AddTo(path, set)
                    } else {
                        Change::DeleteFrom(path, set)
                    })
                }
                _ => Err(format!("The second argument to {told} must be a value with type SET {at_first}")),
            };
        }
        Ok(Change::Set(path, self.operand()?))
    }

    fn returning(&mut self) -> Result<Option<Returning>, String> {
        if !self.word("returning") {
            return Ok(None);
        }
        let is_all = self.word("all");
        if !is_all && !self.word("modified") {
            return Err(malformed("Expected ALL or MODIFIED in returning clause."));
        }
        let is_old = self.word("old");
        if !is_old && !self.word("new") {
            return Err(malformed("Expected OLD or NEW in returning clause."));
        }
        self.expect("*")?;
        Ok(Some(Returning { is_all, is_old }))
    }

    // ---- conditions

    fn condition(&mut self) -> Result<Condition, String> {
        self.joined("or", Self::conjunction, Condition::Or)
    }

    fn conjunction(&mut self) -> Result<Condition, String> {
        self.joined("and", Self::negation, Condition::And)
    }

    fn joined(
        &mut self,
        word: &str,
        part: fn(&mut Self) -> Result<Condition, String>,
        join: fn(Vec<Condition>) -> Condition,
    ) -> Result<Condition, String> {
        let mut parts = vec![self.deeper(part)?];
        while self.word(word) {
            if self.tokens.is_empty() {
                return Err(malformed("Missing right-hand side expression of infix operator"));
            }
            parts.push(self.deeper(part)?);
        }
        Ok(if parts.len() == 1 { parts.swap_remove(0) } else { join(parts) })
    }

    fn negation(&mut self) -> Result<Condition, String> {
        if self.word("not") {
            return Ok(Condition::Not(Box::new(self.deeper(Self::negation)?)));
        }
        if self.sign("(") {
            let condition = self.deeper(Self::condition)?;
            self.expect(")")?;
            return Ok(condition);
        }
        if let Some((name, count)) = self.function(&CONDITIONS) {
            let condition = self.call(name, count)?;
            if self.sign("=") {
                return match self.literal()?.outline() {
                    AttributeValue::Bool(true) => Ok(condition),
                    AttributeValue::Bool(false) => Ok(Condition::Not(Box::new(condition))),
                    _ => Err(malformed("Unexpected term")),
                };
            }
            return Ok(condition);
        }
        let left = self.operand()?;
        self.comparison(left)
    }

    /// A function of this list, if its name is next.
    pub(super) fn function(&self, known: &[(&'static str, usize)]) -> Option<(&'static str, usize)> {
        let Some(Token::Word(word)) = self.peek() else { return None };
        let opens = matches!(self.tokens.get(1).map(|placed| &placed.token), Some(Token::Sign("(")));
        known.iter().copied().find(|(name, _)| opens && name.eq_ignore_ascii_case(word))
    }

    /// The operands of the function whose name is next, which takes `count` of them.
    pub(super) fn arguments(&mut self, name: &str, count: usize) -> Result<Vec<Operand>, String> {
        self.next();
        let operands = self.operands()?;
        match operands.len() {
            given if given == count => Ok(operands),
            given => Err(format!(
                "Incorrect number of operands for operator or function; operator or function: {name}, number of \
                 operands: {given}"
            )),
        }
    }

    fn call(&mut self, name: &'static str, count: usize) -> Result<Condition, String> {
        let operands = self.arguments(name, count)?;
        if !matches!(operands[0], Operand::Path(_)) {
            return Err(format!(
                "Operator or function requires a document path; operator or function: {name}"
            ));
        }
        if let ("attribute_type", Some(Operand::Value(kind))) = (name, operands.get(1))
            && let AttributeValue::S(kind) = kind.outline()
            && !TYPES.split(',').any(|known| known == kind)
        {
            return Err(format!("Invalid attribute type name found; type: {kind}, valid types: {{{TYPES}}}"));
        }
        Ok(Condition::Call(name, operands))
    }

    fn operands(&mut self) -> Result<Vec<Operand>, String> {
        self.expect("(")?;
        if self.sign(")") {
            return Ok(Vec::new());
        }
        let operands = self.separated(Self::operand)?;
        self.expect(")")?;
        Ok(operands)
    }

    fn comparison(&mut self, left: Operand) -> Result<Condition, String> {
        let is_negated = self.word("not");
        let negated = |condition| if is_negated { Condition::Not(Box::new(condition)) } else { condition };
        if self.word("between") {
            let low = self.operand()?;
            self.expect_word("and", "Expected AND")?;
            return Ok(negated(Condition::Between(left, low, self.operand()?)));
        }
        if self.word("in") {
            let close = match self.next() {
                Some(Token::Sign("[")) => "]",
                Some(Token::Sign("(")) => ")",
                _ => return Err(malformed("Unexpected term")),
            };
            let list = self.separated(Self::operand)?;
            self.expect(close)?;
            if list.len() > 100 {
                let count = list.len();
                return Err(format!(
                    "The IN operator is provided with too many operands; number of operands: {count}"
                ));
            }
            return Ok(negated(Condition::In(left, list)));
        }
        if is_negated {
            return Err(malformed("Unexpected term"));
        }
        if self.word("is") {
            return self.kind(left);
        }
        let comparison = match self.next() {
            Some(Token::Sign("=")) => Comparator::Equal,
            Some(Token::Sign("<>" | "!=")) => Comparator::NotEqual,
            Some(Token::Sign("<")) => Comparator::Less,
            Some(Token::Sign("<=")) => Comparator::LessOrEqual,
            Some(Token::Sign(">")) => Comparator::Greater,
            Some(Token::Sign(">=")) => Comparator::GreaterOrEqual,
            _ => return Err(malformed("Unexpected term")),
        };
        let right = self.operand()?;
        Ok(match (&left, &right) {
            // The attribute stands on the left, where keys are looked for.
            (Operand::Value(_), Operand::Path(_)) => Condition::Compare(right, comparison.exchanged(), left),
            _ => Condition::Compare(left, comparison, right),
        })
    }

    /// `IS [NOT] MISSING`, `IS [NOT] type`
    fn kind(&mut self, left: Operand) -> Result<Condition, String> {
        let is_negated = self.word("not");
        let Some(Token::Word(word)) = self.next() else { return Err(malformed("Expected type name")) };
        let kind = match word.to_ascii_lowercase().as_str() {
            "missing" => {
                let name = if is_negated { "attribute_exists" } else { "attribute_not_exists" };
                return Ok(Condition::Call(name, vec![left]));
            }
            "null" => "NULL",
            "string" | "varchar" => "S",
            "number" | "decimal" | "numeric" | "int" | "float" => "N",
            "binary" | "blob" => "B",
            "bool" | "boolean" => "BOOL",
            "list" => "L",
            "map" | "struct" | "tuple" => "M",
            "int4" | "int8" => return Err(IS_TYPE.to_owned()),
            _ => return Err(malformed("Expected type name")),
        };
        let kind = Operand::Value(AttributeValue::S(kind.to_owned()).into());
        let condition = Condition::Call("attribute_type", vec![left, kind]);
        Ok(if is_negated { Condition::Not(Box::new(condition)) } else { condition })
    }
}

pub(super) fn is_keyword(word: &str) -> bool {
    KEYWORDS.iter().chain(&OPERATORS).any(|keyword| keyword.eq_ignore_ascii_case(word))
}

pub(super) fn is_operator(word: &str) -> bool {
    OPERATORS.iter().any(|operator| operator.eq_ignore_ascii_case(word))
}
