//! `apply`: makes the tables and triggers of a template.

mod cluster;
mod guards;
mod owner;
mod plan;
mod rehearsal;

use std::{
    collections::BTreeMap,
    io::Read,
    path::{Path, PathBuf},
};

use serde_json::json;

use watertable_functions::{Admission, path_of};
use watertable_template::{self as template, Fault, Function, Inputs, Wanted};

use self::{
    cluster::Cluster,
    owner::Owner,
    plan::{Options, Plan, Stop},
};
use super::{
    Error, Global, Output,
    output::{print_json, print_line, print_table},
    sdk,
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

The command never deletes or replaces a table, and changes nothing if the template has an error.
It deletes the global indexes and triggers that this template created earlier and no longer lists.
A trigger that is replaced hands its unread records to its successor.
The command asks before it skips unread records, turns off deletion protection, deletes recovery history,
or turns on a time to live by which items expire at once.")]
pub(super) struct Arguments {
    /// A template of CloudFormation or SAM, in YAML or JSON.
    file: PathBuf,
    /// Show what would be done, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask before a step that cannot be undone.
    #[arg(long)]
    yes: bool,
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
    /// The name of the stack, by which the template is known wherever its file is. Tables without a name are then named
    /// STACK-ID, and otherwise by their id.
    #[arg(long, value_name = "NAME")]
    stack: Option<String>,
    /// Do without a pipe, or without a property, that is not supported. May be given several times.
    #[arg(long, value_name = "ID[.PROPERTY]")]
    skip: Vec<String>,
    /// Make this template the owner of the tables and triggers that it lists, even if something else created them.
    ///
    /// The command then deletes every global index of these tables that the template does not list. It also deletes unlisted
    /// triggers that this template may have created earlier. If the template changes a stream's view type, the stream is
    /// replaced even though other triggers read it. Tables are never deleted. Check with --dry-run first.
    #[arg(long)]
    adopt: bool,
    /// Which triggers are made, and where they start.
    #[arg(long, value_enum, default_value_t)]
    triggers: Triggers,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
enum Triggers {
    /// As the template says.
    #[default]
    All,
    /// New ones get only the changes from now on.
    Latest,
    /// Triggers are left as they are.
    None,
}

/// How a template is applied. The modes differ in what becomes of a step that cannot be undone.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// Nothing is changed.
    DryRun,
    /// The user is asked.
    Ask,
    /// The user has agreed.
    Agreed,
    /// Nobody can be asked, and the rest must be applied. The step is left out.
    Unattended,
}

/// What the user is told while a template is applied.
pub(super) enum Event<'a> {
    Step(&'a str),
    Warning(&'a str),
}

impl Values {
    pub(super) fn stack(&self) -> Option<&str> {
        self.stack.as_deref()
    }

    /// The same with further addresses of functions.
    pub(super) fn with_functions(mut self, addresses: BTreeMap<String, String>) -> Self {
        self.function.extend(addresses);
        self
    }

    pub(super) fn is_empty(&self) -> bool {
        self.function.is_empty()
            && self.parameter.is_empty()
            && self.stack.is_none()
            && self.skip.is_empty()
            && !self.adopt
            && self.triggers == Triggers::All
    }
}

fn parse_pair(text: &str) -> Result<(String, String), String> {
    text.split_once('=')
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .ok_or_else(|| "it has no =".to_owned())
}

/// A template without faults of its own.
pub(super) struct Template {
    pub(super) path: PathBuf,
    /// Those with which it was read.
    pub(super) values: Values,
    options: Options,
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
        let inputs = Inputs {
            parameters: values.parameter.iter().cloned().collect(),
            stack: values.stack.clone(),
            skipped: values.skip.iter().cloned().collect(),
        };
        let wanted = template::read(&text, &inputs).map_err(|fault| Error::Invalid(located(path, &fault)))?;
        let file = path.canonicalize().ok().filter(|path| path.is_file());
        let owner = Owner::new(inputs.stack.as_deref(), file.as_deref());
        let stack = inputs.stack.unwrap_or_else(|| "local".to_owned());
        let options = Options { owner, stack, adopts: values.adopt, triggers: values.triggers };
        let addresses = values.function.iter().cloned().collect();
        let mut template = Self { path: path.to_owned(), values, options, wanted };
        template.find_functions(addresses, function_endpoint)?;
        rehearsal::run(&template.wanted, template.options.clone())
            .await
            .map_err(|stop| template.error(stop))?;
        Ok(template)
    }

    /// Replaces the names of functions by their addresses, where these are known.
    fn find_functions(
        &mut self,
        given: BTreeMap<String, String>,
        endpoint: Option<&str>,
    ) -> Result<(), Error> {
        let Wanted { triggers, functions, .. } = &mut self.wanted;
        let invoke = |url: &str, name: &str| url.trim_end_matches('/').to_owned() + &path_of(name);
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
            trigger.function = match (address, &trigger.qualifier) {
                (Some(address), Some(qualifier)) if address.ends_with("/invocations") => {
                    format!("{address}?Qualifier={qualifier}")
                }
                (Some(address), _) => address,
                (None, Some(qualifier)) => format!("{}:{qualifier}", trigger.function),
                (None, None) => trigger.function.clone(),
            };
        }
        Ok(())
    }

    /// Has the triggers that call a host sign their calls as it demands. Returns their functions.
    pub(super) fn host_at(&mut self, url: &str, admission: &Admission) -> Result<Vec<Function>, Error> {
        let mut hosted = BTreeMap::new();
        for trigger in
            self.wanted.triggers.iter_mut().filter(|trigger| trigger.function.starts_with(&format!("{url}/")))
        {
            let is_called = |function: &&Function| trigger.function.contains(&path_of(&function.name));
            let Some(function) = self.wanted.functions.iter().find(is_called) else {
                let message =
                    format!("{}: its function is not in the template: give --function NAME=URL", trigger.id);
                return Err(Error::Invalid(located(&self.path, &Fault { line: trigger.line, message })));
            };
            if let Some(secret) = admission.secret_of(&function.name) {
                trigger.settings["WatertableSecret"] = secret.into();
            }
            hosted.insert(&function.name, function.clone());
        }
        Ok(hosted.into_values().collect())
    }

    pub(super) fn invalid(&self, fault: &Fault) -> Error {
        Error::Invalid(located(&self.path, fault))
    }

    fn error(&self, stop: Stop) -> Error {
        match stop {
            Stop::Template(fault) => self.invalid(&fault),
            Stop::Call(fault) => sdk::error_of(fault),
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

    /// The names of the functions of its triggers, by these names and by their ids.
    pub(super) fn functions(&self) -> BTreeMap<&str, &str> {
        let called = || {
            self.wanted.triggers.iter().map(|trigger| {
                let qualified = |qualifier| trigger.function.strip_suffix(&format!(":{qualifier}"));
                trigger.qualifier.as_ref().and_then(qualified).unwrap_or(&trigger.function)
            })
        };
        let is_called = |name: &str| called().any(|called| called == name);
        called()
            .map(|name| (name, name))
            .chain(
                self.wanted.functions.iter().filter(|it| is_called(&it.name)).map(|it| (&*it.id, &*it.name)),
            )
            .collect()
    }

    /// Does what is needed, and returns that. `tell` hears of each step before it is done.
    pub(super) async fn apply(
        &self,
        global: &Global,
        mode: Mode,
        mut tell: impl FnMut(Event<'_>),
    ) -> Result<Vec<String>, Error> {
        let cluster = Cluster(sdk::of_cluster(global, global.timeout)?);
        let mut done = Vec::new();
        'attempts: for attempt in 1.. {
            let Plan { mut steps, warnings } =
                plan::make(&cluster, &self.wanted, &self.options).await.map_err(|stop| self.error(stop))?;
            warnings
                .iter()
                .filter(|_| attempt == 1)
                .for_each(|warning| tell(Event::Warning(&located(&self.path, warning))));
            if let Some(fault) = guards::missing_encryption(global, &steps).await? {
                return Err(self.error(Stop::Template(fault)));
            }
            guards::check(global, mode, &mut steps, &mut tell).await?;
            for step in &steps {
                if !step.is_record() {
                    tell(Event::Step(&step.text));
                }
                let result = if mode == Mode::DryRun { Ok(()) } else { step.execute(&cluster).await };
                match result {
                    Ok(()) => done.extend((!step.is_record()).then(|| step.text.clone())),
                    Err(fault) if is_race(&fault) && attempt < ATTEMPTS_MAX => continue 'attempts,
                    Err(fault @ watertable_sdk::Fault::Refused { .. }) if step.is_record() => {
                        tell(Event::Warning(&format!(
                            "could not {}, so it will delete nothing there: {fault}",
                            step.text
                        )));
                    }
                    Err(fault) => return Err(self.error(step.stop(fault))),
                }
            }
            break;
        }
        Ok(done)
    }
}

/// Whether somebody else applies the same.
fn is_race(fault: &watertable_sdk::Fault) -> bool {
    fault.is("ResourceInUseException") || fault.is("ResourceConflictException")
}

fn located(path: &Path, fault: &Fault) -> String {
    format!("{}, line {}: {}", path.display(), fault.line, fault.message)
}

pub(super) async fn run(global: &Global, arguments: Arguments) -> Result<(), Error> {
    let Arguments { file, dry_run, yes, function_endpoint, values } = arguments;
    let template = Template::read(&file, values, function_endpoint.as_deref()).await?;
    let Wanted { functions, left_alone, .. } = &template.wanted;
    let mut warnings = template.warnings();
    warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    let is_json = global.output == Output::Json;
    let tell = |event: Event<'_>| match event {
        Event::Step(_) if is_json => {}
        Event::Step(step) => drop(print_line(&format!("{}{step}", if dry_run { "would " } else { "" }))),
        Event::Warning(warning) => {
            eprintln!("warning: {warning}");
            warnings.push(warning.to_owned());
        }
    };
    let mode = match (dry_run, yes) {
        (true, _) => Mode::DryRun,
        (false, true) => Mode::Agreed,
        (false, false) => Mode::Ask,
    };
    let steps = template.apply(global, mode, tell).await?;
    if is_json {
        let functions =
            functions.iter().map(|it| json!({ "id": it.id, "name": it.name, "environment": it.environment }));
        return Ok(print_json(&json!({
            "dryRun": dry_run, "steps": steps, "warnings": warnings, "functions": functions.collect::<Vec<_>>(),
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
        .filter(|_| template.options.triggers != Triggers::None)
        .map(|it| [it.id.clone(), format!("trigger from {} to {}", it.table, it.function)]);
    let others = left_alone.iter().map(|(id, kind)| [id.clone(), format!("left alone: {kind}")]);
    Ok(print_table(["resource", "is"], tables.chain(triggers).chain(others))?)
}
