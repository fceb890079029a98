//! What AWS's tools are configured with: variables, and profiles in two files. Source: AWS SDKs and Tools Reference Guide.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use aws_config::profile;
pub(crate) use aws_runtime::env_config::section::EnvConfigSections as Profiles;
use aws_types::os_shim_internal::{Env, Fs};
use futures::executor::block_on;

/// The variables of a process. Cheap to clone.
#[derive(Clone, Default)]
pub struct Settings(Arc<BTreeMap<String, String>>);

impl<N: Into<String>, V: Into<String>> FromIterator<(N, V)> for Settings {
    fn from_iter<I: IntoIterator<Item = (N, V)>>(variables: I) -> Self {
        Self(Arc::new(variables.into_iter().map(|(name, value)| (name.into(), value.into())).collect()))
    }
}

impl Settings {
    /// Those of this process.
    pub fn of_process() -> Self {
        let text = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
            name.into_string().ok().zip(value.into_string().ok())
        };
        std::env::vars_os().filter_map(text).collect()
    }

    /// A variable, unless it is empty.
    pub fn variable(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// The name of the profile that applies if none is given.
    pub(crate) fn default_profile(&self) -> &str {
        self.variable("AWS_PROFILE").unwrap_or("default")
    }

    /// Reads the files now, so that keys can be replaced there. Errors: they do not parse.
    pub(crate) fn profiles(&self) -> Result<Profiles, String> {
        let variables = Env::from(HashMap::from_iter(self.0.as_ref().clone()));
        // It reads the files without suspending.
        let loaded = block_on(profile::load(&Fs::real(), &variables, &Default::default(), None));
        loaded.map_err(|error| format!("AWS's profiles cannot be read: {}", crate::causes(&error)))
    }

    /// The region that the variables name, or else the profile. Errors: the profiles are needed, and do not parse.
    pub fn region(&self, profile: Option<&str>) -> Result<Option<String>, String> {
        if let Some(region) = self.variable("AWS_REGION").or(self.variable("AWS_DEFAULT_REGION")) {
            return Ok(Some(region.to_owned()));
        }
        let profiles = self.profiles()?;
        let profile = profiles.get_profile(profile.unwrap_or(self.default_profile()));
        Ok(unless_blank(profile.and_then(|profile| profile.get("region"))))
    }
}

/// A setting of a profile. `aws configure` and templates leave names without a value.
pub(crate) fn unless_blank(value: Option<&str>) -> Option<String> {
    value.filter(|value| !value.is_empty()).map(str::to_owned)
}
