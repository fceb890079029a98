//! The one rule for steps that cannot be undone: say what would be lost, ask at a terminal, and otherwise refuse without `--yes`.
//!
//! An answer that does not come from a terminal never counts. Under `ssh HOST COMMAND` nobody sees the question in time, and in a
//! pipeline the input is meant for something else.

use std::io::{self, IsTerminal, Write};

use super::{Error, escape::escape_lines};

/// Returns if the user agrees at a terminal. `loss`: what is destroyed, what is kept, and that it cannot be undone.
pub fn require_consent(loss: &str) -> Result<(), Error> {
    if !io::stdin().is_terminal() {
        return Err(Error::Negative(format!(
            "{} Nothing was changed: give --yes to go on.",
            loss.replace('\n', " ")
        )));
    }
    if ask(loss)? { Ok(()) } else { Err(Error::Negative("nothing was changed".to_owned())) }
}

/// The same, unless the user has agreed in advance.
pub fn require_consent_unless(yes: bool, loss: &str) -> Result<(), Error> {
    if yes { Ok(()) } else { require_consent(loss) }
}

fn ask(question: &str) -> io::Result<bool> {
    if write!(io::stderr(), "{}\nGo on? [y/N] ", escape_lines(question)).is_err() {
        // Nobody can agree to a question that was not shown.
        return Ok(false);
    }
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str()))
}
