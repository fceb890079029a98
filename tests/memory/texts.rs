//! Expressions, statements, patterns and policies of nearly the greatest length: random parts, repeated.

use crate::Random;

/// Joins as many parts as fit.
pub fn fill(bytes: usize, between: &str, mut part: impl FnMut(usize) -> String) -> String {
    let mut text = part(0);
    for more in (1..).map(part) {
        if text.len() + between.len() + more.len() > bytes {
            break;
        }
        text += between;
        text += &more;
    }
    text
}

pub fn condition(random: &mut Random, value: &str, bytes: usize) -> String {
    let deep = ["a"; 32].join(".");
    let operand = random.pick(&["b", "b[0]", &deep, "size(b)", value]);
    let part = match random.below(4) {
        0 => format!("a IN ({})", vec![operand; 1 + random.below(100)].join(",")),
        1 => format!("(NOT a BETWEEN {operand} AND {operand})"),
        2 => format!("(a={operand} AND contains(a,{operand}))"),
        _ => format!("a={operand}"),
    };
    fill(bytes, " OR ", |_| part.clone())
}

pub fn update(random: &mut Random) -> String {
    let (clause, rest) = random.pick(&[
        ("SET", "=:v"),
        ("SET", "=list_append(a,a.a.a)"),
        ("REMOVE", ".a.a.a.a"),
        ("ADD", " :v"),
    ]);
    format!("{clause} {}", fill(4080, ",", |at| format!("a{at}{rest}")))
}

/// Choices below a list are multiplied out, each with all that stands beside them.
pub fn pattern(random: &mut Random) -> String {
    let choice = format!(r#"{{"$or":[{}]}}"#, vec![r#"{"a":[1]}"#; 2 + random.below(12)].join(","));
    let choices: String = (0..=random.below(3)).map(|at| format!(r#""c{at}":{choice},"#)).collect();
    let test = random.pick(&["1", r#""""#, r#"{"prefix":"a"}"#]);
    let tests = fill(4000 - choices.len(), ",", |_| test.to_owned());
    format!(r#"{{"{}":{{{choices}"z":[{tests}]}}}}"#, random.pick(&["L", "L", "M"]))
}

pub fn policy(random: &mut Random) -> String {
    let text = random.pick(&[r#""""#, r#""*?*?*?*?""#, r#""${aws:userid}""#, "[[[]]]", r#"{"a":{"a":{}}}"#]);
    let texts = fill(20_000, ",", |_| text.to_owned());
    let condition = format!(r#"{{"StringLike":{{"aws:userid":[{texts}]}}}}"#);
    format!(r#"{{"Statement":{{"Effect":"Deny","Action":"*","Resource":"*","Condition":{condition}}}}}"#)
}
