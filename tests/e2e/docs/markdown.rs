//! Reads the parts of Markdown that the manual uses: fenced code, headings, inline links and tables.

use std::path::{Path, PathBuf};

/// The root of the repository.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// A fenced block of code.
pub struct CodeBlock {
    pub language: String,
    pub text: String,
}

/// A Markdown file.
pub struct Page {
    pub path: PathBuf,
    pub code: Vec<CodeBlock>,
    /// The lines outside code blocks.
    prose: Vec<String>,
}

impl Page {
    /// Reads a file; a relative path starts at the repository's root.
    pub fn read(path: impl AsRef<Path>) -> Self {
        let path = root().join(path);
        let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path:?}: {error}"));
        Self::parse(path, &text)
    }

    fn parse(path: PathBuf, text: &str) -> Self {
        let mut page = Self { path, code: Vec::new(), prose: Vec::new() };
        let mut lines = text.lines();
        while let Some(line) = lines.next() {
            if let Some(language) = line.trim_start().strip_prefix("```") {
                let code: Vec<&str> = lines.by_ref().take_while(|line| line.trim() != "```").collect();
                page.code.push(CodeBlock { language: language.to_owned(), text: code.join("\n") });
            } else {
                page.prose.push(line.to_owned());
            }
        }
        page
    }

    /// Whether the text outside code blocks has this phrase on one line.
    pub fn says(&self, phrase: &str) -> bool {
        self.prose.iter().any(|line| line.contains(phrase))
    }

    /// The anchors of the headings, as GitHub makes them.
    pub fn anchors(&self) -> Vec<String> {
        let mut anchors = Vec::new();
        for (_, title) in self.prose.iter().filter_map(|line| heading(line)) {
            let is_kept = |letter: &char| letter.is_alphanumeric() || " -_".contains(*letter);
            let plain = title.to_lowercase().chars().filter(is_kept).collect::<String>().replace(' ', "-");
            let mut anchor = plain.clone();
            let mut repeats = 0;
            while anchors.contains(&anchor) {
                repeats += 1;
                anchor = format!("{plain}-{repeats}");
            }
            anchors.push(anchor);
        }
        anchors
    }

    /// The targets of links, images and link definitions.
    pub fn links(&self) -> Vec<String> {
        let inline = self.prose.split(String::is_empty).flat_map(|paragraph| links_in(&paragraph.join(" ")));
        let defined = self.prose.iter().filter_map(|line| line.strip_prefix('[')?.split_once("]: "));
        inline.chain(defined.map(|(_, target)| target.trim().to_owned())).collect()
    }

    /// The part of the page from a heading to the next one of the same or a higher level.
    pub fn section(&self, title: &str) -> Self {
        let mut lines = self.prose.iter();
        let level = lines.find_map(|line| heading(line).filter(|(_, found)| *found == title));
        let (level, _) = level.unwrap_or_else(|| panic!("{:?} has no heading {title:?}", self.path));
        let prose = lines.take_while(|line| heading(line).is_none_or(|(next, _)| next > level));
        Self { path: self.path.clone(), code: Vec::new(), prose: prose.cloned().collect() }
    }

    /// The rows of all tables that have a column with this title, as cells from that column on, without the backticks
    /// around them.
    pub fn rows(&self, column: &str) -> Vec<Vec<&str>> {
        let mut rows = Vec::new();
        for table in self.prose.split(|line| !line.starts_with('|')) {
            let [header, _rule, body @ ..] = table else { continue };
            if let Some(first) = cells(header).position(|title| title == column) {
                rows.extend(body.iter().map(|row| cells(row).skip(first).collect()));
            }
        }
        rows
    }
}

/// The targets of the inline links in a text.
pub fn links_in(text: &str) -> Vec<String> {
    let outside_code: String = text.split('`').step_by(2).collect();
    let targets = outside_code.split("](").skip(1).filter_map(|rest| rest.split_once(')'));
    targets.map(|(target, _)| target.to_owned()).collect()
}

/// The level and title of a heading.
fn heading(line: &str) -> Option<(usize, &str)> {
    let (marks, title) = line.split_once(' ')?;
    (!marks.is_empty() && marks.bytes().all(|mark| mark == b'#')).then_some((marks.len(), title))
}

fn cells(row: &str) -> impl Iterator<Item = &str> {
    row.split('|').skip(1).map(|cell| cell.trim().trim_matches('`'))
}

#[test]
fn code_is_not_taken_for_headings_or_links() {
    let text = "# Lambda's `API`\n```sh\n# [a](no.md)\n```\n## Lambda's API\n\
                `[b](no.md)` [`c`](c.md#top) ![d\ne](d.png)\n\n[f]: f.md";
    let page = Page::parse(PathBuf::new(), text);
    assert_eq!(page.anchors(), ["lambdas-api", "lambdas-api-1"]);
    assert_eq!(page.links(), ["c.md#top", "d.png", "f.md"]);
    assert_eq!((page.code[0].language.as_str(), page.code[0].text.as_str()), ("sh", "# [a](no.md)"));
}
