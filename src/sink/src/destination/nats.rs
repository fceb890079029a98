//! NATS JetStream: a message for each change, with one under way for each key. The progress is a message, too.
//!
//! The four calls of JetStream's API are plain requests here: the library's module for it would lengthen the build.

use std::{cell::RefCell, collections::BTreeMap, time::Duration};

use async_nats::{Client, ConnectErrorKind, ConnectOptions, HeaderMap, RequestErrorKind, header};
use async_trait::async_trait;
use base64::{Engine, engine::general_purpose::STANDARD};
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use watertable_wire::rpc::tls_client_builder;

use super::{Context, Destination, Refusal, Written, is_of_tls};
use crate::{
    Address, Error,
    change::{Change, Key},
    definition::Table,
    lease::{Lease, Leases, Store},
    progress::Progress,
};

const PROGRESS_STREAM: &str = "WATERTABLE_SINKS";
const PROGRESS_SUBJECT: &str = "_WATERTABLE_SINKS";
const TIMEOUT: Duration = Duration::from_secs(5);
/// Keys that have a message under way.
const KEYS_MAX: usize = 512;

// The server's `err_code`s.
const NO_MESSAGE: u64 = 10037;
const TOO_LARGE: u64 = 10054;
const NO_STREAM: u64 = 10059;
const WRONG_SEQUENCE: u64 = 10071;
const NOT_CLUSTERED: u64 = 10074;

pub(super) struct Nats<'a> {
    context: Context<'a>,
    leases: Leases<'a, JetStream>,
    last_messages: Vec<RefCell<LastMessage>>,
}

/// Where a table's last message is stored.
#[derive(Clone, Default)]
struct LastMessage {
    /// The [`Progress::witness`]; 0: there is none.
    number: u64,
    /// Absent in the progress of version 0.4. With a subject mapping, this is not the stream that has the subject.
    stream: Option<String>,
}

struct JetStream {
    client: Client,
    prefix: String,
    /// Of the streams that are made here.
    replicas: u8,
}

/// The server's answer no.
struct Rejection {
    code: u64,
    description: String,
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Self {
        let text = format!("NATS: {}", rejection.description);
        if rejection.code == NOT_CLUSTERED { Self::Stopped(text) } else { Self::Unavailable(text) }
    }
}

impl JetStream {
    async fn connect(address: &Address) -> Result<Self, Error> {
        address.allow_parameters(&["replicas", "tls"])?;
        address.require_tls_for_secret(address.user.is_some() || address.password.is_some())?;
        let replicas = address.parameters.get("replicas").map_or(Some(1), |it| it.parse().ok());
        let replicas = replicas
            .filter(|it| (1..=5).contains(it))
            .ok_or(Error::Invalid("replicas is 1 to 5".to_owned()))?;
        let prefix = address.nats_prefix();
        let is_word = |word: &str| {
            !word.is_empty() && word.bytes().all(|it| it.is_ascii_alphanumeric() || b"_-".contains(&it))
        };
        if !prefix.split('.').all(is_word) {
            return Err(Error::Invalid(
                "the prefix of subjects has letters, digits, _ and -, with dots between".to_owned(),
            ));
        }
        let mut options = match (address.user.clone(), address.password.clone()) {
            (Some(user), Some(password)) => ConnectOptions::with_user_and_password(user, password),
            (Some(token), None) | (None, Some(token)) => ConnectOptions::with_token(token),
            (None, None) => ConnectOptions::new(),
        };
        if address.ca.is_some() {
            let tls = tls_client_builder().with_root_certificates(address.authorities()?.roots());
            options = options.tls_client_config(tls.with_no_client_auth());
        }
        let options = options.name("watertable-sink").require_tls(address.is_secure || address.ca.is_some());
        let connecting =
            options.max_reconnects(1).request_timeout(None).connect(Vec::from_iter(address.hosts.split(',')));
        let client = connecting.await.map_err(|error| match error.kind() {
            _ if is_of_tls(&error) => Error::Stopped(format!("{address}: {error}")),
            ConnectErrorKind::Dns
            | ConnectErrorKind::TimedOut
            | ConnectErrorKind::Io
            | ConnectErrorKind::MaxReconnects => Error::Unavailable(format!("{address}: {error}")),
            ConnectErrorKind::AuthorizationViolation => Error::Denied(format!("{address}: {error}")),
            _ => Error::Stopped(format!("{address}: {error}")),
        })?;
        Ok(Self { client, prefix: prefix.to_owned(), replicas })
    }

    /// A table's name is one token, also if it has dots.
    fn subject_of(&self, name: &str) -> String {
        format!("{}.{}", self.prefix, name.replace('.', "~"))
    }

    fn subject(&self, table: &Table) -> String {
        self.subject_of(table.target_name())
    }

    fn progress_subject(&self, table: &Table) -> String {
        format!("{PROGRESS_SUBJECT}.{}", self.subject_of(table.name.as_str()))
    }

    async fn request(
        &self,
        subject: &str,
        headers: HeaderMap,
        body: String,
    ) -> Result<Result<Value, Rejection>, Error> {
        let unavailable = |why: &dyn std::fmt::Display| Error::Unavailable(format!("NATS: {subject}: {why}"));
        let request = self.client.request_with_headers(subject.to_owned(), headers, body.into());
        let late = |_| unavailable(&"no answer: the server is down, or the user may not publish there");
        let answer: Value = match tokio::time::timeout(TIMEOUT, request).await.map_err(late)? {
            Ok(message) => serde_json::from_slice(&message.payload).map_err(|error| unavailable(&error))?,
            Err(error) if error.kind() == RequestErrorKind::MaxPayloadExceeded => {
                return Ok(Err(Rejection { code: TOO_LARGE, description: error.to_string() }));
            }
            Err(error) if error.kind() == RequestErrorKind::NoResponders => {
                return Err(unavailable(&"JetStream is off, or has no stream for it"));
            }
            Err(error) => return Err(unavailable(&error)),
        };
        let Some(error) = answer.get("error") else { return Ok(Ok(answer)) };
        let description = error["description"].as_str().unwrap_or_default().to_owned();
        Ok(Err(Rejection { code: error["err_code"].as_u64().unwrap_or(0), description }))
    }

    async fn call(&self, operation: &str, body: Value) -> Result<Result<Value, Rejection>, Error> {
        self.request(&format!("$JS.API.STREAM.{operation}"), HeaderMap::new(), body.to_string()).await
    }

    /// The stream that takes a subject.
    async fn stream_of(&self, subject: &str) -> Result<Option<String>, Error> {
        Ok(self.call("NAMES", json!({ "subject": subject })).await??["streams"][0]
            .as_str()
            .map(str::to_owned))
    }

    /// Whether a stream has a sink's message with this number, or has had a message with this number.
    async fn has_stored(&self, stream: &str, sink_id: &str, message: u64) -> Result<bool, Error> {
        match self.call(&format!("MSG.GET.{stream}"), json!({ "seq": message })).await? {
            Err(Rejection { code: NO_STREAM, .. }) => Ok(false),
            Err(Rejection { code: NO_MESSAGE, .. }) => {
                Ok(number(&self.info(stream).await?["state"]["last_seq"])? >= message)
            }
            answer => {
                let headers = STANDARD
                    .decode(answer?["message"]["hdrs"].as_str().unwrap_or_default())
                    .unwrap_or_default();
                Ok(String::from_utf8_lossy(&headers).contains(&format!("-{sink_id}-")))
            }
        }
    }

    async fn has_messages(&self, stream: &str, subject: &str) -> Result<bool, Error> {
        match self.call(&format!("MSG.GET.{stream}"), json!({ "last_by_subj": subject })).await? {
            Err(Rejection { code: NO_MESSAGE, .. }) => Ok(false),
            answer => Ok(answer.map(|_| true)?),
        }
    }

    async fn info(&self, stream: &str) -> Result<Value, Error> {
        Ok(self.call(&format!("INFO.{stream}"), json!({})).await??)
    }

    /// Gives the progress at least as many replicas as a stream of messages has. It could otherwise be lost with one server.
    async fn replicate_progress_like(&self, stream: &str) -> Result<(), Error> {
        let wanted = number(&self.info(stream).await?["config"]["num_replicas"])?;
        let mut config = self.info(PROGRESS_STREAM).await?["config"].take();
        if number(&config["num_replicas"])? < wanted {
            config["num_replicas"] = wanted.into();
            // A limit of the account may forbid this. The sink then still notices a loss of its progress.
            let _ = self.call(&format!("UPDATE.{PROGRESS_STREAM}"), config).await?;
        }
        Ok(())
    }

    /// `kept`: the most messages of a subject; -1: all.
    async fn create(&self, name: &str, subject: &str, kept: i64) -> Result<(), Error> {
        let config = json!({
            "name": name, "subjects": [subject], "storage": "file", "num_replicas": self.replicas, "max_msgs_per_subject": kept,
        });
        Ok(self.call(&format!("CREATE.{name}"), config).await?.map(drop)?)
    }
}

fn number(value: &Value) -> Result<u64, Error> {
    value.as_u64().ok_or_else(|| Error::Unavailable("NATS: an answer is not JetStream's".to_owned()))
}

impl Store for JetStream {
    type Revision = u64;

    async fn load(&self, table: &Table) -> Result<Option<(u64, Lease)>, Error> {
        let last = json!({ "last_by_subj": self.progress_subject(table) });
        let answer = match self.call(&format!("MSG.GET.{PROGRESS_STREAM}"), last).await? {
            Err(Rejection { code: NO_MESSAGE, .. }) => return Ok(None),
            answer => answer?,
        };
        let data =
            STANDARD.decode(answer["message"]["data"].as_str().unwrap_or_default()).unwrap_or_default();
        let lease = serde_json::from_slice(&data)
            .map_err(|error| Error::Stopped(format!("{PROGRESS_STREAM}: {error}")))?;
        Ok(Some((number(&answer["message"]["seq"])?, lease)))
    }

    async fn save(&self, table: &Table, over: Option<u64>, lease: &Lease) -> Result<u64, Error> {
        let mut headers = HeaderMap::new();
        headers.insert(header::NATS_EXPECTED_LAST_SUBJECT_SEQUENCE, over.unwrap_or(0).to_string());
        let subject = self.progress_subject(table);
        match self.request(&subject, headers, json!(lease).to_string()).await? {
            Err(Rejection { code: WRONG_SEQUENCE, .. }) => Err(Error::replaced()),
            answer => number(&answer?["seq"]),
        }
    }
}

impl<'a> Nats<'a> {
    pub(super) async fn connect(context: Context<'a>) -> Result<Self, Error> {
        let store = JetStream::connect(&context.options.address).await?;
        let subjects = format!("{PROGRESS_SUBJECT}.>");
        if store.stream_of(&subjects).await?.is_none() {
            store.create(PROGRESS_STREAM, &subjects, 1).await?;
        }
        Ok(Self {
            context,
            leases: Leases::new(store, context),
            last_messages: vec![RefCell::default(); context.tables.len()],
        })
    }

    /// The stream that takes a table's messages, which is created if there is none. Errors: it does not fit the progress.
    async fn find_stream(
        &self,
        table: &Table,
        progress: &Progress,
        last: LastMessage,
    ) -> Result<String, Error> {
        let store = &self.leases.store;
        let subject = store.subject(table);
        let of_subject = store.stream_of(&subject).await?;
        if last.number > 0 {
            return match last.stream.or(of_subject) {
                Some(stream) if store.has_stored(&stream, &progress.id, last.number).await? => Ok(stream),
                _ => Err(lost(&subject)),
            };
        }
        let Some(stream) = of_subject else {
            let name = subject.replace('.', "-");
            return store.create(&name, &subject, -1).await.map(|()| name);
        };
        let is_first_start = !progress.is_begun() && !self.context.copies_again;
        if is_first_start && store.has_messages(&stream, &subject).await? {
            return Err(Error::Stopped(format!(
                "NATS has no progress of table {}, although {subject} has messages, so a sink has run before. To go on, start \
                 the sink with --copy-again, and with --from a time before the last message, or without --from for the \
                 table's current items",
                table.name
            )));
        }
        Ok(stream)
    }

    /// Publishes the changes of one key, each after the one before is stored.
    async fn publish<'c>(
        &self,
        table: usize,
        progress: &Progress,
        changes: Vec<&'c Change>,
    ) -> Result<Vec<Refusal<'c>>, Error> {
        let subject = self.leases.store.subject(&progress.table);
        let last = &self.last_messages[table];
        let mut refusals = Vec::new();
        for change in changes {
            self.leases.ensure_held().await?;
            let before = last.borrow().number;
            let mut headers = HeaderMap::new();
            // Ids count for a whole stream, which may get the same events from another sink, or other clusters' with the same ids.
            headers.insert(
                header::NATS_MESSAGE_ID,
                format!("{:032x}-{}-{}", change.event_id, progress.id, progress.copy),
            );
            let stored = match self
                .leases
                .store
                .request(&subject, headers, change.body.clone().unwrap_or_default())
                .await?
            {
                Err(Rejection { code: TOO_LARGE, description }) => {
                    refusals.push(Refusal { change, cause: description });
                    // Without a failure table, the message is to come later, and must not be overtaken.
                    if self.context.options.failure_table.is_some() { continue } else { break }
                }
                stored => stored?,
            };
            let number = number(&stored["seq"])?;
            if number <= before && stored["duplicate"] != true {
                return Err(lost(&subject));
            }
            if number > last.borrow().number {
                last.replace(LastMessage { number, stream: stored["stream"].as_str().map(str::to_owned) });
            }
        }
        Ok(refusals)
    }
}

fn lost(subject: &str) -> Error {
    Error::Stopped(format!(
        "the stream of {subject} has lost messages that it had acknowledged. To go on, start the sink with \
         --copy-again. It then sends the table's current items, or with --from TIME the changes since that time"
    ))
}

#[async_trait(?Send)]
impl Destination for Nats<'_> {
    async fn load(&self, table: usize) -> Result<Option<Progress>, Error> {
        self.leases.load(table).await
    }

    async fn acquire(&self) -> Result<Option<Vec<Progress>>, Error> {
        let Some(all) = self.leases.acquire().await? else { return Ok(None) };
        for ((table, progress), last) in self.context.tables.iter().zip(&all).zip(&self.last_messages) {
            if !self.context.copies_again {
                last.replace(LastMessage { number: progress.witness, stream: progress.stream.clone() });
            }
            let last = last.borrow().clone();
            let stream = self.find_stream(table, progress, last).await?;
            self.leases.store.replicate_progress_like(&stream).await?;
        }
        Ok(Some(all))
    }

    async fn keep_alive(&self) -> Result<(), Error> {
        self.leases.renew().await
    }

    async fn write<'a>(
        &self,
        table: usize,
        progress: &Progress,
        changes: &'a [Change],
    ) -> Result<Written<'a>, Error> {
        let mut by_key: BTreeMap<&Key, Vec<&Change>> = BTreeMap::new();
        changes.iter().for_each(|change| by_key.entry(&change.key).or_default().push(change));
        let published =
            stream::iter(by_key.into_values()).map(|changes| self.publish(table, progress, changes));
        published.buffer_unordered(KEYS_MAX).try_concat().await.map(Written::from)
    }

    async fn commit(&self, progress: &[Progress]) -> Result<(), Error> {
        let mut progress = progress.to_vec();
        for (progress, last) in progress.iter_mut().zip(&self.last_messages) {
            let last = last.borrow().clone();
            progress.witness = last.number;
            progress.stream = last.stream;
        }
        self.leases.commit(&progress).await
    }

    async fn close(&self) -> Result<(), Error> {
        self.leases.release().await
    }
}
