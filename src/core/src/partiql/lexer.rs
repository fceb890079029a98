//! Divides a statement into tokens.

/// A token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Token {
    /// A name or a keyword.
    Word(String),
    /// A name in double quotes.
    Name(String),
    /// A text in single quotes.
    Text(String),
    /// A number, as written.
    Number(String),
    /// An operator, a bracket or a separator.
    Sign(&'static str),
}

/// A token, and where it begins: its line, its column, and its length in characters.
#[derive(Clone, Debug)]
pub(super) struct Placed {
    pub token: Token,
    pub place: (usize, usize, usize),
}

/// Longer ones first.
const SIGNS: [&str; 26] = [
    "<<", ">>", "<=", ">=", "<>", "!=", "||", "=", "<", ">", "(", ")", "[", "]", "{", "}", ",", ".", ":",
    ";", "?", "*", "+", "-", "/", "%",
];

pub(super) fn tokens(statement: &str) -> Result<Vec<Placed>, String> {
    let mut lexer = Lexer { rest: statement, line: 1, column: 1 };
    let mut tokens = Vec::new();
    while lexer.skip()? {
        let (line, column, before) = (lexer.line, lexer.column, lexer.rest.len());
        let token = lexer.token()?;
        let length = statement[statement.len() - before..statement.len() - lexer.rest.len()].chars().count();
        tokens.push(Placed { token, place: (line, column, length) });
    }
    Ok(tokens)
}

/// Divides a script at the semicolons outside of texts, names and comments. Behind an error, the rest is one statement:
/// parsing it tells the error.
pub fn statements(script: &str) -> Vec<&str> {
    let mut lexer = Lexer { rest: script, line: 1, column: 1 };
    let (mut found, mut begin) = (Vec::new(), None);
    loop {
        let more = lexer.skip();
        let at = script.len() - lexer.rest.len();
        match more.and_then(|more| more.then(|| lexer.token()).transpose()) {
            Ok(Some(Token::Sign(";"))) => {
                found.extend(begin.take().map(|begin| script[begin..at].trim_end()))
            }
            Ok(Some(_)) => _ = begin.get_or_insert(at),
            Ok(None) => break,
            Err(_) => {
                begin.get_or_insert(at);
                break;
            }
        }
    }
    found.extend(begin.map(|begin| &script[begin..]));
    found
}

/// Whether a text, a name, a comment or a bracket is still open at the end.
pub fn is_unfinished(script: &str) -> bool {
    let mut lexer = Lexer { rest: script, line: 1, column: 1 };
    let mut depth = 0;
    loop {
        match lexer.skip() {
            Ok(true) => {}
            Ok(false) => return depth > 0,
            Err(_) => return true,
        }
        let is_quoted = lexer.rest.starts_with(['\'', '"']);
        match lexer.token() {
            Ok(Token::Sign("{" | "[" | "(" | "<<")) => depth += 1,
            Ok(Token::Sign("}" | "]" | ")" | ">>")) => depth -= 1,
            Ok(_) => {}
            Err(_) => return is_quoted,
        }
    }
}

struct Lexer<'a> {
    rest: &'a str,
    line: usize,
    column: usize,
}

impl<'a> Lexer<'a> {
    fn take(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(bytes);
        for character in taken.chars() {
            (self.line, self.column) =
                if character == '\n' { (self.line + 1, 1) } else { (self.line, self.column + 1) };
        }
        self.rest = rest;
        taken
    }

    /// Skips spaces and comments; returns whether there is more.
    fn skip(&mut self) -> Result<bool, String> {
        loop {
            let spaces = self.rest.len() - self.rest.trim_start().len();
            self.take(spaces);
            if self.rest.starts_with("--") {
                self.take(self.rest.find('\n').unwrap_or(self.rest.len()));
            } else if self.rest.starts_with("/*") {
                let end = self.rest.find("*/").ok_or_else(|| malformed(""))?;
                self.take(end + 2);
            } else {
                return Ok(!self.rest.is_empty());
            }
        }
    }

    fn token(&mut self) -> Result<Token, String> {
        let first = self.rest.chars().next().unwrap_or_default();
        let digit_follows = self.rest[first.len_utf8()..].starts_with(|next: char| next.is_ascii_digit());
        match first {
            '\'' => Ok(Token::Text(self.quoted('\'')?)),
            '"' => Ok(Token::Name(self.quoted('"')?)),
            _ if first.is_ascii_digit() || (first == '.' && digit_follows) => {
                let number = self.number();
                // DynamoDB needs both the exponent and the scale, the digits behind the point less that, in 32 bits.
                let (digits, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
                let fraction = digits.split_once('.').map_or(0, |(_, fraction)| fraction.len());
                let scale = |exponent: i32| i32::try_from(fraction).ok()?.checked_sub(exponent);
                exponent.parse().ok().and_then(scale).ok_or_else(|| malformed(""))?;
                Ok(Token::Number(number.to_owned()))
            }
            _ if first.is_alphabetic() || first == '_' || first == '$' => {
                let is_part = |part: char| part.is_alphanumeric() || part == '_' || part == '$';
                let end = self.rest.find(|part| !is_part(part)).unwrap_or(self.rest.len());
                Ok(Token::Word(self.take(end).to_owned()))
            }
            _ => {
                let sign = SIGNS.iter().find(|sign| self.rest.starts_with(**sign));
                let sign = sign.ok_or_else(|| malformed(""))?;
                self.take(sign.len());
                Ok(Token::Sign(sign))
            }
        }
    }

    /// A text in quotes; two quotes stand for one.
    fn quoted(&mut self, quote: char) -> Result<String, String> {
        let mut text = String::new();
        self.take(1);
        loop {
            let end = self.rest.find(quote).ok_or_else(|| malformed(""))?;
            text += self.take(end);
            self.take(1);
            if !self.rest.starts_with(quote) {
                return Ok(text);
            }
            self.take(1);
            text.push(quote);
        }
    }

    fn number(&mut self) -> &'a str {
        let bytes = self.rest.as_bytes();
        let digits =
            |from: usize| from + bytes[from..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        let mut end = digits(0);
        if bytes.get(end) == Some(&b'.') {
            end = digits(end + 1);
        }
        if matches!(bytes.get(end), Some(b'e' | b'E')) {
            let signed = end + 1 + usize::from(matches!(bytes.get(end + 1), Some(b'+' | b'-')));
            let exponent = digits(signed.min(bytes.len()));
            if exponent > signed {
                end = exponent;
            }
        }
        self.take(end)
    }
}

/// An error in DynamoDB's words.
pub(super) fn malformed(why: &str) -> String {
    format!("Statement wasn't well formed, can't be processed: {why}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_are_divided_at_semicolons_that_are_no_text() {
        for (script, expected) in [
            ("SELECT a;\n INSERT \"b;c\" 'it''s; so' ;;", vec!["SELECT a", "INSERT \"b;c\" 'it''s; so'"]),
            ("DELETE -- some; it's\n AND b; -- the end", vec!["DELETE -- some; it's\n AND b"]),
            ("a /* ; */ b; c", vec!["a /* ; */ b", "c"]),
            ("a; b # c; d", vec!["a", "b # c; d"]),
            ("a; /* open; b", vec!["a", "/* open; b"]),
            (" -- nothing", vec![]),
        ] {
            assert_eq!(statements(script), expected, "{script}");
        }
    }

    #[test]
    fn open_texts_and_brackets_are_unfinished() {
        for script in ["a 'it''s", "\"a", "{'a': [1, 2]", "f(", "a /* b", "'}' {"] {
            assert!(is_unfinished(script), "{script}");
        }
        for script in ["", "a 'it''s'", "{'a': [1, 2]}", "a -- it's (", "# 'a", "a)"] {
            assert!(!is_unfinished(script), "{script}");
        }
    }
}
