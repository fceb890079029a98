//! Links lead somewhere, and every page can be reached.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::markdown::{Page, links_in, root};

/// Besides these, a clone may hold its user's data directories and virtual environments.
const FOLDERS: [&str; 7] = [".ci", "deploy", "docs", "proto", "simulation", "src", "tests"];

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = std::fs::read_dir(folder).unwrap_or_else(|error| panic!("{folder:?}: {error}"));
    entries.map(|entry| entry.expect("the folder can be read").path())
}

fn is_markdown(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

fn markdown_below(path: PathBuf) -> Vec<PathBuf> {
    if path.ends_with("target") || path.ends_with("node_modules") {
        Vec::new()
    } else if path.is_dir() {
        entries(&path).flat_map(markdown_below).collect()
    } else {
        Vec::from_iter(is_markdown(&path).then_some(path))
    }
}

/// What is wrong with a relative link, if anything.
fn defect(page: &Page, link: &str) -> Option<&'static str> {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let folder = page.path.parent().expect("a file is in a folder");
    let target = if file.is_empty() { page.path.clone() } else { folder.join(file) };
    if !target.exists() {
        return Some("no such file");
    }
    let has_anchor = || is_markdown(&target) && Page::read(&target).anchors().iter().any(|one| one == anchor);
    (!anchor.is_empty() && !has_anchor()).then_some("no such heading")
}

#[test]
fn relative_links_and_anchors_resolve() {
    let in_root = entries(root()).filter(|path| is_markdown(path));
    let in_folders = FOLDERS.iter().flat_map(|folder| markdown_below(root().join(folder)));
    let (mut checked, mut broken) = (0, Vec::new());
    for page in in_root.chain(in_folders).map(Page::read) {
        for link in page.links().iter().filter(|link| !link.contains("://")) {
            checked += 1;
            broken.extend(defect(&page, link).map(|why| format!("{}: {link}: {why}", page.path.display())));
        }
    }
    assert!(checked > 0, "no links were found");
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn the_table_of_contents_lists_every_page() {
    let docs = root().join("docs");
    let contents = Page::read("docs/README.md");
    let links = contents.rows("Page").into_iter().flat_map(|row| links_in(row[0]));
    let listed: BTreeSet<PathBuf> = links.map(|link| docs.join(link)).collect();
    let mut pages = BTreeSet::from_iter(markdown_below(docs));
    pages.remove(&contents.path);
    let differing: Vec<_> = pages.symmetric_difference(&listed).collect();
    assert!(differing.is_empty(), "only in docs/ or only in the table of docs/README.md: {differing:?}");
}
