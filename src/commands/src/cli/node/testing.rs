//! `serve --testing`: a node that its parent steers through its standard input, and that ends when that is closed.
//!
//! It prints a line of JSON when it is ready, and one for each line that it reads. No request can reach these commands.

use std::{collections::BTreeMap, io::BufRead, path::PathBuf, time::Duration};

use serde::Deserialize;
use serde_json::{Value, json};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};
use watertable_client::{Client, NewTrigger, StartingPosition, Trigger, TriggerChange, TriggerSettings};
use watertable_sdk::Protocol;
use watertable_terminal::time::parse_duration;

use crate::cli::{
    Error, Global,
    apply::{Mode, Template},
    output::print_line,
    run::{Address, Children, Gateway, Hosting, Project, Sink},
    sdk,
};

const POLL: Duration = Duration::from_millis(2);

/// The argument of the command `run`.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RunOptions {
    python: Option<PathBuf>,
    node: Option<PathBuf>,
    /// The addresses of the functions that are not run.
    functions: BTreeMap<String, String>,
}

/// The template's handlers. Dropping it ends their processes.
struct Handlers {
    _hosting: Hosting,
    _project: Project,
    _gateway: Gateway,
}

/// The lines of the standard input. A thread reads them, which no runtime waits for at the end.
#[expect(clippy::disallowed_methods, reason = "a simulated node has no parent")]
pub(super) fn commands() -> mpsc::Receiver<String> {
    let (sender, receiver) = mpsc::channel(1);
    let mut lines = std::io::BufReader::new(std::io::stdin()).lines().map_while(Result::ok);
    std::thread::spawn(move || lines.try_for_each(|line| sender.blocking_send(line)));
    receiver
}

/// Returns when the parent has gone. `global`: leads to the node.
pub(super) async fn obey(
    mut commands: mpsc::Receiver<String>,
    global: &Global,
    template: Option<&Template>,
) -> Result<(), Error> {
    let client = global.client()?;
    let functions = template.map(Template::functions).unwrap_or_default();
    print_line(&json!({ "endpoint": global.endpoint[0], "functions": functions }).to_string())?;
    let mut handlers = None;
    while let Some(line) = commands.recv().await {
        let result = match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["reset"] => {
                drop(handlers.take());
                reset(&client, global, template).await
            }
            ["run", ..] => {
                let options = line.trim().trim_start_matches("run");
                run_handlers(global, template, options).await.map(|running| handlers = Some(running))
            }
            ["idle", timeout] => idle(&client, timeout).await,
            ["trigger", table, target] => add_trigger(&client, table, target).await,
            _ => Err(Error::Invalid("say reset, run, idle DURATION or trigger TABLE URL".to_owned())),
        };
        let answer: Value = result.map_or_else(|error| json!({ "error": error.to_string() }), |()| json!({}));
        print_line(&answer.to_string())?;
    }
    Ok(())
}

/// Deletes all triggers, tables and records, and applies the template again.
async fn reset(client: &Client, global: &Global, template: Option<&Template>) -> Result<(), Error> {
    for trigger in client.list_triggers(None).await? {
        client.delete_trigger(&trigger.trigger_id).await?;
    }
    for table in client.list_tables().await? {
        if client.delete_table(&table).await.is_err() {
            let request = json!({ "TableName": table, "DeletionProtectionEnabled": false });
            let node = sdk::of_cluster(global, global.timeout)?;
            let _: Value =
                node.call_named(Protocol::DYNAMODB, "UpdateTable", &request).await.map_err(sdk::error_of)?;
            client.delete_table(&table).await?;
        }
    }
    for stream in client.list_streams(None).await? {
        client.discard_stream(&stream.arn).await?;
    }
    if let Some(template) = template {
        template.apply(global, Mode::Unattended, |_| {}).await?;
    }
    Ok(())
}

/// Runs the template's handlers as `watertable run` does, and points their triggers at them. `options`: JSON, or nothing.
async fn run_handlers(
    global: &Global,
    template: Option<&Template>,
    options: &str,
) -> Result<Handlers, Error> {
    let template = template.ok_or_else(|| Error::Invalid("the node has no template".to_owned()))?;
    let options: RunOptions = match options {
        "" => RunOptions::default(),
        json => serde_json::from_str(json).map_err(|error| Error::Invalid(format!("run: {error}")))?,
    };
    let children = Children::with_interpreters(options.python, options.node);
    let values = template.values.clone().with_functions(options.functions);
    let gateway = children.gateway(global).await?;
    let mut hosting = Hosting::start(global, Address::any(), "", Sink::Errors).await?;
    let project = Project::read(&template.path, values, &hosting, &children, &gateway).await?;
    project.deploy(global, Mode::Unattended, &mut hosting).await?;
    Ok(Handlers { _hosting: hosting, _project: project, _gateway: gateway })
}

async fn add_trigger(client: &Client, table: &str, target: &str) -> Result<(), Error> {
    let new = NewTrigger {
        table_name: table.to_owned(),
        target: target.to_owned(),
        starting_position: StartingPosition::Latest.into(),
        ..NewTrigger::default()
    };
    Ok(client.create_trigger(&new).await.map(drop)?)
}

/// Waits until all triggers have delivered all records. Meanwhile they have no batching windows, which could last minutes.
async fn idle(client: &Client, timeout: &str) -> Result<(), Error> {
    let deadline = Instant::now() + parse_duration(timeout).map_err(Error::Invalid)?;
    let windows = batching_windows(client).await?;
    for (trigger_id, _) in &windows {
        set_batching_window(client, trigger_id, 0).await?;
    }
    let waited = wait_until_idle(client, deadline, timeout).await;
    for (trigger_id, millis) in &windows {
        set_batching_window(client, trigger_id, *millis).await?;
    }
    waited
}

/// The triggers that have a batching window, each with its length in milliseconds.
async fn batching_windows(client: &Client) -> Result<Vec<(String, u64)>, Error> {
    let window_of = |trigger: Trigger| {
        let millis = trigger.settings?.maximum_batching_window_millis.filter(|millis| *millis > 0)?;
        Some((trigger.trigger_id, millis))
    };
    Ok(client.list_triggers(None).await?.into_iter().filter_map(window_of).collect())
}

async fn set_batching_window(client: &Client, trigger_id: &str, millis: u64) -> Result<(), Error> {
    let settings =
        TriggerSettings { maximum_batching_window_millis: Some(millis), ..TriggerSettings::default() };
    let change = TriggerChange {
        trigger_id: trigger_id.to_owned(),
        settings: Some(settings),
        ..TriggerChange::default()
    };
    match client.update_trigger(&change).await {
        // A function of the test may have deleted the trigger.
        Err(error) if !error.is_not_found() => Err(error.into()),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// A function may write to a table whose trigger was looked at before, so the triggers must be the same twice.
async fn wait_until_idle(client: &Client, deadline: Instant, timeout: &str) -> Result<(), Error> {
    let is_busy = |it: &&Trigger| it.enabled && it.shards.iter().any(|shard| shard.lag_millis != Some(0));
    let mut idle_before = None;
    loop {
        let triggers = client.list_triggers(None).await?;
        match triggers.iter().find(is_busy) {
            Some(Trigger { table_name, last_result, .. }) if Instant::now() > deadline => {
                return Err(Error::Unavailable(format!(
                    "a trigger of {table_name} is not idle after {timeout}: {last_result}"
                )));
            }
            Some(_) => idle_before = None,
            None if idle_before.as_ref() == Some(&triggers) => return Ok(()),
            None => idle_before = Some(triggers),
        }
        sleep(POLL).await;
    }
}
