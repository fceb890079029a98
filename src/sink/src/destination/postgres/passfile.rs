//! libpq's password file. Source: PostgreSQL's manual, "The Password File".

use std::os::unix::fs::PermissionsExt;

/// The text of a password file. `None`: it is missing, or others may read it, so that libpq ignores it, too.
pub(super) fn read(path: &str) -> Option<String> {
    let is_private = std::fs::metadata(path).ok()?.permissions().mode() & 0o077 == 0;
    std::fs::read_to_string(path).ok().filter(|_| is_private)
}

/// The password in the first line that matches a host, a port, a database and a user.
pub(super) fn look_up(text: &str, wanted: [&str; 4]) -> Option<String> {
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    lines.map(fields).find_map(|fields| {
        let matches = fields.iter().zip(wanted).all(|(field, wanted)| field == "*" || field == wanted);
        fields.get(wanted.len()).filter(|_| matches).cloned()
    })
}

/// Colons separate the fields, and a backslash takes the next character as it is.
fn fields(line: &str) -> Vec<String> {
    let mut fields = Vec::new();
    let mut field = String::new();
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        match character {
            ':' => fields.push(std::mem::take(&mut field)),
            '\\' => field.extend(characters.next()),
            other => field.push(other),
        }
    }
    fields.push(field);
    fields
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_matching_line_has_the_password() {
        let text = "# db:*:*:me:comment\ndb:*\ndb:5433:*:me:other\ndb:*:shop:me:a\\:b\\\\\r\n*:*:*:*:any\n";
        assert_eq!(look_up(text, ["db", "5432", "shop", "me"]).as_deref(), Some("a:b\\"));
        assert_eq!(look_up(text, ["db", "5432", "shop", "you"]).as_deref(), Some("any"));
        assert_eq!(look_up("db:*:*:me:secret", ["other", "5432", "shop", "me"]), None);
    }
}
