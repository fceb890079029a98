//! Splits a source file into code and comments, and finds its tests and imports.

/// A Rust file, split into code and comments. Both keep its lines and columns, with the other one and all literals
/// blank.
pub struct Source<'a> {
    pub path: &'a str,
    pub code: String,
    pub comments: String,
    /// For each line, whether it belongs to a test.
    pub test: Vec<bool>,
    /// Modules declared below `#[cfg(test)]`; their files are tests, too.
    pub test_modules: Vec<String>,
}

#[derive(Clone, Copy, PartialEq)]
enum Part {
    Code,
    Comment,
    Literal,
}

impl<'a> Source<'a> {
    pub fn new(path: &'a str, text: &'a str) -> Self {
        let parts = parts(text);
        let only = |wanted: Part| -> String {
            let keep = |(byte, part): (u8, &Part)| if *part == wanted || byte == b'\n' { byte } else { b' ' };
            let bytes = text.bytes().zip(&parts).map(keep).collect();
            String::from_utf8(bytes).expect("characters are blanked whole")
        };
        let (code, comments) = (only(Part::Code), only(Part::Comment));
        let mut test =
            vec![path.starts_with("tests/") || path.ends_with("_test.rs"); text.lines().count() + 1];
        let mut test_modules = Vec::new();
        for (at, _) in code.match_indices("#[cfg(test)]") {
            let (end, module) = item_end(&code, at);
            test[line_of(&code, at) - 1..line_of(&code, end)].fill(true);
            test_modules.extend(module);
        }
        Self { path, code, comments, test, test_modules }
    }

    /// The top-level module that the file belongs to, if it is in `src`.
    pub fn module(&self) -> Option<&'a str> {
        let inside = self.path.strip_prefix("src/")?;
        Some(inside.split('/').next()?.trim_end_matches(".rs"))
    }

    pub fn is_module_root(&self) -> bool {
        self.path.strip_prefix("src/").is_some_and(|inside| !inside.contains('/'))
    }

    pub fn is_test(&self, line: usize) -> bool {
        self.test[line - 1]
    }

    /// The words of its code outside tests, with their lines.
    pub fn words(&self) -> impl Iterator<Item = (usize, &str)> {
        let words = |line: &'_ str| -> Vec<(usize, usize)> {
            let mut found = Vec::new();
            let mut begin = None;
            for (at, byte) in line.bytes().chain([b' ']).enumerate() {
                match (is_word(byte), begin) {
                    (true, None) => begin = Some(at),
                    (false, Some(from)) => {
                        found.push((from, at));
                        begin = None;
                    }
                    _ => {}
                }
            }
            found
        };
        let lines = self.code.lines().enumerate().filter(|(at, _)| !self.test[*at]);
        lines.flat_map(move |(at, line)| words(line).into_iter().map(move |(a, b)| (at + 1, &line[a..b])))
    }

    /// The paths below `root` ("crate", "std") in its code outside tests, with groups expanded.
    pub fn paths(&self, root: &str) -> Vec<(usize, String)> {
        let mut paths = Vec::new();
        let from = format!("{root}::");
        for (at, _) in self.code.match_indices(&from) {
            let before = self.code[..at].bytes().next_back();
            let line = line_of(&self.code, at);
            if !before.is_some_and(|byte| is_word(byte) || byte == b':') && !self.is_test(line) {
                let mut names = Vec::new();
                use_tree(self.code.as_bytes(), &mut (at + from.len()), "", &mut names);
                paths.extend(names.into_iter().map(|name| (line, name)));
            }
        }
        paths
    }

    /// Its functions outside tests: line, name, number of lines.
    pub fn functions(&self) -> Vec<(usize, &str, usize)> {
        self.all_functions().into_iter().filter(|(line, ..)| !self.is_test(*line)).collect()
    }

    /// The innermost function that contains a line: its first line and its name.
    pub fn function_around(&self, line: usize) -> Option<(usize, &str)> {
        let mut functions = self.all_functions().into_iter();
        let (first, name, _) =
            functions.rfind(|(first, _, length)| (*first..first + length).contains(&line))?;
        Some((first, name))
    }

    fn all_functions(&self) -> Vec<(usize, &str, usize)> {
        let mut functions = Vec::new();
        for (at, _) in self.code.match_indices("fn ") {
            let line = line_of(&self.code, at);
            let name = self.code[at + 3..].split(|c: char| !c.is_alphanumeric() && c != '_').next();
            let word = !self.code[..at].bytes().next_back().is_some_and(is_word);
            if let (true, Some(name)) = (word, name.filter(|name| !name.is_empty())) {
                let (end, _) = item_end(&self.code, at);
                functions.push((line, name, line_of(&self.code, end) - line + 1));
            }
        }
        functions
    }
}

/// The part that each byte belongs to.
fn parts(text: &str) -> Vec<Part> {
    let bytes = text.as_bytes();
    let mut parts = vec![Part::Code; bytes.len()];
    let mut at = 0;
    while at < bytes.len() {
        let rest = &text[at..];
        let free = at == 0 || !is_word(bytes[at - 1]);
        let (part, length) = if rest.starts_with("//") {
            (Part::Comment, rest.find('\n').unwrap_or(rest.len()))
        } else if rest.starts_with("/*") {
            (Part::Comment, block_comment(rest))
        } else if let Some(length) = raw_string(rest).filter(|_| free) {
            (Part::Literal, length)
        } else if rest.starts_with('"') {
            (Part::Literal, quoted(rest, '"'))
        } else if rest.starts_with("'\\") || is_character(rest) {
            (Part::Literal, quoted(rest, '\''))
        } else {
            (Part::Code, rest.chars().next().map_or(1, char::len_utf8))
        };
        parts[at..at + length].fill(part);
        at += length;
    }
    parts
}

fn is_character(rest: &str) -> bool {
    let mut chars = rest.chars();
    chars.next() == Some('\'') && chars.next().is_some() && chars.next() == Some('\'')
}

fn block_comment(rest: &str) -> usize {
    let (mut depth, mut at) = (0, 0);
    while at < rest.len() {
        match &rest.as_bytes()[at..rest.len().min(at + 2)] {
            b"/*" => (depth, at) = (depth + 1, at + 2),
            b"*/" => (depth, at) = (depth - 1, at + 2),
            _ => at += 1,
        }
        if depth == 0 {
            return at;
        }
    }
    rest.len()
}

fn raw_string(rest: &str) -> Option<usize> {
    let inside = rest.strip_prefix("br").or_else(|| rest.strip_prefix('r'))?;
    let hashes = inside.len() - inside.trim_start_matches('#').len();
    let body = inside[hashes..].strip_prefix('"')?;
    let end = format!("\"{}", "#".repeat(hashes));
    let length = body.find(&end).map_or(body.len(), |at| at + end.len());
    Some(rest.len() - body.len() + length)
}

fn quoted(rest: &str, quote: char) -> usize {
    let mut escaped = false;
    for (at, c) in rest.char_indices().skip(1) {
        if c == quote && !escaped {
            return at + 1;
        }
        escaped = c == '\\' && !escaped;
    }
    rest.len()
}

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

fn line_of(text: &str, at: usize) -> usize {
    text[..at].bytes().filter(|byte| *byte == b'\n').count() + 1
}

/// The end of the item that begins at `from`, and its name if it is a module in another file.
fn item_end(code: &str, from: usize) -> (usize, Option<String>) {
    let mut depth = 0;
    for (at, byte) in code.bytes().enumerate().skip(from) {
        match byte {
            b'(' | b'[' | b'{' => depth += 1,
            b')' | b']' | b'}' => {
                depth -= 1;
                if depth == 0 && byte == b'}' {
                    return (at, None);
                }
            }
            b';' if depth == 0 => {
                let module = code[from..at].split("mod ").nth(1).map(|name| name.trim().to_owned());
                return (at, module);
            }
            _ => {}
        }
    }
    (code.len(), None)
}

/// Adds the paths of a `use` tree, or the path in an expression, to `found`.
fn use_tree(code: &[u8], at: &mut usize, prefix: &str, found: &mut Vec<String>) {
    let skip_blank = |at: &mut usize| {
        while code.get(*at).is_some_and(u8::is_ascii_whitespace) {
            *at += 1;
        }
    };
    skip_blank(at);
    if code.get(*at) == Some(&b'{') {
        *at += 1;
        loop {
            skip_blank(at);
            match code.get(*at) {
                Some(b',') => *at += 1,
                Some(b'}') | None => break,
                Some(_) => {
                    let before = *at;
                    use_tree(code, at, prefix, found);
                    *at = (*at).max(before + 1);
                }
            }
        }
        *at += 1;
        return;
    }
    let from = *at;
    while code.get(*at).is_some_and(|byte| is_word(*byte) || *byte == b'*') {
        *at += 1;
    }
    let name = String::from_utf8_lossy(&code[from..*at]).into_owned();
    let path = if prefix.is_empty() { name } else { format!("{prefix}::{name}") };
    if code[*at..].starts_with(b"::")
        && code.get(*at + 2).is_some_and(|byte| is_word(*byte) || b"{*".contains(byte))
    {
        *at += 2;
        return use_tree(code, at, &path, found);
    }
    found.push(path);
    skip_blank(at);
    if code[*at..].starts_with(b"as ") {
        *at += 3;
        while code.get(*at).is_some_and(|byte| is_word(*byte)) {
            *at += 1;
        }
    }
}
