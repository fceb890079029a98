//! `key`: access keys, with which clients sign their requests to any API.

mod rights;

use std::{path::PathBuf, sync::Arc, time::Duration};

use serde_json::{Value, json};
use tokio::sync::watch;
use watertable_client::{AccessKey, AccessKeyChange, AccessKeySecret, Client, NewAccessKey, Options};
use watertable_net::proof::Challenger;
use watertable_runtime::{Identity, KeySource};
use watertable_terminal::consent::require_consent;
use watertable_wire::rpc::TcpConnector;

use self::rights::Rights;
use super::{
    Error, Global,
    node::serve,
    output::{Output, print_json, print_line, print_lines, print_pairs, print_table},
    time,
};
use crate::config::Config;

/// A command, and how to prove that the cluster is yours.
#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    /// Data directory of a node on this machine, if no access key is at hand: its files prove that you may do this.
    #[arg(long, value_name = "DIRECTORY", global = true)]
    data: Option<PathBuf>,
    /// Master key of that directory, if it is encrypted: as for `serve`.
    #[arg(
        long,
        env = "WATERTABLE_ENCRYPTION_KEY",
        hide_env_values = true,
        value_name = "SOURCE",
        global = true
    )]
    encryption_key: Option<KeySource>,
    #[command(subcommand)]
    command: Command,
}

/// The commands.
#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Create an access key and print its secret, which cannot be shown again.
    ///
    /// With the first key, the cluster is closed: from then on, all requests to all APIs must be signed with one. Without
    /// options, the key may do everything.
    #[command(after_help = "Examples:
  export WATERTABLE_ACCESS_KEY=$(watertable key create admin --quiet)
  watertable key create shop --table orders --table customers
  watertable key create reports --read-only
  watertable key create anna --policy policy.json")]
    Create {
        /// A name for policies and audit events.
        name: Option<String>,
        #[command(flatten)]
        rights: Rights,
        /// Print only ID:SECRET.
        #[arg(long, short)]
        quiet: bool,
    },
    /// List all access keys, without their secrets.
    #[command(after_help = "Example:\n  watertable key list --output json")]
    List,
    /// Show the policy of an access key, or change it.
    ///
    /// --read-only and --table only take rights away, unless you give --replace. --policy replaces the policy.
    #[command(after_help = "Examples:
  watertable key policy shop
  watertable key policy shop --read-only
  watertable key policy shop --table orders --table invoices --replace")]
    Policy {
        /// The id or name of the access key.
        key: String,
        #[command(flatten)]
        rights: Rights,
        /// Give the key exactly these rights, even if it does not have them now.
        #[arg(long)]
        replace: bool,
    },
    /// Give an access key a new secret, and print it.
    ///
    /// The old secret stays valid for --overlap, and is rejected from then on. The key keeps its id and its policy. A
    /// rotation cannot be undone, and the new secret cannot be shown again.
    #[command(after_help = "Example:\n  watertable key rotate shop --overlap 10m")]
    Rotate {
        /// The id or name of the access key.
        key: String,
        /// How long the present secret stays valid.
        #[arg(long, value_name = "DURATION", value_parser = time::parse_duration, default_value = "24h")]
        overlap: Duration,
        /// Print only ID:SECRET.
        #[arg(long, short)]
        quiet: bool,
        /// Do not ask, even if this ends the overlap of an earlier rotation.
        #[arg(long)]
        yes: bool,
    },
    /// Reject requests signed with an access key, until it is enabled again.
    #[command(after_help = "Example:\n  watertable key disable shop")]
    Disable {
        /// The id or name of the access key.
        key: String,
    },
    /// Accept a disabled access key again.
    #[command(after_help = "Example:\n  watertable key enable shop")]
    Enable {
        /// The id or name of the access key.
        key: String,
    },
    /// Permanently delete an access key.
    ///
    /// Requests signed with the key are rejected from then on, and its subscriptions and consumer members are disconnected.
    /// Tables and triggers that were created with the key are kept. This cannot be undone: to block a key only for a while,
    /// use `key disable`.
    ///
    /// Once the last key is deleted, each node accepts every client on its own machine, and refuses all other clients.
    /// The command asks before that, and before it deletes the last key that may do everything.
    #[command(after_help = "Example:\n  watertable key delete shop")]
    Delete {
        /// The id or name of the access key.
        key: String,
        /// Do not ask, even if it is the last key.
        #[arg(long)]
        yes: bool,
    },
}

impl Arguments {
    async fn client(&self, global: &Global) -> Result<Client, Error> {
        let Some(data) = &self.data else { return global.client() };
        let config =
            Config { data: data.clone(), encryption_key: self.encryption_key.clone(), ..Config::default() };
        let environment = serve::unlock(&config).await?;
        let identity = Identity::load(&environment, data);
        let identity = identity.map_err(|source| Error::File { path: data.clone(), source })?;
        let missing = || {
            Error::Invalid(format!("{} is not the data directory of a node that has started", data.display()))
        };
        let options = Options { cluster_secret: identity.ok_or_else(missing)?.secret, ..global.options()? };
        let has_tls = options.authorities.is_some()
            || global.endpoint.iter().any(|endpoint| endpoint.starts_with("https://"));
        let Some(secret) = options.cluster_secret.clone().filter(|_| !has_tls) else {
            return Ok(Client::connect(global.endpoint.clone(), options)?);
        };
        // Whatever listens at the endpoint would get the cluster's secret.
        let challenger = Challenger {
            plain: Arc::new(TcpConnector),
            secure: None,
            cluster_id: String::new(),
            secrets: watch::channel(secret.into()).1,
            is_understood: Arc::new(|| true),
            random: environment.random,
        };
        Ok(Client::connect_over(Arc::new(challenger), global.endpoint.clone(), options)?)
    }
}

pub(super) async fn run(global: &Global, arguments: Arguments) -> Result<(), Error> {
    let client = arguments.client(global).await?;
    let (key, change, done) = match arguments.command {
        Command::Create { name, rights, quiet } => {
            let created = client.create_access_key(NewAccessKey { name, policy: rights.policy()? }).await?;
            return print_secret(global, created, quiet, None);
        }
        Command::Rotate { key, overlap, quiet, yes } => {
            if !yes && !overlap.is_zero() {
                require_consent_to_end_overlap(&client, &key).await?;
            }
            let rotated = client.rotate_access_key(&key, overlap).await?;
            return print_secret(global, rotated, quiet, Some(overlap));
        }
        Command::List => return print_keys(global, client.list_access_keys().await?),
        Command::Policy { key, rights, replace } => {
            let narrows = rights.are_limits() && !replace;
            let policy =
                if narrows { rights.narrow(&find(&client, &key).await?)? } else { rights.policy()? };
            if replace && policy.is_none() {
                return Err(Error::Invalid("--replace needs --policy, --table or --read-only".to_owned()));
            }
            let Some(policy) = policy else { return print_policy(global, &key, find(&client, &key).await?) };
            (key, AccessKeyChange::Policy(policy), "changed")
        }
        Command::Disable { key } => (key, AccessKeyChange::Disabled(true), "disabled"),
        Command::Enable { key } => (key, AccessKeyChange::Disabled(false), "enabled"),
        Command::Delete { key, yes } => {
            delete(&client, &key, yes).await?;
            return print_done(global, &key, "deleted");
        }
    };
    client.update_access_key(&key, change).await?;
    print_done(global, &key, done)
}

fn is_named(key: &AccessKey, asked: &str) -> bool {
    key.access_key_id == asked || key.name.as_deref() == Some(asked)
}

async fn find(client: &Client, asked: &str) -> Result<AccessKey, Error> {
    let key = client.list_access_keys().await?.into_iter().find(|key| is_named(key, asked));
    key.ok_or_else(|| Error::Negative(format!("there is no access key {asked}")))
}

/// A key has at most two secrets, so a rotation ends the overlap of the one before.
async fn require_consent_to_end_overlap(client: &Client, asked: &str) -> Result<(), Error> {
    // A key that may rotate need not be allowed to list.
    let Some(until_ms) = find(client, asked).await.ok().and_then(|key| key.former_secret_expires_ms) else {
        return Ok(());
    };
    require_consent(&format!(
        "The secret from before the last rotation still works until {}. After another rotation, it is rejected at once.",
        time::format_rfc3339(until_ms)
    ))
}

/// Whether a key is the only enabled one that may do everything.
fn is_last_administrator(keys: &[AccessKey], asked: &str) -> bool {
    let administrators: Vec<&AccessKey> =
        keys.iter().filter(|key| key.policy.is_none() && !key.disabled).collect();
    matches!(administrators[..], [only] if is_named(only, asked))
}

async fn delete(client: &Client, key: &str, yes: bool) -> Result<(), Error> {
    if !yes {
        // If the keys cannot be listed, the node refuses to delete the last one.
        let keys = client.list_access_keys().await.unwrap_or_default();
        if !matches!(&keys[..], [only] if is_named(only, key)) {
            if is_last_administrator(&keys, key) {
                require_consent(
                    "This is the last access key that may do everything. Unless the policy of another allows it, only `watertable \
                     key --data` on a node's machine can manage keys afterwards.",
                )?;
            }
            return Ok(client.delete_access_key(key).await?);
        }
        require_consent(
            "This is the last access key. Without it, each node accepts every client on its own machine, including those of a \
             TCP proxy there, and refuses all others.",
        )?;
    }
    Ok(client.delete_last_access_key(key).await?)
}

fn print_done(global: &Global, key: &str, done: &str) -> Result<(), Error> {
    global.output.print(json!({ "accessKeyId": key, done: true }), &format!("{key} is {done}"))
}

/// `overlap`: after a rotation, how long the old secret works.
fn print_secret(
    global: &Global,
    key: AccessKeySecret,
    quiet: bool,
    overlap: Option<Duration>,
) -> Result<(), Error> {
    let AccessKeySecret { access_key_id: id, secret_access_key: secret } = key;
    let mut document = json!({ "accessKeyId": id, "secretAccessKey": secret });
    if let Some(overlap_ms) = overlap.map(|overlap| overlap.as_millis() as u64) {
        let until_ms = time::now_ms() + overlap_ms;
        document["formerSecretExpiresMs"] = until_ms.into();
        if overlap_ms == 0 {
            eprintln!("the old secret no longer works");
        } else {
            let (lasts, until) = (time::format_ms(overlap_ms), time::format_rfc3339(until_ms));
            eprintln!(
                "the old secret works for {lasts}, until {until}. If it has leaked, rotate again with --overlap 0s"
            );
        }
    }
    Ok(match global.output {
        _ if quiet => print_line(&format!("{id}:{secret}")),
        Output::Json => print_json(&document),
        Output::Table => print_pairs(&[("access key id", id), ("secret access key", secret)]),
    }?)
}

fn print_policy(global: &Global, asked: &str, key: AccessKey) -> Result<(), Error> {
    Ok(match (key.policy, global.output) {
        // In JSON, these are white space between the parts, where no escape may stand.
        (Some(policy), _) => print_lines(&policy.trim().replace('\t', "    ").replace('\r', "")),
        (None, Output::Json) => print_json(&Value::Null),
        (None, Output::Table) => print_line(&format!("{asked} has no policy: it may do everything")),
    }?)
}

fn print_keys(global: &Global, keys: Vec<AccessKey>) -> Result<(), Error> {
    let object = |key: AccessKey| {
        json!({
            "accessKeyId": key.access_key_id,
            "name": key.name,
            "createdMs": key.created_ms,
            "lastUsedMs": key.last_used_ms,
            "disabled": key.disabled,
            "formerSecretExpiresMs": key.former_secret_expires_ms,
            "policy": key.policy.and_then(|policy| policy.parse::<Value>().ok()),
        })
    };
    let row = |key: AccessKey| {
        let state = match key.former_secret_expires_ms {
            _ if key.disabled => "disabled".to_owned(),
            Some(ms) => format!("two secrets until {}", time::format_rfc3339(ms)),
            None => "enabled".to_owned(),
        };
        let may = if key.policy.is_some() { "by policy" } else { "everything" }.to_owned();
        let used = key.last_used_ms.map_or("never".to_owned(), time::format_rfc3339);
        [
            key.access_key_id,
            key.name.unwrap_or_default(),
            may,
            state,
            time::format_rfc3339(key.created_ms),
            used,
        ]
    };
    let heads = ["access key id", "name", "may do", "state", "created", "last used"];
    Ok(match global.output {
        Output::Json => print_json(&keys.into_iter().map(object).collect()),
        Output::Table => print_table(heads, keys.into_iter().map(row)),
    }?)
}
