//! Runs `tables.script`. Each case is a paragraph of these lines:
//!
//! | Line | Meaning |
//! |---|---|
//! | `# TEXT` | What the case shows |
//! | `has JSON` | The members of the table's description, besides its key. Without this line, the table does not exist |
//! | `tags JSON` | Its tags. By default, the template has made the table and its index `by-a` |
//! | `expiry NAME`, `recovery DAYS` | Its time to live, and its point-in-time recovery |
//! | `policy JSON` | Its resource policy |
//! | `wants YAML` | The table's properties in the template, besides its key |
//! | `-> TEXT` | A step with its request, a warning or the error |
//!
//! To write the results of the present code into the script, set `UPDATE_GOLDENFILES=1`.

use watertable_template::Inputs;

use super::*;
use crate::cli::apply::{Triggers, owner::Owner};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/cli/apply/plan/tables.script");
const KEY: &str = r#""KeySchema": [{"AttributeName": "k", "KeyType": "HASH"}], "AttributeDefinitions": [{"AttributeName": "k",
    "AttributeType": "S"}, {"AttributeName": "a", "AttributeType": "S"}]"#;
/// What the script writes as `BY_A`.
const INDEX: &str = r#""IndexName": "by-a", "KeySchema": [{"AttributeName": "a", "KeyType": "HASH"}], "Projection": {"ProjectionType": "ALL"}"#;

fn results(case: &str) -> Vec<String> {
    let line =
        |word: &str| Some(case.lines().find_map(|line| line.strip_prefix(word))?.replace("BY_A", INDEX));
    let found = line("has ").map(|members| {
        let description = format!(r#"{{"TableArn": "ARN", "TableStatus": "ACTIVE", {KEY}, {members}}}"#);
        let own = json!({ TEMPLATE_TAG: "stack:shop", INDEXES_TAG: index_hash("by-a") }).to_string();
        Found {
            description: serde_json::from_str(&description).unwrap(),
            tags: serde_json::from_str(&line("tags ").unwrap_or(own)).unwrap(),
            expiry: line("expiry "),
            recovery_days: line("recovery ").map(|days| days.parse().unwrap()),
            policy: line("policy ").map(|policy| policy.parse().unwrap()),
        }
    });
    let properties = format!("{{{}, {}}}", KEY.replace('\n', ""), line("wants ").unwrap());
    let template = format!("Resources: {{orders: {{Type: AWS::DynamoDB::Table, Properties: {properties}}}}}");
    let wanted = watertable_template::read(&template, &Inputs::default()).unwrap();
    let owner = Owner::new(Some("shop"), None);
    let options = Options { owner, stack: "shop".to_owned(), adopts: false, triggers: Triggers::All };
    let changes = match plan(&wanted.tables[0], found.as_ref(), &options) {
        Ok(changes) => changes,
        Err(fault) => return vec![format!("error: {}", fault.message)],
    };
    let steps = changes.steps.iter().chain(&changes.last_steps).map(|step| match &step.action {
        Action::Destroy(_, operation, request, loss) => {
            let mut request = request.clone();
            request.as_object_mut().unwrap().remove("TableName");
            format!("{}: {operation} {request}, after consent: {loss}", step.text)
        }
        Action::Table(_, operation, request) if *operation != "CreateTable" => {
            let mut request = request.clone();
            request.as_object_mut().unwrap().remove("TableName");
            format!("{}: {request}", step.text)
        }
        _ => step.text.clone(),
    });
    steps.chain(changes.warnings.iter().map(|warning| format!("warning: {}", warning.message))).collect()
}

#[test]
#[expect(clippy::disallowed_methods, reason = "The developer's environment asks for new results.")]
fn the_plans_are_those_of_the_script() {
    let script = std::fs::read_to_string(SCRIPT).unwrap();
    let rerun = |case: &str| {
        let given = case.lines().filter(|line| !line.starts_with("->")).map(str::to_owned);
        let results = results(case).into_iter().map(|result| format!("-> {result}"));
        given.chain(results).collect::<Vec<_>>().join("\n")
    };
    let cases = script.trim_end().split("\n\n");
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        return std::fs::write(SCRIPT, cases.map(rerun).collect::<Vec<_>>().join("\n\n") + "\n").unwrap();
    }
    for case in cases {
        assert_eq!(rerun(case), case);
    }
}
