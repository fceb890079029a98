//! Decides which one place gives the credentials. AWS's default chain is not used: it goes on to the next place after a misspelt
//! profile, and asks the machine's metadata service for any endpoint.

use std::path::PathBuf;

use super::CredentialSource;
use crate::{Settings, settings::Profiles};

/// Where to get credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Plan {
    Variables,
    File(PathBuf),
    WebIdentity,
    Profile(String),
    Process(String),
    Container,
    Instance,
}

pub(super) fn of_source(
    source: &CredentialSource,
    settings: &Settings,
    profiles: impl Fn() -> Result<Profiles, String>,
) -> Result<Plan, String> {
    match source {
        CredentialSource::Variables => of_variables(settings)
            .ok_or_else(|| "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY are not set".to_owned()),
        CredentialSource::File(path) => Ok(Plan::File(path.clone())),
        CredentialSource::Role => of_web_identity(settings).map_or_else(|| of_machine(settings), Ok),
        CredentialSource::Profile(name) => of_profile(name, &profiles()?),
    }
}

/// The first of the places where AWS's tools look that is configured. Only with `is_aws` may that be the machine's metadata
/// service at its usual address.
pub(super) fn usual(
    settings: &Settings,
    profiles: impl Fn() -> Result<Profiles, String>,
    is_aws: bool,
) -> Result<Plan, String> {
    if let Some(plan) = of_variables(settings).or_else(|| of_web_identity(settings)) {
        return Ok(plan);
    }
    let name = settings.default_profile();
    // The profile `default` may have nothing but a region.
    let profile = of_profile(name, &profiles()?);
    if profile.is_ok() || name != "default" {
        return profile;
    }
    let may_ask = is_aws || settings.variable("AWS_EC2_METADATA_SERVICE_ENDPOINT").is_some();
    let plan = of_machine(settings).ok().filter(|plan| may_ask || *plan != Plan::Instance);
    plan.ok_or_else(|| {
        "AWS needs credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give --profile".to_owned()
    })
}

fn of_variables(settings: &Settings) -> Option<Plan> {
    settings
        .variable("AWS_ACCESS_KEY_ID")
        .and(settings.variable("AWS_SECRET_ACCESS_KEY"))
        .and(Some(Plan::Variables))
}

fn of_web_identity(settings: &Settings) -> Option<Plan> {
    settings
        .variable("AWS_ROLE_ARN")
        .and(settings.variable("AWS_WEB_IDENTITY_TOKEN_FILE"))
        .and(Some(Plan::WebIdentity))
}

fn of_machine(settings: &Settings) -> Result<Plan, String> {
    let of_container = ["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "AWS_CONTAINER_CREDENTIALS_FULL_URI"];
    if of_container.iter().any(|name| settings.variable(name).is_some()) {
        return Ok(Plan::Container);
    }
    if settings.variable("AWS_EC2_METADATA_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true"))
    {
        return Err("AWS_EC2_METADATA_DISABLED forbids asking for the machine's role".to_owned());
    }
    Ok(Plan::Instance)
}

fn of_profile(name: &str, profiles: &Profiles) -> Result<Plan, String> {
    const SOURCES: [&str; 5] =
        ["aws_access_key_id", "credential_process", "role_arn", "sso_session", "sso_start_url"];
    let profile = profiles.get_profile(name).ok_or_else(|| format!("there is no profile {name}"))?;
    if SOURCES.iter().all(|source| profile.get(source).is_none()) {
        return Err(format!("profile {name} has no keys"));
    }
    let has_role = profile.get("role_arn").is_some();
    if has_role && profile.get("mfa_serial").is_some() {
        return Err(format!(
            "profile {name} needs a code for its role: use `credential_process` in another profile"
        ));
    }
    match profile.get("credential_process") {
        Some(command) if !has_role => Ok(Plan::Process(command.to_owned())),
        _ => Ok(Plan::Profile(name.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str =
        "[default]\nregion = eu-west-1\n[profile base]\naws_access_key_id = A\n[profile empty]\n";

    fn plan(variables: &[(&str, &str)], is_aws: bool) -> Result<Plan, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, CONFIG).unwrap();
        let config = ("AWS_CONFIG_FILE", file.path().to_str().unwrap());
        let settings: Settings = variables.iter().copied().chain([config]).collect();
        usual(&settings, || settings.profiles(), is_aws)
    }

    #[test]
    fn a_wrong_profile_never_leads_to_other_credentials() {
        for (name, words) in [("empty", "has no keys"), ("misspelt", "no profile misspelt")] {
            assert!(plan(&[("AWS_PROFILE", name)], true).is_err_and(|why| why.contains(words)), "{name}");
        }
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
        assert_eq!(plan(&all[2..], true), Ok(Plan::WebIdentity));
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
        assert!(of_source(&CredentialSource::Variables, &settings, || unreachable!()).is_err());
    }
}
