//! `dev`: a node, the tables of a template and its functions in one process, which follows the project's files.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use watertable_daemon::{logging::log_to_stderr, signals::Signals};

use super::{
    Error, Global,
    apply::{Mode, Values},
    global::PATIENCE,
    node::serve,
    run::{Address, Children, Gateway, Hosting, Project, Sink},
};
use crate::config::Config;

const TEMPLATES: [&str; 3] = ["template.yaml", "template.yml", "template.json"];
/// How often the files are looked at.
const WATCH_INTERVAL: Duration = Duration::from_millis(200);
/// The files that are code. A handler that writes a log beside its code must not be reloaded for that.
const CODE_EXTENSIONS: [&str; 8] = ["py", "json", "js", "mjs", "cjs", "ts", "mts", "cts"];
/// Folders with libraries. Hidden ones are left out, too.
const UNWATCHED: [&str; 5] = ["__pycache__", "node_modules", "site-packages", "target", "venv"];

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  watertable dev                     template.yaml in this folder, with tables in memory
  watertable dev app.yaml --data db  another template, with tables that outlast the command

Saving a handler's code reloads the functions. Saving the template applies it again.")]
pub(super) struct Arguments {
    /// A template of SAM or CloudFormation [default: template.yaml].
    template: Option<PathBuf>,
    /// The node's port on 127.0.0.1.
    #[arg(long, default_value_t = 8000)]
    port: u16,
    /// Keep the tables in this directory [default: in memory].
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    #[command(flatten)]
    children: Children,
    #[command(flatten, next_help_heading = "Template")]
    values: Values,
}

pub(super) async fn run(global: &Global, arguments: Arguments) -> Result<(), Error> {
    let mut signals = Signals::listen();
    let template = arguments.template.clone().map_or_else(find_template, Ok)?;
    log_to_stderr("warn,audit=off", "text")?;
    let mut config = Config { listen: format!("127.0.0.1:{}", arguments.port), ..Config::default() };
    config.memory = arguments.data.is_none();
    config.data = arguments.data.clone().unwrap_or(config.data);
    let node = serve::start(&config).await?;
    node.ready().await;
    node.readiness().offer();
    let endpoint = format!("http://{}", node.address());
    eprintln!("The node listens at {endpoint}, and its console is at {endpoint}/console/");
    let global = Global { endpoint: vec![endpoint.clone()], ca: None, timeout: PATIENCE, ..global.clone() };

    let identity = format!("{endpoint} {}", Project::identity(&template, &arguments.values));
    let served = async {
        let gateway = arguments.children.gateway(&global).await?;
        let mut hosting =
            Hosting::start(&global, Address::default(), &identity, Sink::Output(global.output)).await?;
        tokio::select! {
            Err(error) = follow(&global, &template, &arguments, &gateway, &mut hosting) => return Err(error),
            reason = node.failed() => return Err(Error::Node(reason)),
            () = signals.next() => {}
        }
        hosting.stop(&mut signals).await;
        Ok(())
    };
    let served = served.await;
    node.shutdown().await;
    served
}

fn find_template() -> Result<PathBuf, Error> {
    match TEMPLATES.into_iter().filter(|name| Path::new(name).is_file()).collect::<Vec<_>>()[..] {
        [name] => Ok(name.into()),
        [] => Err(Error::Invalid("this folder has no template.yaml: name a template".to_owned())),
        ref names => Err(Error::Invalid(format!("this folder has {}: name one", names.join(" and ")))),
    }
}

/// Deploys the project, and again whenever a file is saved. Errors: the first time fails.
async fn follow(
    global: &Global,
    template: &Path,
    arguments: &Arguments,
    gateway: &Gateway,
    hosting: &mut Hosting,
) -> Result<(), Error> {
    let deploy = async |hosting: &mut Hosting| {
        let values = arguments.values.clone();
        let project = Project::read(template, values, hosting, &arguments.children, gateway).await?;
        // Before the children load the code: a file that is saved meanwhile must not be missed.
        let stamps = code_stamps(&project);
        project.deploy(global, Mode::Unattended, hosting).await.map(|()| (project, stamps))
    };
    let mut applied = stamp_of(template);
    let (mut project, mut loaded) = deploy(hosting).await?;
    loop {
        tokio::time::sleep(WATCH_INTERVAL).await;
        if stamp_of(template) != applied {
            applied = stamp_of(template);
            match deploy(hosting).await {
                Ok(deployed) => (project, loaded) = deployed,
                Err(error) => eprintln!("error: {error}"),
            }
        }
        let saved = code_stamps(&project);
        if saved != loaded {
            loaded = saved;
            eprintln!("Reloading the functions.");
            project.reload(hosting).await;
        }
    }
}

/// What changes when a file is saved. `None`: there is no such file.
type Stamp = Option<(SystemTime, u64)>;

fn stamp_of(file: &Path) -> Stamp {
    let metadata = file.metadata().ok()?;
    Some((metadata.modified().ok()?, metadata.len()))
}

fn code_stamps(project: &Project) -> BTreeMap<PathBuf, Stamp> {
    let mut folders = Vec::from_iter(project.folders.iter().cloned());
    let mut stamps = BTreeMap::new();
    while let Some(folder) = folders.pop() {
        for entry in folder.read_dir().into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_code =
                name.rsplit_once('.').is_some_and(|(_, extension)| CODE_EXTENSIONS.contains(&extension));
            // The data directory and the temporary folder may be in the project.
            let is_own = ["node.json", "watertable_loader.py", "watertable-loader.mjs"].contains(&&*name);
            if name.starts_with('.') || UNWATCHED.contains(&&*name) || is_own {
                continue;
            } else if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                folders.push(entry.path());
            } else if is_code || name == "bootstrap" {
                stamps.insert(entry.path(), stamp_of(&entry.path()));
            }
        }
    }
    stamps
}
