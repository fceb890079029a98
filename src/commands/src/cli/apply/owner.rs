//! Which template has made a table or a trigger. That is kept in a tag: `stack:NAME` for a template that was given `--stack`, and
//! otherwise `file:NAME:HASH`, with the name of its file and a hash of its folder.

use std::path::Path;

use xxhash_rust::xxh3::xxh3_64;

pub(super) const TEMPLATE_TAG: &str = "watertable:template";
/// On a table: a short hash of the name of each global index that its template had when it was last applied.
pub(super) const INDEXES_TAG: &str = "watertable:indexes";
/// On a table: a short hash of the last resource policy that its template had.
pub(super) const POLICY_TAG: &str = "watertable:policy";
const NAME_CHARACTERS_MAX: usize = 128;

/// Whose a resource is, as one template sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ownership {
    Own,
    /// It was made by hand, or by version 0.3.
    Unrecorded,
    /// Its template has the same name in another folder. That may be another one, or another checkout of this one.
    Namesake,
    Foreign,
}

/// A template, as its tag names it.
#[derive(Clone, Debug)]
pub(super) struct Owner(pub String);

pub(super) fn short_hash(bytes: &[u8]) -> String {
    format!("{:08x}", xxh3_64(bytes) as u32)
}

/// A name that a tag can hold, and that no other name becomes.
fn for_tag(name: &str) -> String {
    let is_allowed = |it: &char| it.is_ascii_alphanumeric() || "+-=._@".contains(*it);
    let allowed: String = name.chars().filter(is_allowed).take(NAME_CHARACTERS_MAX).collect();
    if allowed == name { allowed } else { format!("{allowed}/{}", short_hash(name.as_bytes())) }
}

impl Owner {
    /// `path`: absolute, and without links; `None` for a pipe. Without a stack, that owns nothing.
    pub(super) fn new(stack: Option<&str>, path: Option<&Path>) -> Self {
        let path = match (stack, path) {
            (Some(stack), _) => return Self(format!("stack:{}", for_tag(stack))),
            (None, None) => return Self(String::new()),
            (None, Some(path)) => path,
        };
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let folder = short_hash(path.parent().unwrap_or(path).as_os_str().as_encoded_bytes());
        Self(format!("file:{}:{folder}", for_tag(&name)))
    }

    /// Whether it stands for one deployment. A file may be applied once for each stage, with other parameters.
    pub(super) fn is_stack(&self) -> bool {
        self.0.starts_with("stack:")
    }

    /// `tag`: that of the resource.
    pub(super) fn ownership(&self, tag: Option<&str>) -> Ownership {
        fn file_name(tag: &str) -> Option<&str> {
            Some(tag.strip_prefix("file:")?.split_once(':')?.0)
        }
        match tag {
            None | Some("") => Ownership::Unrecorded,
            Some(tag) if tag == self.0 => Ownership::Own,
            Some(tag) if file_name(tag).is_some() && file_name(tag) == file_name(&self.0) => {
                Ownership::Namesake
            }
            Some(_) => Ownership::Foreign,
        }
    }
}

/// Says whose a resource is that is not the template's own. It continues a sentence that names the resource.
pub(super) fn describe(ownership: Ownership, tag: Option<&str>) -> String {
    let mut parts = tag.unwrap_or_default().split(':');
    let (kind, name) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    match ownership {
        Ownership::Own => "was not made by this template".to_owned(),
        Ownership::Unrecorded => "has no record of the template that made it".to_owned(),
        Ownership::Namesake => format!("was made by a {name} in another folder"),
        Ownership::Foreign => format!("was made by the {kind} {name}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_is_known_by_its_stack_or_else_by_its_path() {
        let owner = |stack, path: &str| Owner::new(stack, Some(Path::new(path)));
        let of = |stack, path| owner(None, "/shop/a:b.yaml").ownership(Some(&owner(stack, path).0));
        assert_eq!(of(None, "/shop/a:b.yaml"), Ownership::Own);
        assert_eq!(of(None, "/mail/a:b.yaml"), Ownership::Namesake);
        assert_eq!(of(None, "/shop/ab.yaml"), Ownership::Foreign);
        assert_eq!(of(Some("shop"), "/shop/a:b.yaml"), Ownership::Foreign);
        assert_eq!(owner(Some("shop"), "/a").ownership(Some(&owner(Some("shop"), "/b").0)), Ownership::Own);
        assert_eq!(owner(Some("shop"), "/a").ownership(Some("stack:mail")), Ownership::Foreign);
        let pipe = Owner::new(None, None);
        assert_eq!(pipe.ownership(Some(&pipe.0)), Ownership::Unrecorded);
    }
}
