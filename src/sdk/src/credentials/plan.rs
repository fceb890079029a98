//! Decides which one place gives the credentials. AWS's default chain is not used: it goes on to the next place after a misspelt
//! profile, and asks the machine's metadata service for any endpoint.

use std::{path::PathBuf, time::Duration};

use aws_credential_types::Credentials;

use super::{CredentialSource, profile::Profile};
use crate::Settings;

/// Where to get credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Plan {
    Variables,
    File(PathBuf),
    /// Wherever this profile says at the time: a tool may replace its keys.
    Profile(String),
    Keys(Credentials),
    Process(String),
    SingleSignOn(SingleSignOn),
    WebIdentity {
        role: Role,
        token_file: PathBuf,
    },
    AssumeRole {
        role: Role,
        base: Box<Plan>,
    },
    Container,
    Instance,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Role {
    pub arn: String,
    pub session_name: String,
    pub external_id: Option<String>,
    pub duration: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SingleSignOn {
    pub start_url: String,
    pub region: String,
    pub account_id: String,
    pub role_name: String,
    pub session_name: Option<String>,
}

impl Role {
    pub(super) fn new(arn: String, session_name: Option<String>) -> Self {
        let session_name = session_name.unwrap_or_else(|| "watertable".to_owned());
        Self { arn, session_name, external_id: None, duration: None }
    }
}

impl Plan {
    fn needs_sign_on(&self) -> bool {
        match self {
            Self::AssumeRole { base, .. } => base.needs_sign_on(),
            plan => matches!(plan, Self::SingleSignOn(_)),
        }
    }
}

pub(super) fn of_source(source: &CredentialSource, settings: &Settings) -> Result<Plan, String> {
    match source {
        CredentialSource::Variables => of_variables(settings),
        CredentialSource::File(path) => Ok(Plan::File(path.clone())),
        CredentialSource::Role => {
            let of_pod = of_web_identity(settings).or_else(|| of_container(settings));
            of_pod.map_or_else(|| of_instance(settings), Ok)
        }
        CredentialSource::Profile(name) => of_profile(name, settings, true),
    }
}

/// The first of the places where AWS's tools look that is configured. Only with `is_aws` may that be the machine's metadata
/// service at its usual address.
pub(super) fn usual(settings: &Settings, is_aws: bool) -> Result<Plan, String> {
    if let Some(plan) = of_variables(settings).ok().or_else(|| of_web_identity(settings)) {
        return Ok(plan);
    }
    let name = settings.default_profile();
    let profiles = settings.profiles()?;
    if name != "default" || Profile::find(name, &profiles).is_ok_and(|profile| profile.names_a_source()) {
        return of_profile(name, settings, is_aws);
    }
    let may_ask = is_aws || settings.variable("AWS_EC2_METADATA_SERVICE_ENDPOINT").is_some();
    let plan = of_container(settings).or_else(|| of_instance(settings).ok().filter(|_| may_ask));
    plan.ok_or_else(|| {
        "AWS needs credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give --profile".to_owned()
    })
}

/// Errors: the profile cannot give credentials for a service that `is_aws`, or is not.
pub(super) fn of_profile(name: &str, settings: &Settings, is_aws: bool) -> Result<Plan, String> {
    match in_profile(name, settings)? {
        // Nobody has chosen it for this service, and its login may have expired long ago.
        plan if plan.needs_sign_on() && name == "default" && !is_aws => {
            Err("single sign-on is for AWS".to_owned())
        }
        process @ Plan::Process(_) => Ok(process),
        _ => Ok(Plan::Profile(name.to_owned())),
    }
}

/// What a profile says now.
pub(super) fn in_profile(name: &str, settings: &Settings) -> Result<Plan, String> {
    Profile::find(name, &settings.profiles()?)?.plan(settings)
}

pub(super) fn of_variables(settings: &Settings) -> Result<Plan, String> {
    match settings.variable("AWS_ACCESS_KEY_ID").and(settings.variable("AWS_SECRET_ACCESS_KEY")) {
        Some(_) => Ok(Plan::Variables),
        None => Err("AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY are not set".to_owned()),
    }
}

fn of_web_identity(settings: &Settings) -> Option<Plan> {
    let text = |name| settings.variable(name).map(str::to_owned);
    let role = Role::new(text("AWS_ROLE_ARN")?, text("AWS_ROLE_SESSION_NAME"));
    Some(Plan::WebIdentity { role, token_file: text("AWS_WEB_IDENTITY_TOKEN_FILE")?.into() })
}

pub(super) fn of_container(settings: &Settings) -> Option<Plan> {
    let addresses = ["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "AWS_CONTAINER_CREDENTIALS_FULL_URI"];
    addresses.iter().any(|name| settings.variable(name).is_some()).then_some(Plan::Container)
}

pub(super) fn of_instance(settings: &Settings) -> Result<Plan, String> {
    if settings.variable("AWS_EC2_METADATA_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true"))
    {
        return Err("AWS_EC2_METADATA_DISABLED forbids asking for the machine's role".to_owned());
    }
    Ok(Plan::Instance)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = "[default]\nregion = eu-west-1\n[profile empty]\n\
        [profile base]\naws_access_key_id = A\naws_secret_access_key = s\n\
        [profile circle]\nrole_arn = r\nsource_profile = back\n\
        [profile back]\nrole_arn = r\nsource_profile = circle\n";

    fn plan_with(config: &str, variables: &[(&str, &str)], is_aws: bool) -> Result<Plan, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, config).unwrap();
        let config = ("AWS_CONFIG_FILE", file.path().to_str().unwrap());
        let settings: Settings = variables.iter().copied().chain([config]).collect();
        usual(&settings, is_aws)
    }

    fn plan(variables: &[(&str, &str)], is_aws: bool) -> Result<Plan, String> {
        plan_with(CONFIG, variables, is_aws)
    }

    #[test]
    fn a_wrong_profile_never_leads_to_other_credentials() {
        let cases = [("empty", "has no keys"), ("misspelt", "no profile misspelt"), ("circle", "a circle")];
        for (name, words) in cases {
            assert!(plan(&[("AWS_PROFILE", name)], true).is_err_and(|why| why.contains(words)), "{name}");
        }
        let with_code = "[default]\nrole_arn = r\nsource_profile = base\nmfa_serial = m\n";
        assert!(plan_with(with_code, &[], true).is_err_and(|why| why.contains("needs a code")));
    }

    #[test]
    fn the_places_have_the_order_of_the_sdks() {
        let all = [
            ("AWS_ACCESS_KEY_ID", "V"),
            ("AWS_SECRET_ACCESS_KEY", "s"),
            ("AWS_ROLE_ARN", "pod"),
            ("AWS_WEB_IDENTITY_TOKEN_FILE", "token"),
            ("AWS_PROFILE", "base"),
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://127.0.0.1/keys"),
            ("AWS_EC2_METADATA_DISABLED", "true"),
        ];
        assert_eq!(plan(&all, true), Ok(Plan::Variables));
        assert!(matches!(plan(&all[2..], true), Ok(Plan::WebIdentity { .. })));
        assert_eq!(plan(&all[4..], true), Ok(Plan::Profile("base".to_owned())));
        assert_eq!(plan(&all[5..], true), Ok(Plan::Container));
        assert!(plan(&all[6..], true).is_err());
        assert_eq!(plan(&[], true), Ok(Plan::Instance));
        assert!(plan(&[], false).is_err());
    }

    #[test]
    fn a_node_looks_only_where_it_is_told() {
        let variables = [("AWS_PROFILE", "base"), ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/keys")];
        let settings: Settings = variables.into_iter().collect();
        assert!(of_source(&CredentialSource::Variables, &settings).is_err());
    }
}
