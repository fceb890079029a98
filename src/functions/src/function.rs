//! What a function is, and the command that starts one of its children.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    io,
    net::SocketAddr,
    num::NonZeroUsize,
    path::{Path, PathBuf},
    time::Duration,
};

use tokio::process::Command;

const PYTHON_LOADER: &str = include_str!("loaders/loader.py");
const NODE_LOADER: &str = include_str!("loaders/loader.mjs");

/// A function that is to be run.
#[derive(Clone, Debug)]
pub struct Function {
    /// The name by which triggers call it.
    pub name: String,
    /// The ARN that its handler is told.
    pub arn: String,
    /// What its children run.
    pub program: Program,
    /// Its handler, as in a template. It may be empty for a program of the user's.
    pub handler: String,
    /// The absolute path of its code, and the working directory of its children.
    pub directory: PathBuf,
    /// All variables of its children, besides those of Lambda's runtimes. They inherit none.
    pub environment: BTreeMap<OsString, OsString>,
    /// How long a call may take.
    pub timeout: Duration,
    /// The memory that its handler is told.
    pub memory_mib: u32,
    /// The memory at which a child is ended during a call, bytes. Between calls, it is replaced before it gets there.
    pub memory_bytes_max: u64,
    /// The most children, and so the most calls at once.
    pub concurrency: NonZeroUsize,
}

/// What speaks Lambda's Runtime API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Program {
    /// Our loader, in this interpreter.
    Python(PathBuf),
    /// The same for Node.js.
    Node(PathBuf),
    /// A program of the user's with its arguments, such as a `bootstrap` file.
    Own(PathBuf, Vec<OsString>),
}

impl Program {
    /// The file that is executed.
    pub fn path(&self) -> &Path {
        match self {
            Self::Python(path) | Self::Node(path) | Self::Own(path, _) => path,
        }
    }
}

impl Function {
    /// The command for a child whose Runtime API is at `api`. A loader is written into `scratch`.
    pub(crate) fn command(&self, api: SocketAddr, scratch: &Path) -> io::Result<Command> {
        let write = |name: &str, text: &str| {
            let file = scratch.join(name);
            std::fs::write(&file, text).map(|()| file)
        };
        let mut command = Command::new(self.program.path());
        match &self.program {
            // Unbuffered, so that each line is labelled with the call that has printed it. No bytecode is written: Python would
            // take it for that of a file which is saved again within the same second.
            Program::Python(_) => command.arg("-uB").arg(write("watertable_loader.py", PYTHON_LOADER)?),
            Program::Node(_) => command.arg(write("watertable-loader.mjs", NODE_LOADER)?),
            Program::Own(_, arguments) => command.args(arguments),
        };
        command.current_dir(&self.directory).env_clear().envs(&self.environment);
        // Source: AWS Lambda Developer Guide, "Defined runtime environment variables".
        command
            .env("_HANDLER", &self.handler)
            .env("AWS_LAMBDA_FUNCTION_MEMORY_SIZE", self.memory_mib.to_string())
            .env("AWS_LAMBDA_FUNCTION_NAME", &self.name)
            .env("AWS_LAMBDA_FUNCTION_VERSION", "$LATEST")
            .env("AWS_LAMBDA_INITIALIZATION_TYPE", "on-demand")
            .env("AWS_LAMBDA_LOG_GROUP_NAME", format!("/aws/lambda/{}", self.name))
            .env("AWS_LAMBDA_LOG_STREAM_NAME", api.port().to_string())
            .env("AWS_LAMBDA_RUNTIME_API", api.to_string())
            .env("LAMBDA_TASK_ROOT", &self.directory);
        Ok(command)
    }
}
