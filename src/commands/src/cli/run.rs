//! `run`: runs handlers in child processes, and makes the triggers that call them.

mod children;
mod handler;
mod hosting;
mod log;
mod project;
mod replay;

use std::{ffi::OsString, path::Path};

use watertable_daemon::signals::Signals;

pub(super) use self::{
    children::{Children, Gateway},
    hosting::{Address, Hosting},
    log::Sink,
    project::Project,
};
use super::{
    Error, Global,
    apply::{Mode, Values},
};

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  watertable run app.verify --table users             the function verify in app.py, app.js or app.mjs
  watertable run verify --table users -- ./bootstrap  a program that speaks Lambda's Runtime API
  watertable run template.yaml                        every function that a trigger of the template calls
  watertable run app.verify --table users --from 2h --to 1h   a replay, which leaves the trigger alone

When the command ends, its triggers stay, and keep the changes until it runs again.
There is no sandbox: handlers run with the rights of this process.")]
pub(super) struct Arguments {
    /// With --table: a handler, as FILE.FUNCTION. Otherwise: a template of SAM or CloudFormation.
    #[arg(value_name = "HANDLER|TEMPLATE")]
    target: String,
    /// Do not ask before a step that cannot be undone.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    address: Address,
    #[command(flatten)]
    children: Children,
    #[command(flatten, next_help_heading = "Handler")]
    handler: handler::Arguments,
    #[command(flatten, next_help_heading = "Template")]
    values: Values,
    /// The program to run for a handler, in place of Python or Node.js.
    #[arg(last = true, value_name = "COMMAND", requires = "table")]
    command: Vec<OsString>,
}

pub(super) async fn run(global: &Global, arguments: Arguments) -> Result<(), Error> {
    let Arguments { target, yes, address, children, handler, values, command } = arguments;
    let mut signals = Signals::listen();
    let gateway = children.gateway(global).await?;
    let invalid = |why: &str| Err(Error::Invalid(why.to_owned()));
    if handler.table.is_some() {
        if !values.is_empty() {
            return invalid("--table runs a handler, which takes no options of templates");
        }
        let function = handler.function(&target, command, &children, &gateway)?;
        if let Some(replay) = handler.replay()? {
            return replay.run(global, function, &mut signals).await;
        }
        let hosting = unless_signalled(&mut signals, handler.start(global, function, address, yes)).await?;
        return serve(hosting, &mut signals).await;
    }
    let path = Path::new(&target);
    if !path.is_file() {
        return invalid(&format!("there is no template {target}. For a handler, give --table"));
    }
    if !handler.is_empty() {
        return invalid("a template has the settings of its triggers: these options need --table");
    }
    let identity = Project::identity(path, &values);
    let mut hosting = Hosting::start(global, address, &identity, Sink::Output(global.output)).await?;
    let project = Project::read(path, values, &hosting, &children, &gateway).await?;
    let mode = if yes { Mode::Agreed } else { Mode::Ask };
    let deployed = unless_signalled(&mut signals, project.deploy(global, mode, &mut hosting)).await?;
    serve(deployed.map(|()| hosting), &mut signals).await
}

/// `None`: a signal has come first.
async fn unless_signalled<T>(
    signals: &mut Signals,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<Option<T>, Error> {
    tokio::select! {
        done = work => done.map(Some),
        () = signals.next() => Ok(None),
    }
}

/// Takes calls until a signal comes. `None`: one has come already.
async fn serve(hosting: Option<Hosting>, signals: &mut Signals) -> Result<(), Error> {
    let Some(mut hosting) = hosting else { return Ok(()) };
    tokio::select! {
        error = hosting.watch() => return Err(error),
        () = signals.next() => {}
    }
    hosting.stop(signals).await;
    Ok(())
}
