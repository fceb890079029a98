//! What all children of `run` and `dev` have in common: their interpreters and their variables.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    num::{NonZeroU32, NonZeroUsize},
    path::{Path, PathBuf},
};

use tokio::task::JoinSet;
use watertable_client::Credentials;
use watertable_daemon::proxy;
use watertable_functions::Program;

use crate::cli::{Error, Global, global::address_in, sdk::REGION};

/// The variables that children get from this process: what it takes to find and to start an interpreter.
const INHERITED: [&str; 6] = ["HOME", "LANG", "PATH", "PYENV_VERSION", "SSL_CERT_FILE", "TMPDIR"];
/// Handlers mostly wait for other services, so a pool has more children than there are cores.
const CHILDREN_PER_CORE: NonZeroUsize = NonZeroUsize::new(4).expect("it is not 0");
const CHILDREN_MAX: NonZeroUsize = NonZeroUsize::new(32).expect("it is not 0");
/// Interpreters differ from Lambda's, so a child may use more than its `MemorySize`, and always this much.
const MEMORY_MIB_MIN: u32 = 1024;

#[derive(Clone, Debug, Default, clap::Args)]
pub(in crate::cli) struct Children {
    /// The access key that handlers get [default: a dummy, which only a cluster without keys takes].
    #[arg(long, env = "WATERTABLE_FUNCTION_KEY", hide_env_values = true, value_name = "ID:SECRET")]
    function_key: Option<Credentials>,
    /// A variable for all handlers; NAME alone passes on that of this process. May be given several times.
    #[arg(long = "env", value_name = "NAME[=VALUE]")]
    variables: Vec<String>,
    /// The most child processes of one function [default: 4 for each core, up to 32].
    #[arg(long, value_name = "N")]
    processes: Option<NonZeroUsize>,
    /// The memory at which a child process is ended [default: twice its function's MemorySize, at least 1024].
    #[arg(long, value_name = "MIB")]
    process_memory_mib: Option<NonZeroU32>,
    /// The interpreter for Python [default: that of .venv or venv in the working directory, or else python3].
    #[arg(long, value_name = "PROGRAM")]
    python: Option<PathBuf>,
    /// The interpreter for Node.js [default: node].
    #[arg(long, value_name = "PROGRAM")]
    node: Option<PathBuf>,
}

/// The way from children to the cluster.
pub(in crate::cli) struct Gateway {
    /// The variables that lead AWS's SDKs there, and keep them from finding any other keys.
    variables: Vec<(OsString, OsString)>,
    _proxy: JoinSet<()>,
}

impl Children {
    pub(in crate::cli) fn with_interpreters(python: Option<PathBuf>, node: Option<PathBuf>) -> Self {
        Self { python, node, ..Self::default() }
    }

    /// For a function with this `MemorySize`.
    pub(super) fn memory_bytes_max(&self, memory_mib: u32) -> u64 {
        let usual = memory_mib.saturating_mul(2).max(MEMORY_MIB_MIN);
        u64::from(self.process_memory_mib.map_or(usual, NonZeroU32::get)) << 20
    }

    pub(super) fn python(&self) -> Result<Program, Error> {
        let of_project =
            [".venv/bin/python", "venv/bin/python"].map(Path::new).into_iter().find(|path| path.exists());
        from_here(self.python.as_deref().or(of_project).unwrap_or(Path::new("python3"))).map(Program::Python)
    }

    pub(super) fn node(&self) -> Result<Program, Error> {
        from_here(self.node.as_deref().unwrap_or(Path::new("node"))).map(Program::Node)
    }

    /// The size of a pool. `reserved`: the function's own limit.
    pub(super) fn concurrency(&self, reserved: Option<u32>) -> NonZeroUsize {
        let cores = std::thread::available_parallelism().unwrap_or(NonZeroUsize::MIN);
        let most = self.processes.unwrap_or(cores.saturating_mul(CHILDREN_PER_CORE).min(CHILDREN_MAX));
        reserved.and_then(|calls| NonZeroUsize::new(calls as usize)).map_or(most, |calls| calls.min(most))
    }

    /// All variables of a function that has these of its own.
    #[expect(clippy::disallowed_methods, reason = "children get only the variables that are named")]
    pub(super) fn environment(
        &self,
        gateway: &Gateway,
        own: &BTreeMap<String, String>,
    ) -> Result<BTreeMap<OsString, OsString>, Error> {
        let mut all = BTreeMap::<OsString, OsString>::new();
        all.extend(INHERITED.iter().filter_map(|name| Some((name.into(), std::env::var_os(name)?))));
        all.extend([("AWS_REGION", REGION), ("AWS_DEFAULT_REGION", REGION), ("TZ", "UTC")].map(to_variable));
        all.extend(own.iter().map(|(name, value)| to_variable((name, value))));
        // After the template's, so that nothing in it leads to AWS's tables.
        all.extend(gateway.variables.iter().cloned());
        for given in &self.variables {
            let missing = || Error::Invalid(format!("--env {given}: this process has no such variable"));
            all.extend([match given.split_once('=') {
                Some(variable) => to_variable(variable),
                None => (given.into(), std::env::var_os(given).ok_or_else(missing)?),
            }]);
        }
        Ok(all)
    }

    /// Whether `--env` sets a variable.
    pub(super) fn sets(&self, name: &str) -> bool {
        self.variables.iter().any(|given| given.split('=').next() == Some(name))
    }

    /// An SDK knows one address, and has one set of authorities for all services. So several nodes, or TLS, get a proxy.
    pub(in crate::cli) async fn gateway(&self, global: &Global) -> Result<Gateway, Error> {
        if global.access_key.is_some() && self.function_key.is_none() {
            eprintln!(
                "warning: handlers get no access key, so they cannot use tables. Give them one with --function-key"
            );
        }
        let mut proxy = JoinSet::new();
        let url = match &global.endpoint[..] {
            [only] if global.options()?.authorities.is_none() => format!("http://{}", address_in(only)),
            _ => {
                let (address, serving) = proxy::bind(global, "127.0.0.1:0").await?;
                proxy.spawn(serving);
                format!("http://{address}")
            }
        };
        let (id, secret) = self.function_key.as_ref().map_or(("local", "local"), Credentials::reveal);
        let variables = [
            ("AWS_ACCESS_KEY_ID", id),
            ("AWS_CONFIG_FILE", "/dev/null"),
            ("AWS_EC2_METADATA_DISABLED", "true"),
            ("AWS_ENDPOINT_URL_DYNAMODB", &url),
            ("AWS_ENDPOINT_URL_DYNAMODB_STREAMS", &url),
            ("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "false"),
            ("AWS_SECRET_ACCESS_KEY", secret),
            ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null"),
            ("WATERTABLE_ENDPOINT", &global.endpoint.join(",")),
        ];
        let mut variables = variables.map(to_variable).to_vec();
        if self.function_key.is_some() {
            variables.push(to_variable(("WATERTABLE_ACCESS_KEY", &format!("{id}:{secret}"))));
        }
        if let Some(file) = &global.ca {
            let file = std::path::absolute(file).map_err(Error::of_file(file))?;
            variables.push(("WATERTABLE_CA".into(), file.into()));
        }
        Ok(Gateway { variables, _proxy: proxy })
    }
}

fn to_variable((name, value): (&str, &str)) -> (OsString, OsString) {
    (name.into(), value.into())
}

/// A program as this process would find it. Children have another working directory.
pub(super) fn from_here(program: &Path) -> Result<PathBuf, Error> {
    if program.components().count() == 1 {
        return Ok(program.to_owned());
    }
    std::path::absolute(program).map_err(Error::of_file(program))
}

/// The ARN that a handler is told.
pub(super) fn arn_of(function: &str) -> String {
    format!("arn:aws:lambda:{REGION}:000000000000:function:{function}")
}
