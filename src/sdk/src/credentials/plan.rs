//! Decides where credentials come from, by variables and profiles alone. Source: AWS SDKs and Tools Reference Guide,
//! "Standardized credential providers".

use std::path::PathBuf;

use super::CredentialSource;
use crate::{
    Settings,
    settings::{Profile, Profiles},
};

const CONTAINER_ADDRESS: &str = "http://169.254.170.2";
const INSTANCE_ADDRESS: &str = "http://169.254.169.254";
const INSTANCE_ADDRESS_VARIABLE: &str = "AWS_EC2_METADATA_SERVICE_ENDPOINT";
/// The hosts besides loopback from which a container may get credentials without TLS: those of ECS and of EKS.
const CONTAINER_HOSTS: [&str; 4] = ["localhost", "169.254.170.2", "169.254.170.23", "[fd00:ec2::23]"];
/// The most roles that are assumed one after another.
const CHAIN_MAX: usize = 10;

/// How to get credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Plan {
    Key { id: String, secret: String, token: Option<String> },
    File(PathBuf),
    Process(String),
    AssumeRole { role: Role, base: Box<Plan> },
    WebIdentity { role: Role, token_file: PathBuf },
    Container { url: String, token: Option<String>, token_file: Option<PathBuf> },
    Instance { url: String },
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Role {
    pub arn: String,
    pub session_name: Option<String>,
    pub external_id: Option<String>,
    pub duration_seconds: Option<String>,
}

pub(super) fn of_source(
    source: &CredentialSource,
    settings: &Settings,
    profiles: impl Fn() -> Profiles,
) -> Result<Plan, String> {
    match source {
        CredentialSource::Variables => of_variables(settings)
            .ok_or_else(|| "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY are not set".to_owned()),
        CredentialSource::File(path) => Ok(Plan::File(path.clone())),
        CredentialSource::Role => of_web_identity(settings).map_or_else(|| of_machine(settings), Ok),
        CredentialSource::Profile(name) => of_profile(name, settings, &profiles(), 0),
    }
}

/// The first of the places where AWS's tools look that is configured.
pub(super) fn usual(settings: &Settings, profiles: &Profiles) -> Result<Plan, String> {
    if let Some(plan) = of_variables(settings).or_else(|| of_web_identity(settings)) {
        return Ok(plan);
    }
    if has_profile(settings, profiles) {
        return of_profile(settings.default_profile(), settings, profiles, 0);
    }
    of_machine(settings).map_err(|why| format!("AWS needs credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give --profile ({why})"))
}

/// Whether anything says where credentials are.
pub(super) fn is_configured(settings: &Settings, profiles: &Profiles) -> bool {
    let has_metadata =
        settings.variable(INSTANCE_ADDRESS_VARIABLE).is_some() && of_instance(settings).is_ok();
    of_variables(settings).or_else(|| of_web_identity(settings)).is_some()
        || has_profile(settings, profiles)
        || of_container(settings).is_some()
        || has_metadata
}

/// The profile `default` may have nothing but a region.
fn has_profile(settings: &Settings, profiles: &Profiles) -> bool {
    const SOURCES: [&str; 5] =
        ["aws_access_key_id", "credential_process", "role_arn", "sso_session", "sso_start_url"];
    let has_source = |profile: &Profile| SOURCES.iter().any(|name| profile.contains_key(*name));
    profiles.get(settings.default_profile()).map_or(settings.default_profile() != "default", has_source)
}

fn of_variables(settings: &Settings) -> Option<Plan> {
    let text = |name| settings.variable(name).map(str::to_owned);
    Some(Plan::Key {
        id: text("AWS_ACCESS_KEY_ID")?,
        secret: text("AWS_SECRET_ACCESS_KEY")?,
        token: text("AWS_SESSION_TOKEN"),
    })
}

fn of_web_identity(settings: &Settings) -> Option<Plan> {
    let text = |name| settings.variable(name).map(str::to_owned);
    let role =
        Role { arn: text("AWS_ROLE_ARN")?, session_name: text("AWS_ROLE_SESSION_NAME"), ..Role::default() };
    Some(Plan::WebIdentity { role, token_file: text("AWS_WEB_IDENTITY_TOKEN_FILE")?.into() })
}

fn of_machine(settings: &Settings) -> Result<Plan, String> {
    of_container(settings).unwrap_or_else(|| of_instance(settings))
}

fn of_container(settings: &Settings) -> Option<Result<Plan, String>> {
    let text = |name| settings.variable(name).map(str::to_owned);
    let relative =
        text("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI").map(|path| format!("{CONTAINER_ADDRESS}{path}"));
    let url = relative.or_else(|| text("AWS_CONTAINER_CREDENTIALS_FULL_URI"))?;
    let is_near = |host: &str| {
        CONTAINER_HOSTS.contains(&host)
            || host.trim_matches(['[', ']']).parse::<std::net::IpAddr>().is_ok_and(|it| it.is_loopback())
    };
    if !url
        .parse::<hyper::Uri>()
        .is_ok_and(|uri| uri.scheme_str() == Some("https") || uri.host().is_some_and(is_near))
    {
        return Some(Err(format!(
            "the address of the container's credentials must have TLS, or be on this machine: {url}"
        )));
    }
    let token_file = text("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE").map(PathBuf::from);
    Some(Ok(Plan::Container { url, token: text("AWS_CONTAINER_AUTHORIZATION_TOKEN"), token_file }))
}

fn of_instance(settings: &Settings) -> Result<Plan, String> {
    if settings.variable("AWS_EC2_METADATA_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true"))
    {
        return Err("AWS_EC2_METADATA_DISABLED forbids asking for the machine's role".to_owned());
    }
    let url = settings.variable(INSTANCE_ADDRESS_VARIABLE).unwrap_or(INSTANCE_ADDRESS);
    Ok(Plan::Instance { url: url.trim_end_matches('/').to_owned() })
}

/// `depth`: how many profiles have led to this one.
fn of_profile(name: &str, settings: &Settings, profiles: &Profiles, depth: usize) -> Result<Plan, String> {
    let profile = profiles.get(name).ok_or_else(|| format!("there is no profile {name}"))?;
    let text = |key: &str| profile.get(key).cloned();
    let key = text("aws_access_key_id").zip(text("aws_secret_access_key"));
    let key = key.map(|(id, secret)| Plan::Key { id, secret, token: text("aws_session_token") });
    let own = || {
        text("credential_process").map(Plan::Process).or(key.clone()).ok_or_else(|| {
            format!(
                "profile {name} has no keys. For single sign-on, use another profile with \
                 `credential_process = aws configure export-credentials --profile {name}`"
            )
        })
    };
    // The keys of a source profile end the chain.
    let Some(arn) = text("role_arn").filter(|_| depth == 0 || key.is_none()) else { return own() };
    if profile.contains_key("mfa_serial") {
        return Err(format!(
            "profile {name} needs a code for its role: use `credential_process` in another profile"
        ));
    }
    let role = Role {
        arn,
        session_name: text("role_session_name"),
        external_id: text("external_id"),
        duration_seconds: text("duration_seconds"),
    };
    if let Some(path) = text("web_identity_token_file") {
        return Ok(Plan::WebIdentity { role, token_file: path.into() });
    }
    let base = match (text("source_profile"), text("credential_source").as_deref()) {
        (Some(source), None) if source == name => own()?,
        (Some(_), None) if depth >= CHAIN_MAX => {
            return Err(format!("the source_profile of {name} leads in a circle"));
        }
        (Some(source), None) => of_profile(&source, settings, profiles, depth + 1)?,
        (None, Some("Environment")) => of_source(&CredentialSource::Variables, settings, Profiles::default)?,
        (None, Some("EcsContainer")) => {
            of_container(settings).ok_or("this is no container with a role")??
        }
        (None, Some("Ec2InstanceMetadata")) => of_instance(settings)?,
        _ => {
            return Err(format!(
                "the role_arn of profile {name} needs either a source_profile or a credential_source"
            ));
        }
    };
    Ok(Plan::AssumeRole { role, base: Box::new(base) })
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = "
        [default]
        region = eu-west-1
        [profile reader]
        role_arn = reader
        source_profile = base
        # external_id = forgotten
        [profile base]
        role_arn = base
        source_profile = base
        [profile one]
        role_arn = one
        source_profile = other
        [profile other]
        role_arn = other
        source_profile = one
        [profile portal]
        sso_session = company";

    fn plan(variables: &[(&str, &str)]) -> Result<Plan, String> {
        let profiles = Profiles::parse(CONFIG, "[base]\naws_access_key_id = A\naws_secret_access_key = s");
        usual(&variables.iter().copied().collect(), &profiles)
    }

    fn key(id: &str) -> Plan {
        Plan::Key { id: id.to_owned(), secret: "s".to_owned(), token: None }
    }

    #[test]
    fn a_role_is_assumed_with_the_keys_of_its_source() {
        for name in ["reader", "base"] {
            let role = Role { arn: name.to_owned(), ..Role::default() };
            assert_eq!(
                plan(&[("AWS_PROFILE", name)]),
                Ok(Plan::AssumeRole { role, base: Box::new(key("A")) })
            );
        }
    }

    #[test]
    fn a_wrong_profile_never_leads_to_other_credentials() {
        for (name, words) in
            [("one", "circle"), ("portal", "single sign-on"), ("misspelt", "no profile misspelt")]
        {
            assert!(plan(&[("AWS_PROFILE", name)]).is_err_and(|why| why.contains(words)), "{name}");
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
        assert_eq!(plan(&all), Ok(key("V")));
        assert!(matches!(plan(&all[2..]), Ok(Plan::WebIdentity { .. })));
        assert!(matches!(plan(&all[4..]), Ok(Plan::AssumeRole { .. })));
        assert!(matches!(plan(&all[5..]), Ok(Plan::Container { .. })));
        assert!(plan(&all[6..]).is_err());
        assert!(matches!(plan(&[]), Ok(Plan::Instance { .. })));
        assert!(plan(&[("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://far.example/keys")]).is_err());
    }

    #[test]
    fn a_node_looks_only_where_it_is_told() {
        let settings: Settings =
            [("AWS_PROFILE", "base"), ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/keys")]
                .into_iter()
                .collect();
        assert!(of_source(&CredentialSource::Variables, &settings, || unreachable!()).is_err());
        assert!(!is_configured(&Settings::default(), &Profiles::parse(CONFIG, "")));
    }
}
