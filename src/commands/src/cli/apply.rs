//! `apply`: makes the tables and triggers of a template.

mod plan;
mod rehearsal;

use std::{
    collections::BTreeMap,
    io::Read,
    path::{Path, PathBuf},
};

use serde_json::json;

use self::plan::{Step, Stop};
use super::{
    Error, Global, Output,
    output::{print_json, print_line, print_table},
};
use crate::{
    sdk::Sdk,
    template::{self, Fault, Inputs, Wanted},
};

/// CloudFormation takes a quarter of this.
const TEMPLATE_BYTES_MAX: u64 = 4 << 20;
/// How often a plan is made again because somebody else applies the same.
const ATTEMPTS_MAX: u32 = 10;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  watertable apply template.yaml --dry-run
  watertable apply template.yaml --parameter Stage=dev --function Mailer=http://localhost:9001
  watertable apply cdk.out/Shop.template.json --function-endpoint http://localhost:3001

It never deletes or replaces a table, and changes nothing if the template has a fault.")]
pub(super) struct Arguments {
    /// A template of CloudFormation or SAM, in YAML or JSON.
    file: PathBuf,
    /// Show what would be done, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Where functions are called by their names [default: that of the node].
    #[arg(long, value_name = "URL")]
    function_endpoint: Option<String>,
    #[command(flatten)]
    values: Values,
}

/// What a template does not say.
#[derive(Clone, Debug, Default, clap::Args)]
pub(super) struct Values {
    /// The address of a function, by its name or its id in the template. May be given several times.
    ///
    /// An address without a path is that of Lambda's runtime emulator.
    #[arg(long, value_name = "NAME=URL", value_parser = parse_pair)]
    function: Vec<(String, String)>,
    /// A parameter of the template, or a value that it imports. May be given several times.
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_pair)]
    parameter: Vec<(String, String)>,
    /// The name of the stack. Tables without a name are then named STACK-ID, and otherwise by their id.
    #[arg(long, value_name = "NAME")]
    stack: Option<String>,
}

impl Values {
    pub(super) fn is_empty(&self) -> bool {
        self.function.is_empty() && self.parameter.is_empty() && self.stack.is_none()
    }
}

fn parse_pair(text: &str) -> Result<(String, String), String> {
    text.split_once('=')
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .ok_or_else(|| "it has no =".to_owned())
}

/// A template without faults of its own.
pub(super) struct Template {
    path: PathBuf,
    stack: String,
    wanted: Wanted,
}

impl Template {
    pub(super) async fn read(
        path: &Path,
        values: Values,
        function_endpoint: Option<&str>,
    ) -> Result<Self, Error> {
        let mut text = String::new();
        let read = std::fs::File::open(path)
            .and_then(|file| file.take(TEMPLATE_BYTES_MAX + 1).read_to_string(&mut text));
        if read.map_err(Error::of_file(path))? as u64 > TEMPLATE_BYTES_MAX {
            return Err(Error::Invalid(format!("{} is too large for a template", path.display())));
        }
        let inputs = Inputs { parameters: values.parameter.into_iter().collect(), stack: values.stack };
        let wanted = template::read(&text, &inputs).map_err(|fault| Error::Invalid(located(path, &fault)))?;
        let mut template =
            Self { path: path.to_owned(), stack: inputs.stack.unwrap_or_else(|| "local".to_owned()), wanted };
        template.find_functions(values.function.into_iter().collect(), function_endpoint)?;
        rehearsal::run(&template.wanted).await.map_err(|stop| template.error(stop))?;
        Ok(template)
    }

    /// Replaces the names of functions by their addresses, where these are known.
    fn find_functions(
        &mut self,
        given: BTreeMap<String, String>,
        endpoint: Option<&str>,
    ) -> Result<(), Error> {
        let Wanted { triggers, functions, .. } = &mut self.wanted;
        let invoke = |url: &str, name: &str| {
            format!("{}/2015-03-31/functions/{name}/invocations", url.trim_end_matches('/'))
        };
        let mut addresses = BTreeMap::new();
        for (key, url) in given {
            let name = functions.iter().find(|it| it.id == key || it.name == key).map(|it| &it.name);
            let name = name.or(triggers.iter().map(|it| &it.function).find(|name| **name == key));
            let name = name
                .ok_or_else(|| Error::Invalid(format!("--function: the template has no function {key}")))?;
            let (_, rest) = url
                .split_once("://")
                .ok_or_else(|| Error::Invalid(format!("--function: {url} must begin with http://")))?;
            let has_path = rest.trim_end_matches('/').contains('/');
            addresses.insert(name.clone(), if has_path { url } else { invoke(&url, "function") });
        }
        for trigger in triggers.iter_mut().filter(|trigger| !trigger.function.contains("://")) {
            let address = addresses
                .get(&trigger.function)
                .cloned()
                .or_else(|| Some(invoke(endpoint?, &trigger.function)));
            trigger.function = address.unwrap_or_else(|| trigger.function.clone());
        }
        Ok(())
    }

    fn error(&self, stop: Stop) -> Error {
        match stop {
            Stop::Template(fault) => Error::Invalid(located(&self.path, &fault)),
            Stop::Call(fault) => fault.into(),
            Stop::Other(error) => error,
        }
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        self.wanted.warnings.iter().map(|warning| located(&self.path, warning)).collect()
    }

    /// The ids and names of its tables.
    pub(super) fn tables(&self) -> impl Iterator<Item = (&str, &str)> {
        self.wanted.tables.iter().map(|table| (&*table.id, &*table.name))
    }

    /// Does what is needed, and returns that. `tell` hears of each step before it is done.
    pub(super) async fn apply(
        &self,
        sdk: &Sdk,
        is_dry: bool,
        tell: impl Fn(&str),
    ) -> Result<Vec<String>, Error> {
        let mut done = Vec::new();
        for attempt in 1.. {
            let steps: Vec<Step> =
                plan::make(sdk, &self.wanted, &self.stack).await.map_err(|stop| self.error(stop))?;
            let executed = async {
                for step in &steps {
                    tell(&step.text);
                    if !is_dry {
                        step.execute(sdk).await.map_err(|fault| (step, fault))?;
                    }
                    done.push(step.text.clone());
                }
                Ok(())
            };
            let is_race = |fault: &crate::sdk::Fault| {
                fault.is("ResourceInUseException") || fault.is("ResourceConflictException")
            };
            match executed.await {
                Ok(()) => break,
                Err((_, fault)) if is_race(&fault) && attempt < ATTEMPTS_MAX => {}
                Err((step, fault)) => return Err(self.error(step.stop(fault))),
            }
        }
        Ok(done)
    }
}

fn located(path: &Path, fault: &Fault) -> String {
    format!("{}, line {}: {}", path.display(), fault.line, fault.message)
}

pub(super) async fn run(global: &Global, arguments: Arguments) -> Result<(), Error> {
    let Arguments { file, dry_run, function_endpoint, values } = arguments;
    let template = Template::read(&file, values, function_endpoint.as_deref()).await?;
    let Wanted { functions, left_alone, .. } = &template.wanted;
    template.warnings().iter().for_each(|warning| eprintln!("warning: {warning}"));
    let is_json = global.output == Output::Json;
    let tell = |step: &str| {
        drop((!is_json).then(|| print_line(&format!("{}{step}", if dry_run { "would " } else { "" }))))
    };
    let steps = template.apply(&Sdk::of_cluster(global)?, dry_run, tell).await?;
    if is_json {
        let functions =
            functions.iter().map(|it| json!({ "id": it.id, "name": it.name, "environment": it.environment }));
        return Ok(print_json(&json!({
            "dryRun": dry_run, "steps": steps, "warnings": template.warnings(), "functions": functions.collect::<Vec<_>>(),
            "tables": template.tables().map(|(id, name)| json!({ "id": id, "tableName": name })).collect::<Vec<_>>(),
            "leftAlone": left_alone.iter().map(|(id, kind)| json!({ "id": id, "type": kind })).collect::<Vec<_>>(),
        }))?);
    }
    print_line(if steps.is_empty() { "Nothing is to be changed." } else { "" })?;
    let tables = template.tables().map(|(id, name)| [id.to_owned(), format!("table {name}")]);
    let triggers = template
        .wanted
        .triggers
        .iter()
        .map(|it| [it.id.clone(), format!("trigger from {} to {}", it.table, it.function)]);
    let others = left_alone.iter().map(|(id, kind)| [id.clone(), format!("left alone: {kind}")]);
    Ok(print_table(["resource", "is"], tables.chain(triggers).chain(others))?)
}
