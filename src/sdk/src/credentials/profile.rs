//! What a profile says about credentials. Source: AWS SDKs and Tools Reference Guide, "Standardized credential providers".
//!
//! AWS's provider for whole profiles is not used: it takes a blank value for a setting, ignores `duration_seconds`, and cannot be
//! given our way of running a `credential_process`.

use std::time::Duration;

use aws_credential_types::Credentials;

use super::plan::{self, Plan, Role, SingleSignOn};
use crate::{
    Settings,
    settings::{Profiles, unless_blank},
};

/// The most roles that are assumed one after another.
const CHAIN_MAX: usize = 10;

/// A profile that exists.
pub(super) struct Profile<'a> {
    name: &'a str,
    profiles: &'a Profiles,
}

impl<'a> Profile<'a> {
    pub(super) fn find(name: &'a str, profiles: &'a Profiles) -> Result<Self, String> {
        profiles.get_profile(name).ok_or_else(|| format!("there is no profile {name}"))?;
        Ok(Self { name, profiles })
    }

    /// Whether it tries to give credentials. It may have nothing but a region.
    pub(super) fn names_a_source(&self) -> bool {
        const SOURCES: [&str; 5] =
            ["aws_access_key_id", "credential_process", "role_arn", "sso_session", "sso_start_url"];
        SOURCES.iter().any(|source| self.get(source).is_some())
    }

    pub(super) fn plan(&self, settings: &Settings) -> Result<Plan, String> {
        self.plan_at(settings, 0)
    }

    fn get(&self, key: &str) -> Option<String> {
        unless_blank(self.profiles.get_profile(self.name)?.get(key))
    }

    /// `depth`: how many profiles have led to this one.
    fn plan_at(&self, settings: &Settings, depth: usize) -> Result<Plan, String> {
        // The keys of a source profile end the chain.
        let ends_chain = depth > 0 && self.keys().is_some();
        let Some(arn) = self.get("role_arn").filter(|_| !ends_chain) else { return self.without_role() };
        let role = self.role(arn)?;
        if let Some(path) = self.get("web_identity_token_file") {
            return Ok(Plan::WebIdentity { role, token_file: path.into() });
        }
        let base = Box::new(self.source_of_role(settings, depth)?);
        Ok(Plan::AssumeRole { role, base })
    }

    fn without_role(&self) -> Result<Plan, String> {
        match self.get("credential_process").map(Plan::Process).or_else(|| self.keys()) {
            Some(plan) => Ok(plan),
            None => self.single_sign_on().map(Plan::SingleSignOn),
        }
    }

    fn keys(&self) -> Option<Plan> {
        let id = self.get("aws_access_key_id")?;
        let secret = self.get("aws_secret_access_key")?;
        Some(Plan::Keys(Credentials::new(id, secret, self.get("aws_session_token"), None, "profile")))
    }

    fn single_sign_on(&self) -> Result<SingleSignOn, String> {
        let name = self.name;
        let session_name = self.get("sso_session");
        if session_name.is_none() && self.get("sso_start_url").is_none() {
            return Err(format!("profile {name} has no keys"));
        }
        let session = session_name.as_deref().and_then(|session| self.profiles.sso_session(session));
        let required = |key: &str| {
            let of_session = unless_blank(session.and_then(|session| session.get(key)));
            of_session.or_else(|| self.get(key)).ok_or_else(|| format!("profile {name} has no {key}"))
        };
        Ok(SingleSignOn {
            start_url: required("sso_start_url")?,
            region: required("sso_region")?,
            account_id: required("sso_account_id")?,
            role_name: required("sso_role_name")?,
            session_name,
        })
    }

    fn role(&self, arn: String) -> Result<Role, String> {
        let name = self.name;
        if self.get("mfa_serial").is_some() {
            let advice = "use `credential_process` in another profile";
            return Err(format!("profile {name} needs a code for its role: {advice}"));
        }
        let seconds = self.get("duration_seconds").map(|text| text.parse()).transpose();
        let seconds = seconds.map_err(|_| format!("the duration_seconds of profile {name} is no number"))?;
        Ok(Role {
            external_id: self.get("external_id"),
            duration: seconds.map(Duration::from_secs),
            ..Role::new(arn, self.get("role_session_name"))
        })
    }

    /// The credentials with which its role is assumed.
    fn source_of_role(&self, settings: &Settings, depth: usize) -> Result<Plan, String> {
        let name = self.name;
        match (self.get("source_profile").as_deref(), self.get("credential_source").as_deref()) {
            (Some(source), None) if source == name => self.without_role(),
            (Some(_), None) if depth >= CHAIN_MAX => {
                Err(format!("the source_profile of {name} leads in a circle"))
            }
            (Some(source), None) => Profile::find(source, self.profiles)?.plan_at(settings, depth + 1),
            (None, Some("Environment")) => plan::of_variables(settings),
            (None, Some("EcsContainer")) => {
                plan::of_container(settings).ok_or_else(|| "this is no container with a role".to_owned())
            }
            (None, Some("Ec2InstanceMetadata")) => plan::of_instance(settings),
            _ => Err(format!(
                "the role_arn of profile {name} needs either a source_profile or a credential_source"
            )),
        }
    }
}
