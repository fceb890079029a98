//! What AWS's tools are configured with: variables, and profiles in two files. Source: AWS SDKs and Tools Reference Guide.

use std::{collections::BTreeMap, sync::Arc};

/// The settings of a profile, by their names.
pub(crate) type Profile = BTreeMap<String, String>;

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

    /// Reads the files now, so that keys can be replaced there.
    pub(crate) fn profiles(&self) -> Profiles {
        let read = |variable, file| {
            let usual = || Some(format!("{}/.aws/{file}", self.variable("HOME")?));
            let path = self.variable(variable).map(str::to_owned).or_else(usual);
            path.and_then(|path| std::fs::read_to_string(path).ok()).unwrap_or_default()
        };
        Profiles::parse(
            &read("AWS_CONFIG_FILE", "config"),
            &read("AWS_SHARED_CREDENTIALS_FILE", "credentials"),
        )
    }

    /// The region that the variables name, or else the profile.
    pub fn region(&self, profile: Option<&str>) -> Option<String> {
        let of_profile =
            || self.profiles().get(profile.unwrap_or(self.default_profile()))?.get("region").cloned();
        self.variable("AWS_REGION")
            .or(self.variable("AWS_DEFAULT_REGION"))
            .map(str::to_owned)
            .or_else(of_profile)
    }
}

/// All profiles, by their names.
#[derive(Default)]
pub(crate) struct Profiles(BTreeMap<String, Profile>);

impl Profiles {
    pub(crate) fn parse(config: &str, credentials: &str) -> Self {
        let mut profiles = Self::default();
        profiles.add(config, |words| match words {
            ["default"] => Some("default".to_owned()),
            ["profile", name @ ..] => Some(name.join(" ").trim_matches('"').to_owned()),
            _ => None,
        });
        profiles.add(credentials, |words| Some(words.join(" ")));
        profiles
    }

    /// `name_of`: the profile that a section is for, by the words in its brackets.
    fn add(&mut self, file: &str, name_of: fn(&[&str]) -> Option<String>) {
        let mut current = None;
        for line in file.trim_start_matches('\u{feff}').lines().map(str::trim) {
            if let Some((section, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
                let name = name_of(&section.split_whitespace().collect::<Vec<_>>());
                current = name.map(|name| self.0.entry(name).or_default());
            } else if let Some(((name, value), profile)) = line.split_once('=').zip(current.as_mut())
                && !line.starts_with(['#', ';'])
                && !value.trim().is_empty()
            {
                profile.insert(name.trim().to_ascii_lowercase(), value.trim().to_owned());
            }
        }
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Profile> {
        self.0.get(name)
    }
}
