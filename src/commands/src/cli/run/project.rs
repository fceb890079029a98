//! A template with the code of its functions.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    path::{Path, PathBuf},
    time::Duration,
};

use tempfile::TempDir;
use watertable_functions::{Function, Program};
use watertable_template::{self as template, Code, Fault, Location};

use super::{Children, Gateway, Hosting, children::arn_of};
use crate::cli::{
    Error, Global,
    apply::{Event, Mode, Template, Values},
};

/// Lambda's defaults.
const TIMEOUT_SECS: u32 = 3;
const MEMORY_MIB: u32 = 128;

pub(in crate::cli) struct Project {
    template: Template,
    /// Those that triggers call, unless the user has given them another address.
    functions: Vec<Function>,
    /// Those with their code, and with their layers.
    pub(in crate::cli) folders: BTreeSet<PathBuf>,
    /// The code that is in the template itself.
    _inline: TempDir,
}

impl Project {
    /// What tells it from other projects.
    pub(in crate::cli) fn identity(path: &Path, values: &Values) -> String {
        let file = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        values.stack().map_or_else(|| file.display().to_string(), str::to_owned)
    }

    pub(in crate::cli) async fn read(
        path: &Path,
        values: Values,
        hosting: &Hosting,
        children: &Children,
        gateway: &Gateway,
    ) -> Result<Self, Error> {
        let mut template = Template::read(path, values, Some(&hosting.url)).await?;
        let folder = std::path::absolute(path).map_err(Error::of_file(path))?.with_file_name("");
        let inline = TempDir::with_prefix("watertable-").map_err(Error::of_file(&std::env::temp_dir()))?;
        let reader = Reader { gateway, children, folder: &folder, inline: inline.path() };
        let mut functions = Vec::new();
        let mut folders = BTreeSet::new();
        for function in template.host_at(&hosting.url, &hosting.admission)? {
            let (function, own_folders) = reader.function(&function).map_err(|stop| match stop {
                Stop::Template(fault) => template.invalid(&fault),
                Stop::Other(error) => error,
            })?;
            functions.push(function);
            folders.extend(own_folders);
        }
        Ok(Self { template, functions, folders, _inline: inline })
    }

    /// Makes the tables and the triggers, and then starts the functions, which may use the tables as they load.
    pub(in crate::cli) async fn deploy(
        &self,
        global: &Global,
        mode: Mode,
        hosting: &mut Hosting,
    ) -> Result<(), Error> {
        for warning in self.template.warnings() {
            eprintln!("warning: {warning}");
        }
        let tell = |event: Event<'_>| match event {
            Event::Step(step) => eprintln!("{step}"),
            Event::Warning(warning) => eprintln!("warning: {warning}"),
        };
        self.template.apply(global, mode, tell).await?;
        if self.functions.is_empty() {
            eprintln!("warning: no trigger of the template calls one of its functions");
        }
        self.reload(hosting).await;
        for function in &self.functions {
            eprintln!("Running {} at {}", function.name, hosting.url);
        }
        Ok(())
    }

    /// Starts the functions anew.
    pub(in crate::cli) async fn reload(&self, hosting: &mut Hosting) {
        hosting.deploy(self.functions.clone());
        hosting.greet_triggers().await;
    }
}

enum Stop {
    Template(Fault),
    Other(Error),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Other(error)
    }
}

/// Finds what the functions of one template run.
struct Reader<'a> {
    gateway: &'a Gateway,
    children: &'a Children,
    /// That of the template.
    folder: &'a Path,
    inline: &'a Path,
}

impl Reader<'_> {
    /// Also returns the folders from which it loads code.
    fn function(&self, function: &template::Function) -> Result<(Function, Vec<PathBuf>), Stop> {
        let template::Function { id, line, name, .. } = function;
        let fault = |why: String| Stop::Template(Fault { line: *line, message: format!("{id}: {why}") });
        let code = function.code.as_ref().map_err(|fault| Stop::Template(fault.clone()))?;
        if let Some((_, fault)) = function.unresolved.iter().find(|(name, _)| !self.children.sets(name)) {
            return Err(Stop::Template(fault.clone()));
        }
        let directory = self.directory(id, code)?;
        // A later layer hides an earlier one.
        let layers = code.layers.iter().rev().map(|layer| self.folder.join(layer));
        let folders: Vec<PathBuf> = std::iter::once(directory.clone()).chain(layers).collect();
        if let Some(missing) = folders.iter().find(|folder| !folder.is_dir()) {
            return Err(fault(format!("{} is no folder. Unpack or build the code first", missing.display())));
        }
        let mut environment = self.children.environment(self.gateway, &function.environment)?;
        environment
            .entry("AWS_EXECUTION_ENV".into())
            .or_insert(format!("AWS_Lambda_{}", code.runtime).into());
        let program = if code.runtime.starts_with("python") {
            extend_path(&mut environment, "PYTHONPATH", &folders, &["python", ""]);
            self.children.python()?
        } else if code.runtime.starts_with("nodejs") {
            extend_path(
                &mut environment,
                "NODE_PATH",
                &folders,
                &["nodejs/node_modules", "node_modules", ""],
            );
            self.children.node()?
        } else if directory.join("bootstrap").is_file() {
            Program::Own(directory.join("bootstrap"), Vec::new())
        } else {
            return Err(fault(format!("{} needs a file bootstrap in {}", code.runtime, directory.display())));
        };
        let memory_mib = function.memory_mib.unwrap_or(MEMORY_MIB);
        let function = Function {
            name: name.clone(),
            arn: arn_of(name),
            program,
            handler: code.handler.clone(),
            directory,
            environment,
            timeout: Duration::from_secs(function.timeout_secs.unwrap_or(TIMEOUT_SECS).into()),
            memory_mib,
            memory_bytes_max: self.children.memory_bytes_max(memory_mib),
            concurrency: self.children.concurrency(function.concurrency),
        };
        Ok((function, folders))
    }

    fn directory(&self, id: &str, code: &Code) -> Result<PathBuf, Stop> {
        match &code.location {
            Location::Folder(path) => Ok(self.folder.join(path)),
            Location::Uploaded if self.folder.ends_with(".serverless") => Ok(self.folder.join("..")),
            Location::Uploaded => Err(Error::Invalid(format!(
                "the code of {id} is at AWS: give the template as it was before it was packaged"
            ))
            .into()),
            Location::Inline(text) => {
                let directory = TempDir::new_in(self.inline).map_err(Error::of_file(self.inline))?.keep();
                let file =
                    directory.join(if code.runtime.starts_with("python") { "index.py" } else { "index.js" });
                std::fs::write(&file, text).map_err(Error::of_file(&file))?;
                Ok(directory)
            }
        }
    }
}

/// Adds some places in each folder to the end of an interpreter's search path.
fn extend_path(
    environment: &mut BTreeMap<OsString, OsString>,
    variable: &str,
    folders: &[PathBuf],
    places: &[&str],
) {
    let path = environment.entry(variable.into()).or_default();
    for place in folders.iter().flat_map(|folder| places.iter().map(|place| folder.join(place))) {
        if !path.is_empty() {
            path.push(":");
        }
        path.push(place);
    }
}
