//! `serve`: runs a node until it is stopped.

use std::{
    fs::Permissions,
    io::{ErrorKind, Read},
    num::NonZero,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    time::Duration,
};

use tokio::time::Instant;
use watertable_apis::server;
use watertable_client::Credentials;
use watertable_core::{
    catalog::{AccessKey, Command, REPLICAS_PER_NODE_MAX, SecretText},
    model::format,
};
use watertable_engine::node::{
    ArchiveKeys, ArchiveSettings, EraseWithin, Node, ScrubSettings, Settings, StartError,
};
use watertable_net::threads::GroupThreads;
use watertable_net::{
    http_client::DeniedAddresses,
    tls::{Certificate, CertificateSource, Invitation},
};
use watertable_objects::{Store, read_only};
use watertable_raft as raft;
use watertable_runtime::{
    Environment, Identity, JoinError, KeySource, KeySourceError, MasterKeys, MemoryBudget, encryption_of,
};
use watertable_storage::{self as storage, Engine};
use watertable_terminal::time::parse_duration;
use watertable_wire::rpc::{Secret, stands_for_all};

use super::{
    archive, founding,
    logging::log_to_stderr,
    signals::{Signals, unless_signalled},
    testing,
};
use crate::{
    cli::{
        Error, Global,
        apply::{Event, Template, Values},
        global::{PATIENCE, address_in},
        output::print_line,
    },
    config::Config,
};

/// This file in a data directory says that the node has used TLS. A forgotten flag must not send its secrets in the clear.
const TLS_MARK: &str = "uses-tls";
/// How long to wait for the data directory: a process that was killed a moment ago may still have it.
const PREDECESSOR_PATIENCE: Duration = Duration::from_secs(3);
/// How long to retry a source of the master key: after a power cut, it may come back later than the node.
const KEY_SOURCE_TIMEOUT: Duration = Duration::from_secs(60);
/// With less than this, a late ping would be enough to replace a node, and readers could not keep up with shards.
const DELAY_MIN: Duration = Duration::from_secs(2);
/// How often a node that is not ready says what it waits for.
const WAITING_REPORT: Duration = Duration::from_secs(5);
/// The members of a cluster dial a missing one several times within this time.
const OBJECTION_TIME: Duration = Duration::from_secs(1);

/// The arguments. They override the configuration file.
#[derive(Debug, Default, clap::Args)]
#[command(after_help = "Examples:
  watertable serve                                          one node, data in ./watertable-data
  watertable serve --bootstrap --listen 10.0.0.1:8000       the first node of a cluster
  watertable serve --join 10.0.0.1:8000 --listen 10.0.0.2:8000   another one

A node that has founded or joined a cluster once goes on in it, whatever --bootstrap and --join say.
DynamoDB Local's -port, -inMemory, -dbPath, -cors and -sharedDb are taken, too.
With --access-key ID:SECRET, a cluster that has no access keys gets this one.")]
pub(crate) struct Arguments {
    /// Configuration file (TOML; see deploy/watertable.toml); options override it.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Address to listen on [default: 127.0.0.1:8000].
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// Port to listen on, instead of that of --listen. With 0, any free one is taken, and its URL is printed.
    #[arg(long)]
    port: Option<u16>,
    /// Address at which other nodes and clients reach this node [default: the --listen address].
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// Data directory [default: ./watertable-data].
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Keep everything in memory, for tests: no file is written, and all data is gone when the node stops.
    #[arg(long, conflicts_with_all = ["data", "engine"])]
    memory: bool,
    /// Run for a test, in memory and on a free port: take commands from standard input, and end when that is closed.
    #[arg(long, conflicts_with_all = ["data", "engine"])]
    testing: bool,
    /// Start a new cluster with this node; the default if there is no cluster to join.
    #[arg(long, conflicts_with = "join")]
    bootstrap: bool,
    /// Join the cluster of these nodes, separated by commas; one that answers is enough.
    ///
    /// All nodes may have the same list. Then the first in it founds the cluster, once all others wait for it.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    join: Vec<String>,
    /// Zone of this node; replicas of a partition go to different zones if possible.
    #[arg(long)]
    zone: Option<String>,
    /// Storage engine for items: fjall, redb, sled or memory [default: fjall, or redb if they are encrypted].
    #[arg(long)]
    engine: Option<String>,
    /// Threads for requests. With 2 or more, Raft gets as many again, up to 8 [default: one less than there are cores].
    #[arg(long)]
    threads: Option<NonZero<usize>>,
    /// Partitions of a new table if its creator gives no number [default: 1].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=REPLICAS_PER_NODE_MAX as i64))]
    partitions: Option<u32>,
    /// The size of its items at which a partition is split, MiB [default: 2048].
    ///
    /// Give all nodes the same value.
    #[arg(long, value_name = "MIB")]
    split_size_mib: Option<NonZero<u32>>,
    /// The age at which a shard is closed and continued by a child; or `never` [default: 4h].
    #[arg(long, value_name = "DURATION|never")]
    shard_rollover: Option<String>,
    /// How soon the bytes of trimmed or discarded records leave the log's files; 10s or more [default: 4h].
    #[arg(long, value_name = "DURATION")]
    erase_within: Option<String>,
    /// How often this node verifies its files and compares replicas, or `never` [default: 7d].
    #[arg(long, value_name = "DURATION")]
    scrub_every: Option<String>,
    /// How fast such a scrub reads, MiB a second [default: 4].
    #[arg(long, value_name = "MIB")]
    scrub_rate_mib: Option<std::num::NonZero<u32>>,
    /// The most memory for the records that all triggers of this node deliver, MiB; 32 or more [default: by the memory limit].
    #[arg(long, value_name = "MIB")]
    trigger_memory_mib: Option<u32>,
    /// How long a node may be down before its replicas are rebuilt on others; or `never` [default: 30m].
    ///
    /// Give all nodes the same value: that of the catalog's leader counts.
    #[arg(long, value_name = "DURATION|never")]
    replace_after: Option<String>,
    /// The most that this node copies for moves of replicas, MiB a second [default: 64].
    #[arg(long, value_name = "MIB")]
    move_rate_mib: Option<NonZero<u32>>,
    /// The memory that this node stays within, MiB [default: that of the container or machine].
    #[arg(long, value_name = "MIB")]
    memory_limit_mib: Option<NonZero<u32>>,
    /// Memory for cached items, MiB [default: by the memory limit].
    #[arg(long, value_name = "MIB", env = "WATERTABLE_CACHE_MIB")]
    cache_mib: Option<NonZero<u32>>,
    /// Endpoint for functions given by an AWS name or ARN.
    ///
    /// AWS Lambda's API of event source mappings uses such names.
    #[arg(long, value_name = "URL")]
    function_endpoint: Option<String>,
    /// Addresses that triggers must not call: ranges, `private`, `loopback`; separated by commas.
    ///
    /// The metadata services of clouds are always among them, unless the list has `allow-metadata`.
    #[arg(long, value_name = "ADDRESSES", value_delimiter = ',')]
    function_deny: Vec<String>,
    /// Use TLS: a PEM file with the certificate for clients, or `self` to make one.
    ///
    /// The file is read again when it changes. With `self`, clients must trust ca.pem in the data directory. Either all
    /// nodes of a cluster have TLS, or none.
    #[arg(long, value_name = "FILE|self")]
    tls: Option<PathBuf>,
    /// PEM file with the private key of the certificate [default: the file of --tls].
    #[arg(long, value_name = "FILE")]
    tls_key: Option<PathBuf>,
    /// Token from `watertable cluster invite`, to join a cluster with TLS.
    #[arg(long, env = "WATERTABLE_TOKEN", hide_env_values = true)]
    token: Option<Invitation>,
    /// Secret shared by the nodes of the cluster, at least 16 characters.
    ///
    /// If the first node gets none, it generates one and keeps it in node.json in its data directory. Nodes that join
    /// without a token need it, except on the same machine while there are no access keys.
    #[arg(long, env = "WATERTABLE_CLUSTER_SECRET", hide_env_values = true, value_name = "SECRET")]
    cluster_secret: Option<Secret>,
    /// Master key that encrypts the data directory: file:PATH, env:NAME, command:PROGRAM or kms:URL#KEY.
    ///
    /// The key is 64 hexadecimal digits (`openssl rand -hex 32`). Without it, nobody can read the data directory again.
    #[arg(long, env = "WATERTABLE_ENCRYPTION_KEY", hide_env_values = true, value_name = "SOURCE")]
    encryption_key: Option<KeySource>,
    /// Master key used until now, to replace it by the one in --encryption-key.
    #[arg(long, value_name = "SOURCE")]
    former_encryption_key: Option<KeySource>,
    /// Where credentials for a key management service come from: env, file:PATH, role or profile:NAME [default: env].
    #[arg(long, value_name = "SOURCE")]
    kms_credentials: Option<watertable_sdk::CredentialSource>,
    /// Let everyone use gRPC without an access key.
    ///
    /// Whoever can reach the port can then read and write everything.
    #[arg(long)]
    insecure_grpc: bool,
    /// Declare that the data directory is on an encrypted volume.
    ///
    /// The node may then have tables that ask for encryption, and join encrypted nodes, without --encryption-key.
    #[arg(long)]
    encrypted_volume: bool,
    /// Let web pages of this origin use the node; `*`: all.
    #[arg(long, value_name = "ORIGIN", value_delimiter = ',')]
    cors: Vec<String>,
    /// Log level: error, warn, info, debug, or a filter [default: info].
    ///
    /// A filter sets levels by module, for example `info,watertable::node=debug`.
    #[arg(long, env = "WATERTABLE_LOG")]
    log: Option<String>,
    /// Make the tables and triggers of this template, as `watertable apply` does, before the node is ready.
    #[arg(long, value_name = "FILE", help_heading = "Template")]
    apply: Option<PathBuf>,
    #[command(flatten, next_help_heading = "Template")]
    values: Values,
    #[command(flatten)]
    archive: archive::Arguments,
}

impl Arguments {
    /// How many threads the runtime has. One core is left to those that write the log and the items: passing work between
    /// threads that compete for a core costs more than it gains.
    pub(crate) fn threads(&self) -> usize {
        let in_file = || Config::read(self.config.as_ref()?).ok()?.threads; // `config` reports errors
        let usual = || std::thread::available_parallelism().map_or(1, |cores| (cores.get() - 1).max(1));
        self.threads.or_else(in_file).map_or_else(usual, NonZero::get)
    }

    /// The configuration: the file, overridden by the flags.
    fn config(self) -> Result<Config, Error> {
        let mut config = match &self.config {
            Some(path) => Config::read(path).map_err(|error| Error::Configuration(error.to_string()))?,
            None => Config::default(),
        };
        let usual = (self.testing && self.listen.is_none()).then_some(0);
        config.listen = with_port(self.listen.unwrap_or(config.listen));
        if let Some((port, (host, _))) = self.port.or(usual).zip(config.listen.rsplit_once(':')) {
            config.listen = format!("{host}:{port}");
        }
        config.data = self.data.unwrap_or(config.data);
        config.zone = self.zone.unwrap_or(config.zone);
        config.partitions = self.partitions.unwrap_or(config.partitions);
        config.split_size_mib = self.split_size_mib.unwrap_or(config.split_size_mib);
        config.shard_rollover = self.shard_rollover.unwrap_or(config.shard_rollover);
        config.memory_limit_mib = self.memory_limit_mib.or(config.memory_limit_mib);
        config.trigger_memory_mib = self.trigger_memory_mib.or(config.trigger_memory_mib);
        config.erase_within = self.erase_within.unwrap_or(config.erase_within);
        config.scrub_every = self.scrub_every.unwrap_or(config.scrub_every);
        config.scrub_rate_mib = self.scrub_rate_mib.unwrap_or(config.scrub_rate_mib);
        config.replace_after = self.replace_after.unwrap_or(config.replace_after);
        config.move_rate_mib = self.move_rate_mib.unwrap_or(config.move_rate_mib);
        config.cache_mib = self.cache_mib.map(|mib| mib.get().into()).or(config.cache_mib);
        config.log = self.log.unwrap_or(config.log);
        config.advertise = self.advertise.or(config.advertise).map(with_port);
        config.engine = self.engine.or(config.engine);
        config.function_endpoint = self.function_endpoint.or(config.function_endpoint);
        config.tls = self.tls.or(config.tls);
        config.tls_key = self.tls_key.or(config.tls_key);
        config.token = self.token.or(config.token);
        config.cluster_secret = self.cluster_secret.or(config.cluster_secret);
        config.encryption_key = self.encryption_key.or(config.encryption_key);
        config.former_encryption_key = self.former_encryption_key.or(config.former_encryption_key);
        config.kms_credentials = self.kms_credentials.unwrap_or(config.kms_credentials);
        self.archive.apply(&mut config);
        config.memory |= self.memory || self.testing;
        config.insecure_grpc |= self.insecure_grpc;
        config.encrypted_volume |= self.encrypted_volume;
        if !self.join.is_empty() || self.bootstrap {
            config.join = self.join;
        }
        config.join = config.join.iter().map(|url| with_port(address_in(url).to_owned())).collect();
        if !self.cors.is_empty() {
            config.cors = self.cors;
        }
        if !self.function_deny.is_empty() {
            config.function_deny = self.function_deny;
        }
        Ok(config)
    }
}

/// Adds the usual port to an address without one, and the usual host to a port.
fn with_port(address: String) -> String {
    if address.parse::<u16>().is_ok_and(|port| port > 0) {
        format!("127.0.0.1:{address}")
    } else if address.contains(':') && !address.ends_with(']') {
        address
    } else {
        address + ":8000"
    }
}

/// Starts a node with this configuration. It is not ready until it is [offered](watertable_runtime::Readiness::offer). If a new
/// node fails, the directories made for it are removed again.
pub(crate) async fn start(config: &Config) -> Result<Node, Error> {
    let (mut environment, master_keys) = environment_of(config, KEY_SOURCE_TIMEOUT).await?;
    let workers = tokio::runtime::Handle::current().metrics().num_workers();
    environment.group_threads = GroupThreads::start(workers)
        .map_err(|error| Error::Node(format!("no threads to run on: {error}")))?;
    if config.token.is_some() && config.join.is_empty() && !Identity::exists(&environment, &config.data) {
        return Err(invalid("--token needs --join with the address of a node"));
    }
    let had_tls = config.data.join(TLS_MARK);
    if !config.memory && config.tls.is_none() && had_tls.exists() {
        return Err(invalid(format!(
            "this node has used TLS: start it with --tls, or delete {} to turn TLS off",
            had_tls.display()
        )));
    }
    if !config.memory {
        refuse_dynamodb_local(&config.data)?;
        close_to_others(&config.data);
    }
    let archive = archive::settings(config, &environment, KEY_SOURCE_TIMEOUT).await?;
    let settings = settings_of(config, master_keys, archive)?;
    let new_directories = if config.memory { Vec::new() } else { create_directories(&config.data) };
    let new_log = Some(config.data.join("log")).filter(|log| {
        !config.memory && log.symlink_metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound)
    });
    let (since, mut has_waited) = (Instant::now(), false);
    loop {
        match server::start(settings.clone(), environment.clone()).await {
            Err(error) if error.is_locked() && since.elapsed() < PREDECESSOR_PATIENCE => {
                if !std::mem::replace(&mut has_waited, true) {
                    tracing::info!("another process still has the data directory");
                }
                tokio::time::sleep(PREDECESSOR_PATIENCE / 30).await;
            }
            Ok(node) if config.tls.is_some() => {
                if let Err(error) = std::fs::write(&had_tls, "") {
                    tracing::warn!(%error, "a start without --tls would not be refused");
                }
                return Ok(node);
            }
            Ok(node) => return Ok(node),
            Err(error) => {
                let is_needed = error.is_locked()
                    || matches!(error, StartError::Join(JoinError::Unknown(_)))
                    || Identity::exists(&environment, &config.data);
                if let Some(log) = new_log.filter(|_| !is_needed) {
                    let _ = std::fs::remove_dir_all(log); // it may not exist yet
                }
                if let [parents @ .., data] = &new_directories[..]
                    && *data == config.data
                    && !is_needed
                {
                    // The error of the start matters more.
                    let _ = std::fs::remove_dir_all(data)
                        .and_then(|()| parents.iter().rev().try_for_each(std::fs::remove_dir));
                }
                return Err(Error::Node(chain(&error)));
            }
        }
    }
}

/// Starts a node on the loopback address that only reads an archive. If that is encrypted, so is the data directory, with a key
/// that ends with the process.
pub(crate) async fn start_temporary(data: &Path, store: Store, keys: ArchiveKeys) -> Result<Node, Error> {
    // Its data directory is as protected as the archive, so it may have each table that the archive has.
    let config = Config {
        listen: "127.0.0.1:0".to_owned(),
        data: data.to_owned(),
        encrypted_volume: true,
        ..Config::default()
    };
    let environment = Environment::production(None, config.memory_budget().pools().cache);
    let digits: String = (0..4).map(|_| format!("{:016x}", (environment.random)())).collect();
    let master_keys = (keys.current.is_some() || keys.former.iter().any(Option::is_some))
        .then(|| MasterKeys { current: digits.parse().expect("64 digits"), former: None, envelope: None });
    let archive = ArchiveSettings { shared: Some((read_only(store), keys)), ..ArchiveSettings::default() };
    let started = server::start(settings_of(&config, master_keys, archive)?, environment).await;
    started.inspect(|node| node.readiness().offer()).map_err(|error| Error::Node(chain(&error)))
}

/// Creates a directory and its parents durably, and returns those that were not there. The start reports what fails.
fn create_directories(path: &Path) -> Vec<&Path> {
    let mut created: Vec<&Path> = path.ancestors().collect();
    created.reverse();
    created.retain(|path| {
        std::fs::create_dir(path).and_then(|()| std::fs::File::open(path.join(".."))?.sync_all()).is_ok()
    });
    created
}

fn settings_of(
    config: &Config,
    master_keys: Option<MasterKeys>,
    archive: ArchiveSettings,
) -> Result<Settings, Error> {
    let pools = config.memory_budget().pools();
    Ok(Settings {
        archive,
        listen: config.listen.clone(),
        advertise: config.advertise.clone(),
        data: config.data.clone(),
        join: config.join.clone(),
        zone: config.zone.clone(),
        partitions: config.partitions,
        split_bytes: Some(u64::from(config.split_size_mib.get()) << 20),
        shard_rollover: parse_delay(&config.shard_rollover)
            .map_err(|why| invalid(format!("shard-rollover: {why}")))?,
        trigger_memory: trigger_memory(pools.triggers)?,
        request_memory: pools.requests as usize,
        response_memory: pools.responses as usize,
        erase_within: parse_erase_within(&config.erase_within)
            .map_err(|why| invalid(format!("erase-within: {why}")))?,
        scrub: ScrubSettings {
            interval: parse_delay(&config.scrub_every)
                .map_err(|why| invalid(format!("scrub-every: {why}")))?,
            rate: u64::from(config.scrub_rate_mib.get()) << 20,
        },
        replace_after: parse_delay(&config.replace_after)
            .map_err(|why| invalid(format!("replace-after: {why}")))?,
        move_rate: u64::from(config.move_rate_mib.get()) << 20,
        function_endpoint: config.function_endpoint.clone(),
        cluster_secret: config.cluster_secret.clone(),
        insecure_grpc: config.insecure_grpc,
        // A shared archive has the same data.
        is_volume_protected: (config.memory || config.encrypted_volume)
            && (config.archive.is_none() || config.archive_key.is_some()),
        // No cluster has a member in memory, or at a port that the system picks.
        objection_time: if config.memory || config.listen.ends_with(":0") {
            Duration::ZERO
        } else {
            OBJECTION_TIME
        },
        master_keys,
        token: config.token.clone(),
        tls: certificate_of(config)?,
        function_deny: DeniedAddresses::of_operator(&config.function_deny).map_err(invalid)?,
        format: format::NEWEST,
        cors: config.cors.clone(),
        tail_bytes: pools.tail as usize,
        segment_bytes: None,
        timing: raft::Timing::default(),
    })
}

/// Parses a duration, or `never`.
fn parse_delay(text: &str) -> Result<Option<Duration>, String> {
    if text == "never" {
        return Ok(None);
    }
    match parse_duration(text).map_err(|why| why + ", or never")? {
        after if after < DELAY_MIN => {
            Err(format!("{text} is less than {DELAY_MIN:?}; to turn it off, say never"))
        }
        after => Ok(Some(after)),
    }
}

/// Checks the memory for triggers. With less than 32 MiB, the share of failing functions would not hold one read.
fn trigger_memory(bytes: u64) -> Result<usize, Error> {
    if bytes < 32 << 20 {
        return Err(invalid(format!("trigger-memory-mib: {} is less than 32", bytes >> 20)));
    }
    Ok(bytes as usize)
}

/// Logs the start. A node with too little memory starts all the same: it may never get that load.
fn log_start(budget: MemoryBudget) {
    let limit_mib = budget.limit >> 20;
    let cache_mib = budget.pools().cache >> 20;
    tracing::info!(version = env!("CARGO_PKG_VERSION"), memory_limit_mib = limit_mib, cache_mib, "starting");
    if let Some(needed_mib) = budget.unmet_need().map(|bytes| bytes.div_ceil(1 << 20)) {
        let advice = match budget.cache.or(budget.tail).or(budget.triggers) {
            Some(_) => "Give it more, or leave out cache_mib, tail_mib and trigger_memory_mib",
            None => "Give it more",
        };
        tracing::warn!(limit_mib, needed_mib, advice, "this node has too little memory for a heavy load");
    }
}

fn parse_erase_within(text: &str) -> Result<EraseWithin, String> {
    EraseWithin::new(parse_duration(text)?)
        .ok_or_else(|| format!("{text} is less than {:?}", EraseWithin::MIN))
}

fn invalid(error: impl ToString) -> Error {
    Error::Invalid(error.to_string())
}

/// The environment of a node, and the master keys of its data directory.
async fn environment_of(
    config: &Config,
    timeout: Duration,
) -> Result<(Environment, Option<MasterKeys>), Error> {
    if config.memory {
        return match config.join.is_empty() && config.tls.is_none() {
            true => Ok((Environment::in_memory(), None)),
            false => Err(invalid("--memory is for a single node without TLS")),
        };
    }
    let engine: Option<Engine> = config.engine.as_deref().map(str::parse).transpose().map_err(invalid)?;
    let environment = Environment::production(engine, config.memory_budget().pools().cache);
    let former = config.former_encryption_key.as_ref();
    let keys = match (&config.encryption_key, engine) {
        (Some(_), Some(engine @ (Engine::Fjall | Engine::Sled))) => {
            return Err(invalid(storage::Error::Plain { engine }));
        }
        (Some(source), _) => {
            match source.keys(former, &config.kms_credentials, &config.data, &environment, timeout).await {
                Ok(keys) => Some(keys),
                // Unlike exit code 2, this lets a service start the node again.
                Err(error @ KeySourceError::Unavailable(..)) => return Err(Error::Node(error.to_string())),
                Err(error) => return Err(invalid(error)),
            }
        }
        (None, _) if former.is_some() => {
            return Err(invalid("--former-encryption-key needs --encryption-key"));
        }
        (None, Some(Engine::Redb)) => return Err(Error::Node(storage::Error::NoKey.to_string())),
        (None, _) => None,
    };
    Ok((environment, keys))
}

/// The environment in which the existing data directory of a node can be read.
pub(crate) async fn unlock(config: &Config) -> Result<Environment, Error> {
    let (mut environment, mut keys) = environment_of(config, Duration::ZERO).await?;
    if config.former_encryption_key.is_none() {
        // Only the node follows a moved alias: a file that another user writes would be closed to it.
        keys = keys.map(MasterKeys::without_rotation);
    }
    if Identity::exists(&environment, &config.data) {
        environment.encryption = encryption_of(&config.data, keys.as_ref(), &environment)
            .map_err(|error| invalid(chain(&error)))?;
    }
    Ok(environment)
}

/// Where the certificate for clients comes from. Files are checked now, before anything is changed.
fn certificate_of(config: &Config) -> Result<Option<CertificateSource>, Error> {
    match (&config.tls, &config.tls_key) {
        (Some(chain), key) if chain != Path::new("self") => {
            let (chain, key) = (chain.clone(), key.as_ref().unwrap_or(chain).clone());
            Certificate::read(&chain, &key).map_err(invalid)?;
            Ok(Some(CertificateSource::Files { chain, key }))
        }
        (_, Some(_)) => Err(invalid("--tls-key needs --tls with the file of a certificate")),
        (own, None) => Ok(own.as_ref().map(|_| CertificateSource::Own)),
    }
}

/// Errors: a folder has no node's data, but that of DynamoDB Local. A node would begin empty beside it.
fn refuse_dynamodb_local(data: &Path) -> Result<(), Error> {
    let is_sqlite = |path: &PathBuf| {
        let mut head = [0; 15];
        path.extension().is_some_and(|it| it == "db")
            && std::fs::File::open(path).and_then(|mut file| file.read_exact(&mut head)).is_ok()
            && &head == b"SQLite format 3"
    };
    let mut files = std::fs::read_dir(data).into_iter().flatten().flatten().map(|entry| entry.path());
    match files.find(is_sqlite).filter(|_| !data.join("node.json").exists()) {
        None => Ok(()),
        Some(file) => Err(invalid(format!(
            "{} seems to have the data of DynamoDB Local, which a node cannot open. Give the node another folder, start both, \
             and copy each table with `watertable follow TABLE --from URL`",
            file.display()
        ))),
    }
}

/// Removes other users' access to a data directory that an older version has created. Leaves other directories alone,
/// as they may be shared.
fn close_to_others(data: &Path) {
    let Ok(known) = std::fs::metadata(data) else { return };
    let mode = known.permissions().mode();
    if mode & 0o077 == 0 || !data.join("node.json").exists() {
        return;
    }
    let closed = std::fs::set_permissions(data, Permissions::from_mode(mode & !0o077));
    if let Err(error) = closed {
        tracing::warn!(%error, data = %data.display(), "other users of this machine may read the data directory");
    }
}

/// An error with its causes.
pub(crate) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.ends_with(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        source = cause.source();
    }
    text
}

/// Runs a node until a signal or an error stops it.
pub(crate) async fn run(mut arguments: Arguments, global: Global) -> Result<(), Error> {
    let mut signals = Signals::listen();
    let template = match (arguments.apply.take(), std::mem::take(&mut arguments.values)) {
        (Some(path), values) => Some(Template::read(&path, values, None).await?),
        (None, values) if values.is_empty() => None,
        (None, _) => return Err(invalid("--function, --parameter, --skip and --stack need --apply")),
    };
    let is_testing = arguments.testing;
    let commands = is_testing.then(testing::commands);
    let names_port = arguments.port == Some(0);
    let mut config = arguments.config()?;
    log_to_stderr(&config.log, &config.log_format)?;
    log_start(config.memory_budget());
    tracing::debug!(?config);
    let node = unless_signalled(async {
        founding::agree(&mut config).await?;
        start(&config).await
    });
    let node = node.await?;
    let console =
        format!("{}://{}/console/", if node.tls().is_some() { "https" } else { "http" }, node.address());
    tracing::info!(
        node = node.id().0,
        cluster = node.cluster_id(),
        address = node.address(),
        console,
        "ready"
    );
    if stands_for_all(node.address()) {
        tracing::warn!(
            "other machines cannot join this node until --advertise names an address that they can reach"
        );
    }
    let failure = tokio::select! {
        reason = node.failed() => Some(reason),
        () = signals.next() => None,
        result = async {
            prepare(&node, &config, &global, template.as_ref()).await?;
            let own = as_client(&node, &config, global.clone());
            match commands {
                Some(commands) => return testing::obey(commands, &own, template.as_ref()).await,
                None if names_port => print_line(&own.endpoint[0])?,
                None => {}
            }
            std::future::pending().await
        } => {
            // Nobody waits for the calls of a test that has ended.
            if is_testing { node.halt().await } else { stop(node, &mut signals).await }
            return result;
        }
    };
    match failure {
        Some(reason) => {
            let is_final = node.has_left() || node.is_misplaced();
            node.halt().await;
            // A restart would end the same way. Services do not restart the node after this exit code.
            Err(if is_final { Error::Invalid(reason) } else { Error::Node(reason) })
        }
        None => {
            stop(node, &mut signals).await;
            Ok(())
        }
    }
}

async fn stop(node: Node, signals: &mut Signals) {
    tracing::info!("stopping; a second signal stops at once");
    tokio::select! {
        () = node.shutdown() => {}
        () = signals.next() => tracing::warn!("stopped at once: the next start replays more of the log"),
    }
}

/// Gives this key to a cluster that has none. One that has keys is left alone, so a deleted key does not come back.
async fn add_first_key(node: &Node, first: &Credentials) {
    let (id, secret) = first.reveal();
    while node.catalog().access_keys.is_empty() {
        let key = AccessKey {
            secret: SecretText(secret.to_owned()),
            created_ms: node.now_ms(),
            ..AccessKey::default()
        };
        match node.command(Command::PutAccessKey { id: id.to_owned(), key }).await {
            Ok(_) => {
                return tracing::info!(target: "audit", key = id, "the first access key was created from --access-key");
            }
            Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
    if node.catalog().access_keys.get(id).is_none_or(|key| key.secret.0 != secret) {
        tracing::warn!("--access-key is ignored, because the cluster has other keys: see `watertable key`");
    }
}

/// The options of a client of this node.
fn as_client(node: &Node, config: &Config, mut global: Global) -> Global {
    let port = node.address().rsplit(':').next().unwrap_or_default();
    // Without access keys, only clients on the loopback address are served. A certificate names the advertised one.
    let is_local = stands_for_all(&config.listen) && (node.tls().is_none() || stands_for_all(node.address()));
    let address = if is_local { format!("127.0.0.1:{port}") } else { node.address().to_owned() };
    global.endpoint = vec![format!("{}://{address}", if node.tls().is_some() { "https" } else { "http" })];
    global.ca = global
        .ca
        .or_else(|| (config.tls.as_deref() == Some(Path::new("self"))).then(|| config.data.join("ca.pem")));
    global.timeout = PATIENCE;
    global
}

/// `global`: leads to this node.
async fn apply(config: &Config, global: Global, template: &Template) -> Result<(), Error> {
    template.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
    // An encrypted node logs no names of tables.
    let tell = |event: Event<'_>| match event {
        _ if config.encryption_key.is_some() => {}
        Event::Step(step) => tracing::info!(step, "applying the template"),
        Event::Warning(warning) => tracing::warn!("{warning}"),
    };
    template.apply(&global, crate::cli::apply::Mode::Unattended, tell).await?;
    for (id, table) in template.tables().filter(|_| config.encryption_key.is_none()) {
        tracing::info!(id, table, "a table of the template");
    }
    Ok(())
}

/// Adds the first access key, or warns if there is none, applies the template, and then lets the node be ready.
async fn prepare(
    node: &Node,
    config: &Config,
    global: &Global,
    template: Option<&Template>,
) -> Result<(), Error> {
    while tokio::time::timeout(WAITING_REPORT, node.ready()).await.is_err() {
        let absent: Vec<String> =
            node.node_views().into_iter().filter(|other| !other.alive).map(|other| other.address).collect();
        tracing::warn!(absent = absent.join(","), "waiting for a majority of the nodes");
    }
    if let Some(first) = &global.access_key {
        add_first_key(node, first).await;
    }
    if let Some(template) = template {
        apply(config, as_client(node, config, global.clone()), template).await?;
    }
    node.readiness().offer();
    if node.catalog().access_keys.is_empty() {
        tracing::warn!(
            "no access keys: the DynamoDB endpoint takes any signature, and only from this machine; see `watertable key`"
        );
    }
    Ok(())
}
