//! Finds credentials, and renews them before they expire.
//!
//! `plan` decides where they come from, and `fetch` gets them there. A node looks only where its operator says.

mod fetch;
mod plan;
mod process;
mod profile;
mod transport;

use std::{fmt, path::PathBuf, str::FromStr, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use tokio::{sync::Mutex, time::Instant};
use watertable_core::access::Credentials;

use self::plan::Plan;
use crate::{Fault, Network, Settings, machine_ms};

/// Credentials are renewed this long before they expire, or after half of their time. Lasting ones are read again this often.
const RENEWAL_MARGIN: Duration = Duration::from_secs(5 * 60);
/// The least time between two attempts to get them.
const FETCH_INTERVAL: Duration = Duration::from_secs(1);
/// The same while the present ones are still valid.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);

/// Where credentials come from. As text: `env`, `file:PATH`, `role` or `profile:NAME`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum CredentialSource {
    /// `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and `AWS_SESSION_TOKEN`.
    #[default]
    Variables,
    /// A file with `ID:SECRET`. It is read for every request, so that it can be replaced.
    File(PathBuf),
    /// The role of the pod, the container or the machine at AWS.
    Role,
    /// A profile of AWS's tools.
    Profile(String),
}

impl FromStr for CredentialSource {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match (text, text.split_once(':')) {
            ("env", _) => Ok(Self::Variables),
            ("role", _) => Ok(Self::Role),
            (_, Some(("file", path))) => Ok(Self::File(path.into())),
            (_, Some(("profile", name))) => Ok(Self::Profile(name.to_owned())),
            _ => Err("credentials come from env, file:PATH, role or profile:NAME".to_owned()),
        }
    }
}

impl TryFrom<String> for CredentialSource {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<CredentialSource> for String {
    fn from(source: CredentialSource) -> Self {
        match source {
            CredentialSource::Variables => "env".to_owned(),
            CredentialSource::File(path) => format!("file:{}", path.display()),
            CredentialSource::Role => "role".to_owned(),
            CredentialSource::Profile(name) => format!("profile:{name}"),
        }
    }
}

/// Why there are no credentials.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CredentialsError {
    /// The configuration must be changed.
    #[error("{0}")]
    Wrong(String),
    /// A later attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
}

/// Credentials.
#[derive(Clone, PartialEq, Eq)]
pub struct Session {
    /// The access key.
    pub key: Credentials,
    /// The token of a temporary one.
    pub token: Option<String>,
    /// When it expires, ms since 1970.
    expires_ms: Option<u64>,
}

impl Session {
    fn new(
        id: &str,
        secret: &str,
        token: Option<&str>,
        expires_ms: Option<u64>,
    ) -> Result<Self, CredentialsError> {
        let invalid =
            |_| CredentialsError::Wrong("an access key has characters that it cannot have".to_owned());
        let key = format!("{id}:{secret}").parse().map_err(invalid)?;
        let token = token.filter(|token| !token.is_empty()).map(str::to_owned);
        Ok(Self { key, token, expires_ms })
    }
}

/// Gives the credentials of one source to any number of clients.
pub struct Provider {
    origin: Origin,
    state: Mutex<State>,
}

enum Origin {
    Fixed(Session),
    Found(Box<Finder>),
}

struct Finder {
    plan: Plan,
    network: Network,
    /// That of STS.
    region: String,
    settings: Settings,
}

#[derive(Default)]
struct State {
    session: Option<Session>,
    /// When the session should be renewed, ms since 1970.
    renewal_ms: u64,
    /// The last attempt to get one, and why it has failed.
    attempt: Option<(Instant, Option<CredentialsError>)>,
    has_succeeded: bool,
}

impl fmt::Debug for Provider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Provider").finish_non_exhaustive()
    }
}

impl Provider {
    /// One that always gives this key; without one, any, for a service that accepts all.
    pub fn fixed(key: Option<Credentials>) -> Arc<Self> {
        let key = key.unwrap_or_else(|| "local:local".parse().expect("it is an access key"));
        let session = Session { key, token: None, expires_ms: None };
        Arc::new(Self { origin: Origin::Fixed(session), state: Mutex::default() })
    }

    fn of_plan(plan: Plan, settings: &Settings, network: &Network, region: &str) -> Arc<Self> {
        let finder =
            Finder { plan, network: network.clone(), region: region.to_owned(), settings: settings.clone() };
        Arc::new(Self { origin: Origin::Found(Box::new(finder)), state: Mutex::default() })
    }

    /// One that looks nowhere but in `source`. Errors: that cannot have credentials.
    pub fn of_source(
        source: &CredentialSource,
        settings: &Settings,
        network: &Network,
        region: &str,
    ) -> Result<Arc<Self>, String> {
        let plan = plan::of_source(source, settings)?;
        if let Plan::File(path) = &plan {
            fetch::of_file(path, std::fs::read_to_string(path)).map_err(|error| error.to_string())?;
        }
        Ok(Self::of_plan(plan, settings, network, region))
    }

    /// One that looks in a profile, or else where AWS's tools do. The machine's metadata service is asked only for a service that
    /// `is_aws`, or if a variable gives its address. Another service gets any key if none is configured in a way that can be used.
    pub fn usual(
        profile: Option<&str>,
        settings: &Settings,
        network: &Network,
        region: &str,
        is_aws: bool,
    ) -> Result<Arc<Self>, String> {
        let plan = match profile {
            Some(name) => plan::of_profile(name, settings, is_aws),
            None => plan::usual(settings, is_aws),
        };
        let is_chosen = profile.is_some_and(|name| name != "default");
        match plan {
            // Files that do not parse may well have the key.
            Err(_) if !is_aws && !is_chosen => settings.profiles().map(|_| Self::fixed(None)),
            plan => Ok(Self::of_plan(plan?, settings, network, region)),
        }
    }

    /// The present credentials. If they cannot be renewed, they are used for as long as they last.
    pub async fn session(&self) -> Result<Session, CredentialsError> {
        let finder = match &self.origin {
            Origin::Fixed(session) => return Ok(session.clone()),
            Origin::Found(finder) => finder,
        };
        // The lock is held while they are fetched, so that this is done once for all callers.
        let mut state = self.state.lock().await;
        let now_ms = machine_ms();
        let valid = state.session.clone().filter(|session| session.expires_ms.is_none_or(|ms| now_ms < ms));
        let is_file = matches!(finder.plan, Plan::File(_));
        if let Some(session) = state.session.clone().filter(|_| !is_file && now_ms < state.renewal_ms) {
            return Ok(session);
        }
        let interval = if valid.is_some() { RENEWAL_INTERVAL } else { FETCH_INTERVAL };
        if let Some((at, Some(error))) = &state.attempt
            && at.elapsed() < interval
        {
            return valid.ok_or_else(|| error.clone());
        }
        let fetched = Box::pin(fetch::fetch(finder)).await;
        state.on_fetched(&finder.plan, fetched, machine_ms()).or_else(|error| valid.ok_or(error))
    }

    /// Notes that a service calls credentials expired or unknown. Returns whether others may come.
    pub(crate) async fn on_refused(&self, refused: &Session, fault: &Fault) -> bool {
        let Origin::Found(_) = self.origin else { return false };
        // A key that has never been temporary is simply wrong.
        if refused.token.is_none()
            || !(fault.is("ExpiredToken")
                || fault.is("ExpiredTokenException")
                || refused.expires_ms.is_some())
        {
            return false;
        }
        let mut state = self.state.lock().await;
        if state.session.as_ref() == Some(refused)
            && state.attempt.as_ref().is_none_or(|(at, _)| at.elapsed() >= FETCH_INTERVAL)
        {
            state.session = None;
        }
        true
    }
}

impl State {
    fn on_fetched(
        &mut self,
        plan: &Plan,
        fetched: Result<Session, CredentialsError>,
        now_ms: u64,
    ) -> Result<Session, CredentialsError> {
        // What has worked before is more likely being replaced than configured wrongly.
        let fetched = fetched.map_err(|error| match error {
            CredentialsError::Wrong(why) if self.has_succeeded => CredentialsError::Unavailable(why),
            error => error,
        });
        self.attempt = Some((Instant::now(), fetched.as_ref().err().cloned()));
        let session = fetched?;
        self.renewal_ms = match (session.expires_ms, &session.token) {
            (Some(expires_ms), _) => renewal_ms(now_ms, expires_ms),
            // It may ask a person, so it runs again only when its keys are refused.
            (None, _) if matches!(plan, Plan::Process(_)) => u64::MAX,
            // Temporary keys in a profile do not say when they expire. A tool replaces them in the file.
            (None, Some(_)) => now_ms + RENEWAL_INTERVAL.as_millis() as u64,
            (None, None) => now_ms + RENEWAL_MARGIN.as_millis() as u64,
        };
        self.session = Some(session.clone());
        self.has_succeeded = true;
        Ok(session)
    }
}

/// When to renew credentials that have just come. By a clock that is ahead, they may seem to have expired already.
fn renewal_ms(now_ms: u64, expires_ms: u64) -> u64 {
    let Some(left_ms) = expires_ms.checked_sub(now_ms) else {
        return now_ms + RENEWAL_INTERVAL.as_millis() as u64;
    };
    expires_ms - (left_ms / 2).min(RENEWAL_MARGIN.as_millis() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_renewed_in_time_but_not_all_the_time() {
        assert_eq!(renewal_ms(0, 3_600_000), 3_300_000);
        assert_eq!(renewal_ms(0, 4000), 2000);
        assert_eq!(renewal_ms(5000, 4000), 15_000);
    }

    #[test]
    fn a_source_is_written_as_it_is_read() {
        for text in ["env", "role", "file:/a:b", "profile:work"] {
            assert_eq!(text.parse::<CredentialSource>().map(String::from).as_deref(), Ok(text));
        }
        assert!("sso".parse::<CredentialSource>().is_err());
    }
}
