//! Reduces a Rust file to the code of the product, and finds the paths in it.

/// A file whose comments, literals and tests are blank. It keeps its lines.
pub struct Source {
    pub code: String,
}

impl Source {
    pub fn new(text: &str) -> Self {
        let blank = |text: &str| text.chars().map(|it| if it == '\n' { it } else { ' ' }).collect::<String>();
        let (mut code, mut rest) = (String::new(), text);
        while let Some(first) = rest.chars().next() {
            let skipped = skipped_length(rest, code.bytes().next_back().is_some_and(is_word));
            let piece;
            (piece, rest) = rest.split_at(skipped.unwrap_or(first.len_utf8()));
            code += &skipped.map_or_else(|| piece.to_owned(), |_| blank(piece));
        }
        while let Some(start) = code.find("#[cfg(test)]") {
            let test = start..item_end(&code, start);
            code.replace_range(test.clone(), &blank(&code[test]));
        }
        Self { code }
    }

    /// Its words, with their lines.
    pub fn words(&self) -> impl Iterator<Item = (usize, &str)> {
        let is_break = |it: char| !u8::try_from(it).is_ok_and(is_word);
        self.code
            .lines()
            .zip(1..)
            .flat_map(move |(text, line)| text.split(is_break).map(move |word| (line, word)))
    }

    /// The paths below `root` ("crate", "std"), with groups expanded, and their lines.
    pub fn paths(&self, root: &str) -> Vec<(usize, String)> {
        let (mut paths, from) = (Vec::new(), format!("{root}::"));
        for (at, _) in self.code.match_indices(&from) {
            if !self.code[..at].bytes().next_back().is_some_and(|byte| is_word(byte) || byte == b':') {
                let mut names = Vec::new();
                use_tree(self.code.as_bytes(), &mut (at + from.len()), "", &mut names);
                let line = self.code[..at].matches('\n').count() + 1;
                paths.extend(names.into_iter().map(|name| (line, name)));
            }
        }
        paths
    }
}

/// The length of the comment or literal that a text begins with.
fn skipped_length(rest: &str, is_in_word: bool) -> Option<usize> {
    let is_character =
        rest.starts_with("'\\") || (rest.starts_with('\'') && rest.chars().nth(2) == Some('\''));
    match rest.as_bytes() {
        [b'/', b'/', ..] => rest.find('\n').or(Some(rest.len())),
        [b'/', b'*', ..] => rest.find("*/").map(|end| end + 2),
        [b'"', ..] => Some(quoted(rest, '"')),
        _ if is_character => Some(quoted(rest, '\'')),
        _ => raw_string(rest).filter(|_| !is_in_word),
    }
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

/// Where the item that begins at `from` ends.
fn item_end(code: &str, from: usize) -> usize {
    let mut depth = 0;
    let is_last = |byte: u8| {
        depth += i32::from(b"([{".contains(&byte)) - i32::from(b")]}".contains(&byte));
        depth <= 0 && b"};".contains(&byte)
    };
    code[from..].bytes().position(is_last).map_or(code.len(), |at| from + at + 1)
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
