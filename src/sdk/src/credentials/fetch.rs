//! Gets credentials where a plan says: from a file, a program, STS, or a metadata service.

use std::{io, path::Path, process::Stdio, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::Full;
use hyper::{Method, Request};
use serde::Deserialize;
use tokio::{process::Command, time::timeout};

use super::{
    CredentialsError::{self, Unavailable, Wrong},
    Finder, Provider, Session,
    plan::{Plan, Role},
};
use crate::{Call, Client, Fault, Protocol, encode, endpoints};

const PROCESS_TIMEOUT: Duration = Duration::from_secs(120);
const METADATA_TIMEOUT: Duration = Duration::from_secs(3);
const RESPONSE_BYTES_MAX: usize = 64 * 1024;

/// Credentials as all these sources write them.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Issued {
    access_key_id: String,
    secret_access_key: String,
    #[serde(alias = "Token")]
    session_token: Option<String>,
    expiration: Option<String>,
}

impl Issued {
    /// The errors of the parser are left out: they may quote a secret.
    fn parse(json: &[u8], from: &str) -> Result<Session, CredentialsError> {
        serde_json::from_slice::<Self>(json)
            .map_err(|_| Unavailable(format!("{from} gave no keys")))?
            .session()
    }

    fn session(self) -> Result<Session, CredentialsError> {
        let key = format!("{}:{}", self.access_key_id, self.secret_access_key).parse();
        let expires = self.expiration.and_then(|text| chrono::DateTime::parse_from_rfc3339(&text).ok());
        Ok(Session {
            key: key.map_err(|_| Wrong("an access key has characters that it cannot have".to_owned()))?,
            token: self.session_token.filter(|token| !token.is_empty()),
            expires_ms: expires.map(|time| time.timestamp_millis().max(0).cast_unsigned()),
        })
    }
}

pub(super) fn fetch<'a>(
    plan: &'a Plan,
    finder: &'a Finder,
) -> BoxFuture<'a, Result<Session, CredentialsError>> {
    Box::pin(async move {
        match plan.clone() {
            Plan::Key { id, secret, token } => Issued {
                access_key_id: id,
                secret_access_key: secret,
                session_token: token,
                expiration: None,
            }
            .session(),
            Plan::File(path) => of_file(&path, tokio::fs::read_to_string(&path).await),
            Plan::Process(command) => from_process(&command).await,
            Plan::AssumeRole { role, base } => {
                assume(finder, &role, Proof::Session(fetch(&base, finder).await?)).await
            }
            Plan::WebIdentity { role, token_file } => {
                assume(finder, &role, Proof::Token(read(&token_file).await?)).await
            }
            Plan::Container { url, token, token_file } => {
                let token = match token_file {
                    Some(path) => Some(read(&path).await?),
                    None => token,
                };
                let header = token.as_deref().map(|token| ("authorization", token));
                Issued::parse(&request(finder, Method::GET, &url, header).await?, &url)
            }
            Plan::Instance { url } => from_instance(finder, &url).await,
        }
    })
}

async fn read(path: &Path) -> Result<String, CredentialsError> {
    trimmed(path, tokio::fs::read_to_string(path).await)
}

/// The credentials in a file with `ID:SECRET`.
pub(super) fn of_file(path: &Path, text: io::Result<String>) -> Result<Session, CredentialsError> {
    let key = trimmed(path, text)?
        .parse()
        .map_err(|_| Wrong(format!("{} must contain ID:SECRET", path.display())))?;
    Ok(Session { key, token: None, expires_ms: None })
}

fn trimmed(path: &Path, text: io::Result<String>) -> Result<String, CredentialsError> {
    text.map(|text| text.trim().to_owned())
        .map_err(|error| Wrong(format!("no credentials in {}: {error}", path.display())))
}

/// Without a shell, as in the container image, the command is a program and its arguments.
async fn from_process(command: &str) -> Result<Session, CredentialsError> {
    let run = async |words: &[String]| {
        let (program, arguments) = words.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let mut process = Command::new(program);
        process.args(arguments).stdout(Stdio::piped()).kill_on_drop(true).spawn()?.wait_with_output().await
    };
    let ran = async {
        match run(&["sh", "-c", command].map(str::to_owned)).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                run(&shlex::split(command).unwrap_or_default()).await
            }
            ran => ran,
        }
    };
    let failed = |why: String| format!("the credential_process has failed: {why}");
    let output =
        timeout(PROCESS_TIMEOUT, ran).await.map_err(|_| Unavailable(failed("it does not end".to_owned())))?;
    let output = output.map_err(|error| Wrong(failed(error.to_string())))?;
    match output.status.code() {
        Some(0) => Issued::parse(&output.stdout, "the credential_process"),
        // The shell cannot execute the program, or find it.
        Some(126 | 127) => Err(Wrong(failed(output.status.to_string()))),
        _ => Err(Unavailable(failed(output.status.to_string()))),
    }
}

/// What entitles to a role.
enum Proof {
    Session(Session),
    /// That of an identity provider.
    Token(String),
}

/// Source: AWS Security Token Service API Reference, `AssumeRole` and `AssumeRoleWithWebIdentity`.
async fn assume(finder: &Finder, role: &Role, proof: Proof) -> Result<Session, CredentialsError> {
    #[derive(Deserialize)]
    struct Response {
        #[serde(rename = "AssumeRoleResult", alias = "AssumeRoleWithWebIdentityResult")]
        result: Assumed,
    }
    #[derive(Deserialize)]
    struct Assumed {
        #[serde(rename = "Credentials")]
        credentials: Issued,
    }
    let (action, token, credentials) = match proof {
        Proof::Session(session) => ("AssumeRole", None, Some(Provider::of_session(session))),
        Proof::Token(token) => ("AssumeRoleWithWebIdentity", Some(token), None),
    };
    let parameters = [
        ("Action", Some(action)),
        ("Version", Some("2011-06-15")),
        ("RoleArn", Some(&role.arn)),
        ("RoleSessionName", role.session_name.as_deref().or(Some("watertable"))),
        ("ExternalId", role.external_id.as_deref()),
        ("DurationSeconds", role.duration_seconds.as_deref()),
        ("WebIdentityToken", token.as_deref()),
    ];
    let form: Vec<String> = parameters
        .iter()
        .filter_map(|(name, value)| Some(format!("{name}={}", encode((*value)?, ""))))
        .collect();
    let given = finder.settings.variable("AWS_ENDPOINT_URL_STS").map(str::to_owned);
    let url = given.unwrap_or_else(|| endpoints::of_service("sts", &finder.region));
    let client =
        Client::new(finder.network.clone(), &[url], credentials, finder.region.clone(), Duration::ZERO)
            .map_err(Wrong)?;
    let call = Call {
        protocol: Protocol::STS,
        operation: None,
        method: "POST",
        path: "",
        body: form.join("&").into(),
    };
    let failed = |fault: &Fault| format!("the role {} cannot be assumed: {fault}", role.arn);
    let body = client.send(call).await.map_err(|fault| match fault {
        Fault::Refused { .. } => Wrong(failed(&fault)),
        Fault::Unavailable(_) | Fault::Unknown(_) => Unavailable(failed(&fault)),
    })?;
    let response: Response =
        quick_xml::de::from_reader(&body[..]).map_err(|_| Unavailable("STS gave no keys".to_owned()))?;
    response.result.credentials.session()
}

/// Source: Amazon EC2 User Guide, "Retrieve security credentials from instance metadata" (IMDSv2).
async fn from_instance(finder: &Finder, url: &str) -> Result<Session, CredentialsError> {
    let lifetime = ("x-aws-ec2-metadata-token-ttl-seconds", "60");
    let token = request(finder, Method::PUT, &format!("{url}/latest/api/token"), Some(lifetime)).await?;
    let token = String::from_utf8_lossy(&token);
    let header = Some(("x-aws-ec2-metadata-token", token.trim()));
    let roles = format!("{url}/latest/meta-data/iam/security-credentials/");
    let names = request(finder, Method::GET, &roles, header).await?;
    let name = encode(String::from_utf8_lossy(&names).lines().next().unwrap_or_default().trim(), "+=,@");
    Issued::parse(&request(finder, Method::GET, &format!("{roles}{name}"), header).await?, url)
}

async fn request(
    finder: &Finder,
    method: Method,
    url: &str,
    header: Option<(&str, &str)>,
) -> Result<Bytes, CredentialsError> {
    let head = header
        .into_iter()
        .fold(Request::builder().method(method).uri(url), |head, (name, value)| head.header(name, value));
    let request =
        head.body(Full::default()).map_err(|error| Wrong(format!("no credentials from {url}: {error}")))?;
    let failed = |why: String| format!("no credentials from {url}: it {why}");
    match timeout(METADATA_TIMEOUT, finder.network.http.exchange(request, RESPONSE_BYTES_MAX)).await {
        Ok(Ok(response)) if response.status == 200 => Ok(response.body),
        Ok(Ok(response)) => {
            let why = failed(format!("responds with status {}", response.status));
            Err(if matches!(response.status, 400..429) { Wrong(why) } else { Unavailable(why) })
        }
        Ok(Err(error)) => Err(Unavailable(failed(error.to_string()))),
        Err(_) => Err(Unavailable(failed("does not respond".to_owned()))),
    }
}
