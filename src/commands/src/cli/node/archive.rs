//! The flags of the archive, and the stores that they name.

use std::{collections::BTreeMap, num::NonZero, time::Duration};

use watertable_archive::Keys;
use watertable_core::model::limits::RETENTION_MS;
use watertable_engine::node::ArchiveSettings;
use watertable_objects::{self as objects, Bucket, Location, S3Settings, Store};
use watertable_runtime::{Environment, KeySource, KeySourceError};
use watertable_sdk::CredentialSource;
use watertable_terminal::time::parse_duration;

use crate::{cli::Error, config::Config};

const INTERVAL_MIN: Duration = Duration::from_millis(100);
const INTERVAL_MAX: Duration = Duration::from_secs(3600);
const LOCAL_RETENTION_MIN: Duration = Duration::from_secs(1);

/// Where the archive is, and what opens it.
#[derive(Debug, Default, clap::Args)]
#[command(next_help_heading = "Archive")]
pub(crate) struct Place {
    /// Where backups go: a directory that all nodes share, or s3://BUCKET/PREFIX.
    ///
    /// Without it, a single node keeps them in its data directory, and a cluster makes none.
    #[arg(long, env = "WATERTABLE_ARCHIVE", value_name = "DIR|URL")]
    archive: Option<Location>,
    /// Key that encrypts the archive, the same on all nodes: file:PATH, env:NAME or command:PROGRAM.
    ///
    /// The key is 64 hexadecimal digits. An encrypted node needs one. Without it, nothing can be restored.
    #[arg(long, env = "WATERTABLE_ARCHIVE_KEY", hide_env_values = true, value_name = "SOURCE")]
    archive_key: Option<KeySource>,
    /// Key of older objects in the archive; `none` for objects that are not encrypted. May be given several times.
    #[arg(long, value_name = "SOURCE|none")]
    former_archive_key: Vec<String>,
    /// Address of the S3 server; with {bucket} in its host for virtual-hosted addresses [default: AWS].
    #[arg(long, value_name = "URL")]
    s3_endpoint: Option<String>,
    /// Region of the S3 server [default: us-east-1].
    #[arg(long, value_name = "REGION")]
    s3_region: Option<String>,
    /// Where credentials for S3 come from: env, file:PATH, role or profile:NAME [default: env].
    ///
    /// `env`: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. The file has ID:SECRET. `role`: that of the container or the
    /// machine at AWS. Nowhere else is looked.
    #[arg(long, value_name = "SOURCE")]
    s3_credentials: Option<CredentialSource>,
    /// Ask the S3 server to encrypt each object, for a bucket that demands it: aes256, kms or kms:KEY.
    #[arg(long, value_name = "KIND")]
    s3_encryption: Option<String>,
}

/// What a node does with the archive.
#[derive(Debug, Default, clap::Args)]
#[command(next_help_heading = "Archive")]
#[group(skip)]
pub(crate) struct Arguments {
    #[command(flatten)]
    place: Place,
    /// How often changes are archived [default: 30s].
    #[arg(long, value_name = "DURATION")]
    archive_interval: Option<String>,
    /// The most log that is kept for a store that is down, MiB; then the archive begins anew [default: 8192].
    #[arg(long, value_name = "MIB")]
    archive_backlog_mib: Option<NonZero<u32>>,
    /// How long records stay on the disks; a longer retention is served from the archive [default: 24h].
    #[arg(long, value_name = "DURATION")]
    local_retention: Option<String>,
    /// A bucket that exports and imports may name: NAME=DIR or NAME=s3://BUCKET/PREFIX. May be given several times.
    #[arg(long, value_name = "NAME=DIR|URL")]
    bucket: Vec<String>,
}

impl Place {
    /// Overrides the configuration.
    pub(crate) fn apply(self, config: &mut Config) {
        config.archive = self.archive.or(config.archive.take());
        config.archive_key = self.archive_key.or(config.archive_key.take());
        config.s3_endpoint = self.s3_endpoint.or(config.s3_endpoint.take());
        config.s3_encryption = self.s3_encryption.or(config.s3_encryption.take());
        self.s3_region.into_iter().for_each(|region| config.s3_region = region);
        self.s3_credentials.into_iter().for_each(|source| config.s3_credentials = source);
        if !self.former_archive_key.is_empty() {
            config.former_archive_keys = self.former_archive_key;
        }
    }
}

impl Arguments {
    /// Overrides the configuration.
    pub(super) fn apply(self, config: &mut Config) {
        self.place.apply(config);
        self.archive_interval.into_iter().for_each(|interval| config.archive_interval = interval);
        self.local_retention.into_iter().for_each(|retention| config.local_retention = retention);
        config.archive_backlog_mib = self.archive_backlog_mib.unwrap_or(config.archive_backlog_mib);
        if !self.bucket.is_empty() {
            config.buckets = self.bucket;
        }
    }
}

/// The settings of S3. Errors: the location cannot be a store.
fn settings_for(config: &Config, location: &Location) -> Result<S3Settings, Error> {
    if matches!(location, Location::Directory(path) if path.exists() && !path.is_dir()) {
        return Err(Error::Invalid(format!("{location} is not a directory")));
    }
    Ok(S3Settings {
        endpoint: config.s3_endpoint.clone(),
        region: config.s3_region.clone(),
        credentials: config.s3_credentials.clone(),
        encryption: config.s3_encryption.as_deref().map(str::parse).transpose().map_err(Error::Invalid)?,
    })
}

fn open(config: &Config, location: &Location, environment: &Environment) -> Result<Store, Error> {
    objects::open_archive(location, &settings_for(config, location)?, &environment.connector)
        .map_err(Error::Invalid)
}

/// The store of `--archive`, and its keys. `timeout`: how long the source of a key is retried.
pub(crate) async fn shared(
    config: &Config,
    environment: &Environment,
    timeout: Duration,
) -> Result<Option<(Store, Keys)>, Error> {
    let Some(location) = &config.archive else {
        let has_key = config.archive_key.is_some() || !config.former_archive_keys.is_empty();
        return if has_key {
            Err(Error::Invalid("a key for the archive needs --archive".to_owned()))
        } else {
            Ok(None)
        };
    };
    let failed = |error: KeySourceError| match error {
        KeySourceError::Unavailable(..) => Error::Node(format!("archive-key: {error}")),
        error => Error::Invalid(format!("archive-key: {error}")),
    };
    let mut keys = Keys::default();
    if let Some(source) = &config.archive_key {
        keys.current = Some(source.archive_key(environment, timeout).await.map_err(failed)?);
    }
    for text in &config.former_archive_keys {
        keys.former.push(match text.as_str() {
            "none" => None,
            text => Some(
                text.parse::<KeySource>()
                    .map_err(failed)?
                    .archive_key(environment, timeout)
                    .await
                    .map_err(failed)?,
            ),
        });
    }
    Ok(Some((open(config, location, environment)?, keys)))
}

/// The archive in the data directory.
pub(crate) fn local(config: &Config, environment: &Environment) -> Result<Store, Error> {
    if config.memory {
        Ok(objects::in_memory())
    } else {
        open(config, &Location::Directory(config.data.join("archive")), environment)
    }
}

pub(super) async fn settings(
    config: &Config,
    environment: &Environment,
    timeout: Duration,
) -> Result<ArchiveSettings, Error> {
    if config.encryption_key.is_some() && config.archive.is_some() && config.archive_key.is_none() {
        return Err(Error::Invalid(
            "an encrypted node needs --archive-key for its archive: the same on all nodes, with a copy that outlives them".to_owned(),
        ));
    }
    let duration = |name: &str, text: &str, least, most| match parse_duration(text) {
        Ok(duration) if (least..=most).contains(&duration) => Ok(duration),
        Ok(_) => Err(Error::Invalid(format!(
            "{name}: {text} is not between {least:?} and {}h",
            Duration::as_secs(&most) / 3600
        ))),
        Err(why) => Err(Error::Invalid(format!("{name}: {why}"))),
    };
    let mut buckets = BTreeMap::new();
    for text in &config.buckets {
        let is_name = |name: &str| {
            !name.is_empty() && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"._-".contains(&it))
        };
        let wrong = |why: &str| Error::Invalid(format!("bucket {text}: {why}"));
        let named = text.split_once('=').filter(|(name, _)| is_name(name));
        let (name, location) = named.ok_or_else(|| wrong("say NAME=DIRECTORY or NAME=s3://BUCKET/PREFIX"))?;
        let location: Location = location.parse().map_err(|why: String| wrong(&why))?;
        let s3 = settings_for(config, &location)?;
        let bucket = Bucket::open(location, s3, environment.connector.clone()).map_err(Error::Invalid)?;
        if buckets.insert(name.to_owned(), bucket).is_some() {
            return Err(wrong("another has that name"));
        }
    }
    Ok(ArchiveSettings {
        interval: duration("archive-interval", &config.archive_interval, INTERVAL_MIN, INTERVAL_MAX)?,
        local_retention: duration(
            "local-retention",
            &config.local_retention,
            LOCAL_RETENTION_MIN,
            Duration::from_millis(RETENTION_MS),
        )?,
        shared: shared(config, environment, timeout).await?,
        local: local(config, environment)?,
        buckets,
        backlog_bytes: u64::from(config.archive_backlog_mib.get()) << 20,
        ..ArchiveSettings::default()
    })
}
