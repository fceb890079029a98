//! The options of all commands that are clients of a cluster.

use std::{path::PathBuf, time::Duration};

use watertable_client::{Authorities, Client, Credentials, Options};

use super::{Error, Output, time};

/// How long to wait for a table to be created or deleted.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// The options of all commands that are clients.
#[derive(Clone, Debug, clap::Args)]
pub struct Global {
    /// Address of a node; give several, separated by commas, to survive the loss of one.
    #[arg(long, env = "WATERTABLE_ENDPOINT", value_name = "URL", value_delimiter = ',', global = true)]
    #[arg(default_value = "http://127.0.0.1:8000", help_heading = "Global options")]
    pub endpoint: Vec<String>,
    /// Access key that signs all calls; clusters with access keys demand one, and so do nodes on other machines.
    #[arg(
        long,
        env = "WATERTABLE_ACCESS_KEY",
        hide_env_values = true,
        value_name = "ID:SECRET",
        global = true
    )]
    #[arg(help_heading = "Global options")]
    pub access_key: Option<Credentials>,
    /// Use TLS, and trust the certificate authorities in this PEM file [default for https: those of this machine].
    #[arg(long, env = "WATERTABLE_CA", value_name = "FILE", global = true)]
    #[arg(help_heading = "Global options")]
    pub ca: Option<PathBuf>,
    /// Output format.
    #[arg(long, value_enum, default_value_t, global = true, help_heading = "Global options")]
    pub output: Output,
    /// Time limit of one call, including its retries; with more than 5s, it also waits for nodes that start.
    #[arg(long, value_parser = time::parse_duration, default_value = "5s", global = true)]
    #[arg(value_name = "DURATION", help_heading = "Global options")]
    pub timeout: Duration,
}

/// The "host:port" in a URL.
pub fn address_in(url: &str) -> &str {
    url.trim_start_matches("http://").trim_start_matches("https://").trim_end_matches('/')
}

impl Global {
    /// The client's options, as the flags set them.
    pub fn options(&self) -> Result<Options, Error> {
        let authorities = match &self.ca {
            Some(path) => {
                let pem = std::fs::read(path).map_err(|source| Error::File { path: path.clone(), source })?;
                let wrong = || Error::Invalid(format!("{} has no certificate in PEM", path.display()));
                Some(Authorities::from_pem(&pem).ok_or_else(wrong)?)
            }
            None => self.endpoint.iter().any(|url| url.starts_with("https://")).then(Authorities::of_machine),
        };
        Ok(Options {
            deadline: self.timeout,
            fails_fast: self.timeout <= Options::default().deadline,
            credentials: self.access_key.clone(),
            authorities,
            ..Options::default()
        })
    }

    /// A client of the endpoints.
    pub fn client(&self) -> Result<Client, Error> {
        Ok(Client::connect(self.endpoint.clone(), self.options()?)?)
    }
}
