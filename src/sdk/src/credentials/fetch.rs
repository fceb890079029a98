//! Gets credentials where a plan says. But for a file and a process, AWS's providers do that, over our network.

use std::{
    io,
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use aws_config::{
    BehaviorVersion, Region, SdkConfig,
    ecs::EcsCredentialsProvider,
    environment::EnvironmentVariableCredentialsProvider,
    imds::credentials::ImdsCredentialsProvider,
    provider_config::ProviderConfig,
    sso::SsoCredentialsProvider,
    sts::AssumeRoleProvider,
    web_identity_token::{StaticConfiguration, WebIdentityTokenCredentialsProvider},
};
use aws_credential_types::{Credentials, provider::ProvideCredentials};
use aws_types::sdk_config::{RetryConfig, SharedTimeSource};
use tokio::time::timeout;

use super::{
    CredentialsError::{self, Unavailable, Wrong},
    Finder, Session,
    plan::{self, Plan, Role, SingleSignOn},
    process,
    transport::Transport,
};
use crate::{Settings, causes};

/// A `credential_process` may wait for a person.
const FETCH_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) async fn fetch(finder: &Finder) -> Result<Session, CredentialsError> {
    let fetched = timeout(FETCH_TIMEOUT, follow(&finder.plan, finder)).await;
    fetched.map_err(|_| Unavailable("no credentials have come in time".to_owned()))?
}

async fn follow(plan: &Plan, finder: &Finder) -> Result<Session, CredentialsError> {
    // The services of a container and of a machine have addresses of their own.
    let is_local = matches!(plan, Plan::Container | Plan::Instance);
    let transport = Transport::new(finder.network.clone(), (!is_local).then(|| finder.settings.clone()));
    // Providers keep the files that they have read, so each fetch has new ones.
    let config = ProviderConfig::without_region()
        .with_region(Some(Region::new(finder.region.clone())))
        .with_http_client(transport.client());
    let provider: Box<dyn ProvideCredentials> = match plan {
        Plan::File(path) => return of_file(path, tokio::fs::read_to_string(path).await),
        Plan::Process(command) => return process::fetch(command).await,
        Plan::Profile(name) => {
            let plan = plan::in_profile(name, &finder.settings).map_err(Wrong)?;
            return Box::pin(follow(&plan, finder)).await;
        }
        Plan::Variables => Box::new(EnvironmentVariableCredentialsProvider::new()),
        Plan::Keys(keys) => Box::new(keys.clone()),
        Plan::WebIdentity { role, token_file } => {
            Box::new(web_identity(role.clone(), token_file.clone(), &config))
        }
        Plan::SingleSignOn(login) => Box::new(single_sign_on(login.clone(), &config)),
        Plan::AssumeRole { role, base } => {
            let base = Box::pin(follow(base, finder)).await?;
            Box::new(assume_role(role.clone(), base, finder, &transport).await)
        }
        Plan::Container => {
            check_container_token(&finder.settings).await?;
            Box::new(EcsCredentialsProvider::builder().configure(&config).build())
        }
        Plan::Instance => Box::new(ImdsCredentialsProvider::builder().configure(&config).build()),
    };
    let found = provider.provide_credentials().await.map_err(|error| {
        let why = format!("no credentials: {}", causes(&error));
        if transport.had_outage() { Unavailable(why) } else { Wrong(why) }
    })?;
    let expiry = found.expiry().map(|time| time.duration_since(UNIX_EPOCH).unwrap_or_default());
    let expires_ms = expiry.map(|since| since.as_millis() as u64);
    Session::new(found.access_key_id(), found.secret_access_key(), found.session_token(), expires_ms)
}

/// The credentials in a file with `ID:SECRET`.
pub(super) fn of_file(path: &Path, text: io::Result<String>) -> Result<Session, CredentialsError> {
    let text = text.map_err(|error| Wrong(format!("no credentials in {}: {error}", path.display())))?;
    let key = text.trim().parse().map_err(|_| Wrong(format!("{} must contain ID:SECRET", path.display())))?;
    Ok(Session { key, token: None, expires_ms: None })
}

/// AWS's provider refuses a token that `echo` has written, and does not say why.
async fn check_container_token(settings: &Settings) -> Result<(), CredentialsError> {
    let Some(path) = settings.variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") else { return Ok(()) };
    if tokio::fs::read(path).await.is_ok_and(|token| token.ends_with(b"\n")) {
        return Err(Wrong(format!("the token in {path} must not end with a line break")));
    }
    Ok(())
}

fn web_identity(role: Role, token_file: PathBuf, config: &ProviderConfig) -> impl ProvideCredentials + use<> {
    let identity = StaticConfiguration {
        web_identity_token_file: token_file,
        role_arn: role.arn,
        session_name: role.session_name,
    };
    WebIdentityTokenCredentialsProvider::builder().configure(config).static_configuration(identity).build()
}

fn single_sign_on(login: SingleSignOn, config: &ProviderConfig) -> SsoCredentialsProvider {
    let mut builder = SsoCredentialsProvider::builder()
        .configure(config)
        .start_url(login.start_url)
        .region(Region::new(login.region))
        .account_id(login.account_id)
        .role_name(login.role_name);
    builder.set_session_name(login.session_name);
    builder.build()
}

async fn assume_role(role: Role, base: Session, finder: &Finder, way: &Transport) -> AssumeRoleProvider {
    let mut config = SdkConfig::builder()
        .behavior_version(BehaviorVersion::latest())
        .region(Region::new(finder.region.clone()))
        .retry_config(RetryConfig::standard())
        .time_source(SharedTimeSource::default())
        .http_client(way.client());
    config.set_endpoint_url(finder.settings.variable("AWS_ENDPOINT_URL_STS").map(str::to_owned));
    let mut builder =
        AssumeRoleProvider::builder(role.arn).configure(&config.build()).session_name(role.session_name);
    if let Some(id) = role.external_id {
        builder = builder.external_id(id);
    }
    if let Some(duration) = role.duration {
        builder = builder.session_length(duration);
    }
    let (id, secret) = base.key.reveal();
    builder.build_from_provider(Credentials::new(id, secret, base.token.clone(), None, "source")).await
}
