//! A node's configuration: a flat file, then flags. Everything else is a constant in the code.

use std::num::NonZero;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use watertable_net::tls::Invitation;
use watertable_objects::Location;
use watertable_runtime::{KeySource, MemoryBudget};
use watertable_sdk::CredentialSource;
use watertable_wire::rpc::Secret;

/// A node's configuration. Flags override the file; unknown keys of the file are refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// Where to listen, "host:port".
    pub listen: String,
    /// Address at which other nodes and clients reach this node, if it is not `listen`.
    pub advertise: Option<String>,
    /// The data directory.
    pub data: PathBuf,
    /// Whether to keep everything in memory instead, for tests.
    pub memory: bool,
    /// Nodes of the cluster to join ("host:port"). If empty, a new node founds a cluster. A node that has a cluster
    /// stays in it and ignores this.
    pub join: Vec<String>,
    /// The zone of this node. Replicas of a partition go to different zones if there are enough.
    pub zone: String,
    /// The storage engine for items: fjall, redb, sled or memory. If absent: fjall, or redb if they are encrypted.
    pub engine: Option<String>,
    /// The memory that the node stays within, MiB; absent: that of its container or machine.
    pub memory_limit_mib: Option<NonZero<u32>>,
    /// Memory for cached items, MiB; absent: what suits that limit.
    pub cache_mib: Option<u64>,
    /// Memory for recent log entries, which followers and stream readers read, MiB; absent: what suits that limit.
    pub tail_mib: Option<u32>,
    /// Threads for requests. With 2 or more, Raft gets as many again, up to 8. If absent: one less than there are cores, but at least one.
    pub threads: Option<NonZero<usize>>,
    /// Partitions of a new table if its creator gives no number.
    pub partitions: u32,
    /// The size of its items at which a partition is split, MiB.
    pub split_size_mib: NonZero<u32>,
    /// The age at which a shard is closed and continued by a child: a duration, or `never`.
    pub shard_rollover: String,
    /// How soon the bytes of trimmed or discarded records leave the log's files: a duration.
    pub erase_within: String,
    /// How often the node verifies its files and compares replicas: a duration, or `never`.
    pub scrub_every: String,
    /// How fast such a scrub reads, MiB a second.
    pub scrub_rate_mib: NonZero<u32>,
    /// The most memory for the records that all triggers of the node deliver, MiB; absent: what suits the node's limit.
    pub trigger_memory_mib: Option<u32>,
    /// How long a node may be down before its replicas are rebuilt on others: a duration, or `never`.
    pub replace_after: String,
    /// The most that this node copies for moves of replicas, MiB a second.
    pub move_rate_mib: NonZero<u32>,
    /// Where backups go: a directory that all nodes share, or `s3://BUCKET/PREFIX`. If absent, a single node keeps them in its
    /// data directory.
    pub archive: Option<Location>,
    /// Where the key that encrypts the archive comes from: file:PATH, env:NAME or command:PROGRAM.
    pub archive_key: Option<KeySource>,
    /// The same for keys of older objects; `none` for objects that are not encrypted.
    pub former_archive_keys: Vec<String>,
    /// How often changes are archived: a duration.
    pub archive_interval: String,
    /// The most log that is kept only because it is not archived yet, MiB.
    pub archive_backlog_mib: NonZero<u32>,
    /// How long the records of a stream stay on the disks: a duration. A longer retention is served from the archive.
    pub local_retention: String,
    /// The buckets that exports and imports may name, each `NAME=DIRECTORY` or `NAME=s3://BUCKET/PREFIX`.
    pub buckets: Vec<String>,
    /// The address of the S3 server. If absent: AWS.
    pub s3_endpoint: Option<String>,
    /// Its region.
    pub s3_region: String,
    /// Where its credentials come from: `env`, `file:PATH` or `role`.
    pub s3_credentials: CredentialSource,
    /// How it is asked to encrypt objects: `aes256`, `kms` or `kms:KEY`. If absent: it is not asked.
    pub s3_encryption: Option<String>,
    /// Endpoint for functions that are given by an AWS name or ARN: "http://host:port".
    pub function_endpoint: Option<String>,
    /// Addresses that triggers must not call: ranges, `private`, `loopback`; `allow-metadata`.
    pub function_deny: Vec<String>,
    /// A PEM file with the certificate for clients, or `self` to have the node make one. If absent: no TLS.
    pub tls: Option<PathBuf>,
    /// A PEM file with the certificate's private key, if that is not in the same file.
    pub tls_key: Option<PathBuf>,
    /// The invitation with which this node joins a cluster with TLS.
    pub token: Option<Invitation>,
    /// The secret by which the cluster's nodes authenticate to each other. If absent: the one in the data directory.
    pub cluster_secret: Option<Secret>,
    /// Where the master key that encrypts the data directory comes from: file:PATH, env:NAME, command:PROGRAM or
    /// kms:URL#KEY.
    pub encryption_key: Option<KeySource>,
    /// The same for the master key used until now, to replace it.
    pub former_encryption_key: Option<KeySource>,
    /// Where the credentials for a key management service come from.
    pub kms_credentials: CredentialSource,
    /// Whether everyone may use gRPC without an access key.
    pub insecure_grpc: bool,
    /// Whether the operator declares that the data directory is on an encrypted volume.
    pub encrypted_volume: bool,
    /// Origins of web pages that may use this node (`https://app.example`); `*`: any.
    pub cors: Vec<String>,
    /// Log level: `error`, `warn`, `info`, `debug`, or a filter of the `tracing` crate.
    pub log: String,
    /// Log format: `text` or `json`.
    pub log_format: String,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            listen: "127.0.0.1:8000".to_owned(),
            advertise: None,
            data: PathBuf::from("./watertable-data"),
            memory: false,
            join: Vec::new(),
            zone: String::new(),
            engine: None,
            memory_limit_mib: None,
            cache_mib: None,
            tail_mib: None,
            threads: None,
            partitions: 1,
            split_size_mib: const { NonZero::new(2048).expect("it is not 0") },
            shard_rollover: "4h".to_owned(),
            erase_within: "4h".to_owned(),
            scrub_every: "7d".to_owned(),
            scrub_rate_mib: const { NonZero::new(4).expect("it is not 0") },
            trigger_memory_mib: None,
            replace_after: "30m".to_owned(),
            move_rate_mib: const { NonZero::new(64).expect("it is not 0") },
            archive: None,
            archive_key: None,
            former_archive_keys: Vec::new(),
            archive_interval: "30s".to_owned(),
            archive_backlog_mib: const { NonZero::new(8192).expect("it is not 0") },
            local_retention: "24h".to_owned(),
            buckets: Vec::new(),
            s3_endpoint: None,
            s3_encryption: None,
            s3_region: "us-east-1".to_owned(),
            s3_credentials: CredentialSource::default(),
            function_endpoint: None,
            function_deny: Vec::new(),
            tls: None,
            tls_key: None,
            token: None,
            cluster_secret: None,
            encryption_key: None,
            former_encryption_key: None,
            kms_credentials: CredentialSource::default(),
            insecure_grpc: false,
            encrypted_volume: false,
            cors: Vec::new(),
            log: "info".to_owned(),
            log_format: "text".to_owned(),
        }
    }
}

/// Why a configuration is refused.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file cannot be read.
    #[error("the configuration {path} cannot be read: {source}")]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The file is invalid.
    #[error("the configuration {path} is invalid: {source}")]
    Refused {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: Box<toml::de::Error>,
    },
}

impl Config {
    /// The node's memory.
    pub fn memory_budget(&self) -> MemoryBudget {
        let machine = MemoryBudget::of_machine();
        let bytes = |mib: u32| u64::from(mib) << 20;
        MemoryBudget {
            limit: self.memory_limit_mib.map_or(machine.limit, |mib| bytes(mib.get())),
            is_encrypted: self.encryption_key.is_some(),
            cache: self.cache_mib.map(|mib| mib << 20),
            tail: self.tail_mib.map(bytes),
            triggers: self.trigger_memory_mib.map(bytes),
            ..machine
        }
    }

    /// Reads a configuration file.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let text = std::fs::read_to_string(path)
            .map_err(|source| Error::Unreadable { path: path.to_owned(), source })?;
        toml::from_str(&text)
            .map_err(|source| Error::Refused { path: path.to_owned(), source: Box::new(source) })
    }
}

#[cfg(test)]
mod sample_test;
