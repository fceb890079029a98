//! Parses tokens to trees, and reports errors in DynamoDB's order.
//!
//! A syntax error ends parsing at once. Other errors are collected, and at the end the first one of the most important
//! sort is returned: if a reserved word comes before an unknown function, the function is reported. Too many operators
//! or nested operands also end parsing at once. This bounds the depth of the tree, and so the stack of all code that
//! walks it. The parser recurses into operands, but not into the parentheses of conditions, of which there may be more.
//!
//! Whether `(` opens a condition or an operand (`(a = b)`, `(a) = b`) is known only later. So both are read as a
//! [`Node`], and its kind is checked where the following token decides it.

#![cfg_attr(
    not(test),
    expect(clippy::wildcard_enum_match_arm, reason = "a token that no rule names is an error")
)]

use crate::model::AttributeName;

use super::ast::Comparator;
use super::error::{Error, Fault};
use super::lexer::{Token, TokenKind, tokens};
use super::reserved::is_reserved;
use super::syntax::{
    Call, Condition, DEPTH_MAX, EXPRESSION_BYTES_MAX, Function, Kind, LIST_INDEX_MAX, Name, OPERATORS_MAX,
    Operand, PATH_LEVELS_MAX, Parsed, Path, Step, Tree,
};

/// Parses an expression. Errors: `Expression`, first that applies: size; emptiness; syntax or number of operators
/// (whichever comes first in the text); redundant parentheses; unknown functions; misused functions; reserved words (in
/// updates before functions); repeated clauses; path depths and list indexes.
///
/// Takes time and memory linear in the text, which may have at most `EXPRESSION_BYTES_MAX` bytes.
pub fn parse(kind: Kind, text: &str) -> Result<Parsed, Error> {
    parse_text(kind, text).map_err(|fault| Error::Expression { kind, fault })
}

fn parse_text(kind: Kind, text: &str) -> Result<Parsed, Fault> {
    if text.len() > EXPRESSION_BYTES_MAX {
        let is_told = kind != Kind::Update;
        return Err(Fault::TooLarge { bytes: is_told.then_some(text.len()) });
    }
    let tokens = tokens(text);
    if tokens[0].kind == TokenKind::End {
        return Err(Fault::Empty);
    }
    let mut parser =
        Parser { text, tokens, next: 0, kind, depth: 0, operators: 0, appends: 0, faults: Vec::new() };
    let read = parser.tree();
    match (read, parser.first_fault()) {
        // `TooDeep` says nothing about the rest of the text, so an error found before it is more useful.
        (Ok(_) | Err(Fault::TooDeep { .. }), Some(fault)) => Err(fault),
        (Ok(tree), None) => Ok(Parsed { kind, tree }),
        (Err(fault), _) => Err(fault),
    }
}

/// The sorts of errors that do not end parsing, most important first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Parentheses,
    Function,
    Misuse,
    Word,
    Clause,
    Path,
}

pub(super) struct Parser<'a> {
    text: &'a str,
    tokens: Vec<Token>,
    /// The index of the next token.
    next: usize,
    kind: Kind,
    /// The number of operands around the next token.
    depth: usize,
    operators: usize,
    /// The number of `list_append` calls around the next token.
    appends: usize,
    faults: Vec<(Stage, Fault)>,
}

/// An operand or a condition: what is between two operators, or in parentheses.
enum Node {
    Operand(Operand),
    Condition(Condition),
}

/// The state of an open pair of parentheses, or of the whole expression.
#[derive(Default)]
struct Level {
    /// The number of closing parentheses that end it; 0 for the whole expression.
    pairs: usize,
    /// The finished operands of `OR`.
    or: Vec<Condition>,
    /// The finished operands of `AND` since the last `OR`.
    and: Vec<Condition>,
    /// The number of `NOT`s before the current operand.
    negations: usize,
}

/// Conditions.
impl Parser<'_> {
    /// Parses a condition. Open levels are kept in a vector, not on the stack, because a text may open thousands.
    fn condition(&mut self) -> Result<Condition, Fault> {
        let mut below: Vec<Level> = Vec::new();
        let mut level = Level::default();
        loop {
            while self.take(TokenKind::Not) {
                self.count_operator()?;
                level.negations += 1;
            }
            if self.peek() == TokenKind::OpenParenthesis {
                let pairs = self.open()?;
                below.push(std::mem::replace(&mut level, Level { pairs, ..Level::default() }));
                continue;
            }
            let mut node = Node::Operand(self.atom()?);
            // The node belongs to this level. If the level ends after it, the whole level becomes a node of the outer
            // one.
            loop {
                node = self.comparison(node)?;
                node = self.negated(node, std::mem::take(&mut level.negations))?;
                if self.peek() == TokenKind::And {
                    level.and.push(self.truth(node)?);
                    break;
                }
                node = self.joined(node, std::mem::take(&mut level.and), Condition::And)?;
                if self.peek() == TokenKind::Or {
                    level.or.push(self.truth(node)?);
                    break;
                }
                node = self.joined(node, std::mem::take(&mut level.or), Condition::Or)?;
                let Some(outer) = below.pop() else { return self.truth(node) };
                self.close(std::mem::replace(&mut level, outer).pairs)?;
                if let Node::Operand(operand) = node {
                    node = Node::Operand(self.continued(operand)?);
                }
            }
            self.advance();
            self.count_operator()?;
        }
    }

    fn negated(&mut self, node: Node, negations: usize) -> Result<Node, Fault> {
        if negations == 0 {
            return Ok(node);
        }
        let mut condition = self.truth(node)?;
        for _ in 0..negations {
            condition = Condition::Not(Box::new(condition));
        }
        Ok(Node::Condition(condition))
    }

    /// Joins the parts and the node; returns the node unchanged if there are no parts.
    fn joined(
        &mut self,
        node: Node,
        mut parts: Vec<Condition>,
        join: fn(Vec<Condition>) -> Condition,
    ) -> Result<Node, Fault> {
        if parts.is_empty() {
            return Ok(node);
        }
        parts.push(self.truth(node)?);
        Ok(Node::Condition(join(parts)))
    }

    /// Parses the comparison that starts with this operand; returns the node unchanged if there is none.
    fn comparison(&mut self, node: Node) -> Result<Node, Fault> {
        let Node::Operand(left) = node else { return Ok(node) };
        let comparator = match self.peek() {
            TokenKind::Equal => Comparator::Equal,
            TokenKind::NotEqual => Comparator::NotEqual,
            TokenKind::Less => Comparator::Less,
            TokenKind::LessOrEqual => Comparator::LessOrEqual,
            TokenKind::Greater => Comparator::Greater,
            TokenKind::GreaterOrEqual => Comparator::GreaterOrEqual,
            TokenKind::Between => return self.between(left),
            TokenKind::In => return self.within(left),
            _ => return Ok(Node::Operand(left)),
        };
        self.advance();
        self.count_operator()?;
        self.check_operand(&left);
        let right = self.operand()?;
        Ok(Node::Condition(Condition::Compare(left, comparator, right)))
    }

    fn between(&mut self, operand: Operand) -> Result<Node, Fault> {
        self.expect(TokenKind::Between)?;
        self.count_operator()?;
        self.check_operand(&operand);
        let low = self.operand()?;
        self.expect(TokenKind::And)?;
        let high = self.operand()?;
        Ok(Node::Condition(Condition::Between(Box::new([operand, low, high]))))
    }

    fn within(&mut self, operand: Operand) -> Result<Node, Fault> {
        self.expect(TokenKind::In)?;
        self.count_operator()?;
        self.check_operand(&operand);
        self.expect(TokenKind::OpenParenthesis)?;
        let candidates = self.list(Self::operand)?;
        self.expect(TokenKind::CloseParenthesis)?;
        Ok(Node::Condition(Condition::In(operand, candidates)))
    }

    /// Converts the node to a condition. A path or a value lacks its comparator: that is a syntax error at the next
    /// token.
    fn truth(&mut self, node: Node) -> Result<Condition, Fault> {
        match node {
            Node::Condition(condition) => Ok(condition),
            Node::Operand(Operand::Call(call)) => {
                if !call.function.is_condition() {
                    self.found(Stage::Misuse, Fault::MisusedFunction { name: call.function.name() });
                }
                Ok(Condition::Call(call))
            }
            Node::Operand(Operand::Path(_) | Operand::Value(_)) => Err(self.unexpected()),
        }
    }
}

/// Operands, for all kinds of expressions.
impl Parser<'_> {
    /// Parses an operand, with or without parentheses, where a condition is not possible.
    pub(super) fn operand(&mut self) -> Result<Operand, Fault> {
        let operand = if self.peek() == TokenKind::OpenParenthesis {
            let pairs = self.open()?;
            self.enter()?;
            let operand = self.operand()?;
            self.leave();
            self.close(pairs)?;
            self.continued(operand)?
        } else {
            self.atom()?
        };
        self.check_operand(&operand);
        Ok(operand)
    }

    /// Parses an operand that does not start with a parenthesis.
    fn atom(&mut self) -> Result<Operand, Fault> {
        match self.peek() {
            TokenKind::ValueReference => Ok(Operand::Value(self.value()?)),
            TokenKind::Word if self.peek_after() == TokenKind::OpenParenthesis => {
                Ok(Operand::Call(self.call()?))
            }
            _ => Ok(Operand::Path(self.path()?)),
        }
    }

    /// Except in updates, a path may continue after its closing parenthesis: `(a).b`.
    fn continued(&mut self, operand: Operand) -> Result<Operand, Fault> {
        match operand {
            Operand::Path(path) if self.kind != Kind::Update => Ok(Operand::Path(self.steps(path)?)),
            other => Ok(other),
        }
    }

    /// `:value`
    pub(super) fn value(&mut self) -> Result<Box<str>, Fault> {
        Ok(self.expect(TokenKind::ValueReference)?.into())
    }

    fn call(&mut self) -> Result<Call, Fault> {
        let name = self.expect(TokenKind::Word)?;
        let known = Function::ALL.into_iter().find(|function| function.name() == name);
        if known.is_none() {
            self.found(Stage::Function, Fault::UnknownFunction { name: name.to_owned() });
        }
        // The tree of an unknown function is never used, so any function will do.
        let function = known.unwrap_or(Function::Size);
        if self.kind == Kind::Update {
            self.count_operator()?;
        }
        let append = usize::from(function == Function::ListAppend);
        if append == 1 && self.appends > 0 {
            self.found(Stage::Misuse, Fault::MisusedFunction { name: function.name() });
        }
        self.enter()?;
        self.appends += append;
        self.expect(TokenKind::OpenParenthesis)?;
        let arguments = self.list(Self::operand)?;
        self.expect(TokenKind::CloseParenthesis)?;
        self.appends -= append;
        self.leave();
        Ok(Call { function, arguments })
    }

    fn check_operand(&mut self, operand: &Operand) {
        if let Operand::Call(call) = operand
            && !call.function.is_operand(self.kind)
        {
            self.found(Stage::Misuse, Fault::MisusedFunction { name: call.function.name() });
        }
    }

    pub(super) fn path(&mut self) -> Result<Path, Fault> {
        let head = self.name()?;
        self.steps(Path { head, steps: Vec::new() })
    }

    fn steps(&mut self, mut path: Path) -> Result<Path, Fault> {
        loop {
            if self.take(TokenKind::Dot) {
                let name = self.name()?;
                path.steps.push(Step::Member(name));
            } else if self.take(TokenKind::OpenBracket) {
                let index = self.expect(TokenKind::Number)?;
                let step = self.index(index);
                path.steps.push(step);
                self.expect(TokenKind::CloseBracket)?;
            } else {
                break;
            }
        }
        let levels = 1 + path.steps.len();
        if levels > PATH_LEVELS_MAX {
            self.found(Stage::Path, Fault::PathTooDeep { levels });
        }
        Ok(path)
    }

    fn index(&mut self, digits: &str) -> Step {
        match digits.parse() {
            Ok(index) if index <= LIST_INDEX_MAX => Step::Index(index),
            Ok(_) | Err(_) => {
                self.found(Stage::Path, Fault::IndexOutOfRange { index: digits.to_owned() });
                Step::Index(0)
            }
        }
    }

    fn name(&mut self) -> Result<Name, Fault> {
        if self.peek() == TokenKind::NameReference {
            return Ok(Name::Reference(self.expect(TokenKind::NameReference)?.into()));
        }
        let word = self.expect(TokenKind::Word)?;
        if is_reserved(word) {
            self.found(Stage::Word, Fault::ReservedWord { word: word.to_owned() });
        }
        let name = AttributeName::parse(word).expect("a word is not empty and shorter than an expression");
        Ok(Name::Literal(name))
    }
}

/// Tokens, counters and errors.
impl<'a> Parser<'a> {
    /// Parses the whole text.
    fn tree(&mut self) -> Result<Tree, Fault> {
        let tree = match self.kind {
            Kind::Condition | Kind::Filter | Kind::KeyCondition | Kind::SearchCondition => {
                Tree::Condition(self.condition()?)
            }
            Kind::Update => Tree::Update(self.update()?),
            Kind::Projection => Tree::Projection(self.list(Self::path)?),
        };
        self.expect(TokenKind::End)?;
        Ok(tree)
    }

    pub(super) fn peek(&self) -> TokenKind {
        self.tokens[self.next].kind
    }

    fn peek_after(&self) -> TokenKind {
        self.tokens.get(self.next + 1).map_or(TokenKind::End, |token| token.kind)
    }

    fn advance(&mut self) {
        // The last token, `End`, is never passed, so there is always a next token.
        self.next = (self.next + 1).min(self.tokens.len() - 1);
    }

    pub(super) fn take(&mut self, kind: TokenKind) -> bool {
        let taken = self.peek() == kind;
        if taken {
            self.advance();
        }
        taken
    }

    /// Takes the next token, which must be of this kind; returns its text.
    pub(super) fn expect(&mut self, kind: TokenKind) -> Result<&'a str, Fault> {
        if self.peek() != kind {
            return Err(self.unexpected());
        }
        let text = self.token_text(self.tokens[self.next]);
        self.advance();
        Ok(text)
    }

    /// Parses one or more elements, separated by commas.
    pub(super) fn list<T>(
        &mut self,
        mut element: impl FnMut(&mut Self) -> Result<T, Fault>,
    ) -> Result<Vec<T>, Fault> {
        let mut elements = vec![element(self)?];
        while self.take(TokenKind::Comma) {
            elements.push(element(self)?);
        }
        Ok(elements)
    }

    /// Opens a pair of parentheses, together with redundant pairs directly inside it. These are read in a loop, so any
    /// number of them needs no stack. Returns the number of pairs, for `close`.
    pub(super) fn open(&mut self) -> Result<usize, Fault> {
        let mut pairs = 1;
        let mut close = self.tokens[self.next].close;
        self.expect(TokenKind::OpenParenthesis)?;
        while self.peek() == TokenKind::OpenParenthesis
            && close != 0
            && self.tokens[self.next].close + 1 == close
        {
            self.found(Stage::Parentheses, Fault::RedundantParentheses);
            pairs += 1;
            close -= 1;
            self.advance();
        }
        Ok(pairs)
    }

    pub(super) fn close(&mut self, pairs: usize) -> Result<(), Fault> {
        for _ in 0..pairs {
            self.expect(TokenKind::CloseParenthesis)?;
        }
        Ok(())
    }

    /// Must be called before parsing an operand inside another one.
    pub(super) fn enter(&mut self) -> Result<(), Fault> {
        self.depth += 1;
        if self.depth > DEPTH_MAX { Err(Fault::TooDeep { levels: self.depth }) } else { Ok(()) }
    }

    pub(super) fn leave(&mut self) {
        self.depth -= 1;
    }

    pub(super) fn count_operator(&mut self) -> Result<(), Fault> {
        self.operators += 1;
        if self.operators > OPERATORS_MAX {
            return Err(Fault::TooManyOperators { count: self.operators });
        }
        Ok(())
    }

    /// Records an error that does not end parsing.
    pub(super) fn found(&mut self, stage: Stage, fault: Fault) {
        // Only the first error of each sort is needed.
        if self.faults.iter().all(|(known, _)| *known != stage) {
            self.faults.push((stage, fault));
        }
    }

    fn first_fault(self) -> Option<Fault> {
        let updating = self.kind == Kind::Update;
        let order = |stage: Stage| match stage {
            Stage::Word if updating => (Stage::Function, false),
            other => (other, updating),
        };
        self.faults.into_iter().min_by_key(|(stage, _)| order(*stage)).map(|(_, fault)| fault)
    }

    /// The syntax error at the next token.
    pub(super) fn unexpected(&self) -> Fault {
        let token = self.tokens[self.next];
        let before = self.next.checked_sub(1).map_or(token, |index| self.tokens[index]);
        let after = self.tokens.get(self.next + 1).copied().unwrap_or(token);
        let end = if after.kind == TokenKind::End { token.end } else { after.end };
        let near = match token.kind {
            TokenKind::End => self.token_text(before),
            _ => &self.text[usize::from(before.start)..usize::from(end)],
        };
        let text = match token.kind {
            TokenKind::End => "<EOF>",
            _ => self.token_text(token),
        };
        Fault::Syntax { token: text.to_owned(), near: near.to_owned() }
    }

    fn token_text(&self, token: Token) -> &'a str {
        &self.text[usize::from(token.start)..usize::from(token.end)]
    }
}
