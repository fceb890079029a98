//! Pipes of EventBridge from a table's stream to a function, as triggers.
//!
//! Source: AWS CloudFormation Template Reference, "AWS::Pipes::Pipe".

use serde_json::{Value, json};

use crate::{
    Fault, Wanted,
    document::Node,
    evaluate::Scope,
    triggers::{self, Trigger},
    typed,
};

const STREAM: [&str; 3] = ["Properties", "SourceParameters", "DynamoDBStreamParameters"];
/// The properties that change nothing about what the function gets.
const INERT: [&str; 6] = ["Description", "KmsKeyIdentifier", "LogConfiguration", "Name", "RoleArn", "Tags"];
/// The properties that only contain others.
const SECTIONS: [&str; 4] =
    ["SourceParameters", "DynamoDBStreamParameters", "TargetParameters", "LambdaFunctionParameters"];
/// The parameters that a mapping has under the same name.
const SHARED: [&str; 6] = [
    "BatchSize",
    "FilterCriteria",
    "MaximumBatchingWindowInSeconds",
    "MaximumRecordAgeInSeconds",
    "MaximumRetryAttempts",
    "ParallelizationFactor",
];

/// Whether a pipe is that of a table, by what needs no evaluation.
pub(crate) fn reads_table(pipe: &Node) -> bool {
    pipe.at(&STREAM).is_some()
}

pub(crate) fn read(scope: &Scope<'_>, id: &str, pipe: &Node, wanted: &mut Wanted) -> Result<(), Fault> {
    if scope.skips(id) {
        return Ok(());
    }
    let end = |name: &str| {
        scope.text(pipe.at(&["Properties", name]).ok_or_else(|| pipe.fault(format!("{id} has no {name}")))?)
    };
    let refusal = |why: &str| pipe.fault(format!("{id}: {why}. To leave the pipe out, give --skip {id}"));
    let table =
        triggers::table_of(&end("Source")?).ok_or_else(|| refusal("its Source is no stream of a table"))?;
    let target = end("Target").map_err(|fault| refusal(&fault.message))?;
    if !target.contains(":function:") {
        return Err(refusal("its Target is no function, and only a pipe to a function can become a trigger"));
    }
    let mut trigger = Trigger::new(id.to_owned(), pipe, table, triggers::target_of(&target));
    trigger.settings["WatertablePipe"] = true.into();
    read_section(scope, pipe.get("Properties").expect("it has the ends"), &mut trigger, wanted)?;
    wanted.triggers.push(trigger);
    Ok(())
}

fn read_section(
    scope: &Scope<'_>,
    section: &Node,
    trigger: &mut Trigger,
    wanted: &mut Wanted,
) -> Result<(), Fault> {
    for (name, node) in scope.branch(section)?.members() {
        let name = name.as_str();
        if INERT.contains(&name) || matches!(name, "Source" | "Target") || scope.is_absent(node) {
            continue;
        }
        if SECTIONS.contains(&name) {
            read_section(scope, node, trigger, wanted)?;
            continue;
        }
        let value = || scope.value(node).map(|value| typed(name, value));
        match name {
            _ if SHARED.contains(&name) => trigger.settings[name] = value()?,
            "StartingPosition" => trigger.start = value()?,
            "DesiredState" => trigger.settings["Enabled"] = (value()? != "STOPPED").into(),
            "OnPartialBatchItemFailure" => trigger.settings["BisectBatchOnFunctionError"] = true.into(),
            "InvocationType" if value()? == json!("REQUEST_RESPONSE") => {}
            // The name of a queue only names the table that stands in for it.
            "DeadLetterConfig" => {
                let queue = value().unwrap_or(Value::Null);
                trigger.send_failures_to(queue["Arn"].as_str(), node, wanted);
            }
            _ => triggers::require_skipped(scope, &trigger.id, name, node)?,
        }
    }
    Ok(())
}
