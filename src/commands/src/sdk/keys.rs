//! Credentials and the region, from where AWS's tools take them: variables, and profiles.
//!
//! A profile has keys, or a `credential_process`. No metadata service is asked.

use std::{cell::RefCell, collections::BTreeMap, process::Stdio};

use serde_json::Value;
use watertable_client::Credentials;
use watertable_terminal::Error;

/// A key, and its session token.
type Session = (Credentials, Option<String>);

#[expect(clippy::disallowed_methods, reason = "these are AWS's variables, which no flag stands for")]
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// A profile of AWS's tools; without a name, the usual one, unless the variables have keys.
#[derive(Clone, Debug)]
pub(crate) struct Profile(pub Option<String>);

/// The settings in a section of an INI file.
fn section(text: &str, wanted: &str) -> BTreeMap<String, String> {
    let (mut settings, mut is_within) = (BTreeMap::new(), false);
    for line in text.lines() {
        if let Some((name, _)) = line.trim().strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            is_within = name.split_whitespace().eq(wanted.split(' '));
        } else if let Some((name, value)) = line.split_once('=').filter(|_| is_within) {
            settings.insert(name.trim().to_ascii_lowercase(), value.trim().to_owned());
        }
    }
    settings
}

fn session(id: Option<&str>, secret: Option<&str>, token: Option<&str>) -> Option<Session> {
    Some((format!("{}:{}", id?, secret?).parse().ok()?, token.map(str::to_owned)))
}

impl Profile {
    fn name(&self) -> String {
        self.0.clone().or_else(|| variable("AWS_PROFILE")).unwrap_or_else(|| "default".to_owned())
    }

    fn settings(&self) -> BTreeMap<String, String> {
        let read = |name, file| {
            let path = variable(name).or_else(|| Some(format!("{}/.aws/{file}", variable("HOME")?)));
            path.and_then(|path| std::fs::read_to_string(path).ok()).unwrap_or_default()
        };
        let (name, config) = (self.name(), read("AWS_CONFIG_FILE", "config"));
        let mut settings =
            section(&config, &if name == "default" { name.clone() } else { format!("profile {name}") });
        settings.extend(section(&read("AWS_SHARED_CREDENTIALS_FILE", "credentials"), &name));
        settings
    }

    pub(crate) fn region(&self) -> Option<String> {
        variable("AWS_REGION")
            .or_else(|| variable("AWS_DEFAULT_REGION"))
            .or_else(|| self.settings().remove("region"))
    }

    async fn session(&self) -> Result<Option<Session>, String> {
        let [id, secret, token] =
            ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"].map(variable);
        if let Some(session) =
            session(id.as_deref(), secret.as_deref(), token.as_deref()).filter(|_| self.0.is_none())
        {
            return Ok(Some(session));
        }
        let (name, settings) = (self.name(), self.settings());
        let of = |key: &str| settings.get(key).map(String::as_str);
        if let Some(command) = of("credential_process") {
            let output = tokio::process::Command::new("sh")
                .args(["-c", command])
                .stderr(Stdio::inherit())
                .output()
                .await;
            let printed: Value =
                output.ok().and_then(|it| serde_json::from_slice(&it.stdout).ok()).unwrap_or_default();
            let found = session(
                printed["AccessKeyId"].as_str(),
                printed["SecretAccessKey"].as_str(),
                printed["SessionToken"].as_str(),
            );
            return found
                .map(Some)
                .ok_or_else(|| format!("the credential_process of profile {name} gave no keys"));
        }
        match session(of("aws_access_key_id"), of("aws_secret_access_key"), of("aws_session_token")) {
            None if name != "default" => Err(format!(
                "profile {name} has no keys. For a role or single sign-on, use another profile with \
                 `credential_process = aws configure export-credentials --profile {name}`"
            )),
            found => Ok(found),
        }
    }
}

/// The credentials of a client.
pub(crate) struct Keys {
    current: RefCell<Option<Session>>,
    /// Where new ones come from.
    profile: Option<Profile>,
}

impl Keys {
    /// This key; or any, for a service that accepts all.
    pub(crate) fn given(credentials: Option<Credentials>) -> Self {
        let current =
            credentials.map(|it| (it, None)).or_else(|| session(Some("local"), Some("local"), None));
        Self { current: current.into(), profile: None }
    }

    /// AWS's usual credentials. Unless they are `needed`, any stand in for them.
    pub(crate) async fn usual(profile: Profile, is_needed: bool) -> Result<Self, Error> {
        match profile.session().await.map_err(Error::Invalid)? {
            Some(session) => Ok(Self { current: Some(session).into(), profile: Some(profile) }),
            None if is_needed => Err(Error::Invalid(
                "AWS needs credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give --profile"
                    .to_owned(),
            )),
            None => Ok(Self::given(None)),
        }
    }

    pub(super) async fn current(&self) -> Result<Session, String> {
        let known = self.current.borrow().clone();
        let session = match (known, &self.profile) {
            (None, Some(profile)) => profile.session().await?,
            (known, _) => known,
        };
        self.current.replace(session.clone());
        session.ok_or_else(|| "the credentials are gone".to_owned())
    }

    /// Has them read again, if that is possible.
    pub(super) fn expire(&self) -> bool {
        self.profile.as_ref().inspect(|_| drop(self.current.take())).is_some()
    }
}
