//! Leaves out of scripts and styles what only their readers need.

/// A script or a style without indentation, without some spaces, and without lines that are only comments. Template literals stay as they are, so a
/// backtick that neither begins nor ends one must be written as `\x60`.
pub(super) fn compact(source: &str) -> String {
    let (mut is_comment, mut is_literal, mut kept) = (false, false, String::new());
    for line in source.lines() {
        let mut code = if is_literal { line } else { line.trim_start() };
        if !is_literal && (is_comment || code.starts_with("/*")) {
            let rest = code.split_once("*/").map(|(_, rest)| rest);
            (is_comment, code) = (rest.is_none(), rest.unwrap_or_default());
        }
        if is_literal || !(code.is_empty() || code.starts_with("//")) {
            // Up to its first quote or slash, a line has no text, no pattern and no comment.
            let plain = if is_literal { 0 } else { code.find(['"', '\'', '`', '/']).unwrap_or(code.len()) };
            let tight = code[..plain].replace(", ", ",").replace(" = ", "=").replace(" => ", "=>");
            is_literal ^= code.matches('`').count() % 2 == 1;
            kept.extend([&tight, &code[plain..], "\n"]);
        }
    }
    debug_assert!(!is_literal && !is_comment, "a literal or a comment does not end");
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_indentation_go_and_literals_stay() {
        let source = "// it's `a\n/**\n * b\n */\n  /** @type {C} */ (c);\n\n  d(`e\n\n  // f\n`);\n  g\n";
        assert_eq!(compact(source), " (c);\nd(`e\n\n  // f\n`);\ng\n");
        assert_eq!(compact("let a = (b, c) => 'd, e = f';\n"), "let a=(b,c)=>'d, e = f';\n");
    }
}
