//! The first page: `index.html`, with the style and the modules that it needs in it.

use std::sync::LazyLock;

use axum::http::HeaderValue;
use base64::{Engine, engine::general_purpose::STANDARD};
use sha2::{Digest, Sha256};

use super::compact::compact;

/// The style, then the modules, each after those that it imports. They become one module, so they must not declare the same
/// name.
pub(super) const PARTS: [(&str, &str); 5] = [
    ("console.css", include_str!("assets/console.css")),
    ("cluster.js", include_str!("assets/cluster.js")),
    ("dom.js", include_str!("assets/dom.js")),
    ("overview.js", include_str!("assets/overview.js")),
    ("main.js", include_str!("assets/main.js")),
];

pub(super) static FIRST: LazyLock<First> = LazyLock::new(First::new);

/// The first page.
pub(super) struct First {
    pub html: String,
    /// The content security policy. It allows the page's own style and script by their hashes.
    pub policy: HeaderValue,
}

impl First {
    fn new() -> Self {
        let [style, modules @ ..] = PARTS.map(|(_, text)| compact(text));
        let script: String = modules.iter().map(|module| without_imports(module)).collect();
        let hash = |text: &str| STANDARD.encode(Sha256::digest(text));
        let policy = format!(
            "default-src 'none'; script-src 'self' 'sha256-{}'; style-src 'sha256-{}'; connect-src 'self'; \
             img-src 'self' data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
            hash(&script),
            hash(&style),
        );
        Self {
            html: include_str!("assets/index.html")
                .replacen("{script}", &script, 1)
                .replacen("{style}", &style, 1),
            policy: HeaderValue::try_from(policy).expect("it is printable"),
        }
    }
}

/// A module without its `import` statements.
fn without_imports(module: &str) -> String {
    let mut is_import = false;
    let kept = module.split_inclusive('\n').filter(|line| {
        let is_left_out = is_import || line.starts_with("import ");
        is_import = is_left_out && !line.ends_with(";\n");
        !is_left_out
    });
    kept.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_that_import_are_left_out_and_calls_stay() {
        let module =
            "import { a } from \"./a.js\";\nimport {\n    b,\n} from \"./b.js\";\nimport(\"./c.js\");\n";
        assert_eq!(without_imports(module), "import(\"./c.js\");\n");
    }
}
