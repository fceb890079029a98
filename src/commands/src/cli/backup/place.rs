//! The flags by which commands find an archive without a cluster.

use std::{path::PathBuf, time::Duration};

use watertable_archive::Keys;
use watertable_objects::Store;
use watertable_runtime::{Environment, KeySource};

use crate::{
    cli::{
        Error,
        node::{archive, serve},
    },
    config::Config,
};

#[derive(Debug, clap::Args)]
pub(super) struct ArchiveOfNode {
    /// Configuration file of a node.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Without --archive: the data directory that has it [default: ./watertable-data].
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Master key of that directory, if it is encrypted.
    #[arg(long, env = "WATERTABLE_ENCRYPTION_KEY", hide_env_values = true, value_name = "SOURCE")]
    encryption_key: Option<KeySource>,
    #[command(flatten)]
    place: archive::Place,
}

/// The store, without envelopes, and its keys.
pub(super) async fn open(arguments: ArchiveOfNode) -> Result<(Store, Keys, Environment), Error> {
    let config = arguments.config.as_deref().map(Config::read).transpose();
    let mut config = config.map_err(|error| Error::Configuration(error.to_string()))?.unwrap_or_default();
    config.data = arguments.data.unwrap_or(config.data);
    config.encryption_key = arguments.encryption_key.or(config.encryption_key);
    arguments.place.apply(&mut config);
    let environment = Environment::production(None, 0);
    if let Some((store, keys)) = archive::shared(&config, &environment, Duration::ZERO).await? {
        return Ok((store, keys, environment));
    }
    let environment = serve::unlock(&config).await?;
    let keys =
        Keys { current: environment.encryption.as_ref().map(|it| it.archive_key()), former: Vec::new() };
    Ok((archive::local(&config, &environment)?, keys, environment))
}
