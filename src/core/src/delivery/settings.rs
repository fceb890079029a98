//! A trigger's settings, and their limits.

use serde::{Deserialize, Serialize};

use super::{Filter, Headers, RecordFormat, pattern::PatternError, shown_address};
use crate::model::TableName;

/// Most records of a batch. Source: AWS Lambda API Reference, "CreateEventSourceMapping", also for the limits below.
pub(crate) const BATCH_RECORDS_MAX: u32 = 10_000;
/// Longest time a batch gathers, milliseconds.
pub(crate) const BATCHING_WINDOW_MS_MAX: u64 = 300_000;
/// Most batches of one shard that are delivered at once.
pub(crate) const PARALLEL_MAX: u32 = 10;
/// The largest limit of calls at once that can be set. Source: the same, "ScalingConfig".
pub(crate) const CONCURRENCY_MAX: u32 = 1000;
/// Most retries that can be set.
pub(crate) const RETRIES_MAX: u32 = 10_000;
/// Smallest and largest age limit that can be set, milliseconds.
pub(crate) const RECORD_AGE_MS: (u64, u64) = (60_000, 604_800_000);
/// Longest tumbling window, milliseconds.
pub(crate) const TUMBLING_MS_MAX: u64 = 900_000;
/// Longest time a function may take, milliseconds. Source: AWS Lambda Developer Guide, "Lambda quotas".
pub const TIMEOUT_MS_MAX: u64 = 900_000;
/// Longest address of a target, bytes. Our limit.
pub(crate) const TARGET_BYTES_MAX: usize = 2048;
/// Longest secret, bytes. Our limit.
pub(crate) const SECRET_BYTES_MAX: usize = 256;

/// The default and the largest [`Settings::outage_ms`].
pub const OUTAGE_MS_DEFAULT: u64 = 300_000;
const OUTAGE_MS_MAX: u64 = 86_400_000;
/// Longest client certificate, with its chain and its key, bytes. Our limit.
const CERTIFICATE_BYTES_MAX: usize = 32 * 1024;

/// How a trigger delivers. The defaults are those of AWS Lambda, except `timeout_ms`; times are in milliseconds here.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// Most records of one call: 1 to 10,000.
    pub batch_size: u32,
    /// How long a batch gathers after its first record, milliseconds: 0 (records are sent at once) to 300,000.
    pub batching_window_ms: u64,
    /// How many calls of one shard may run at once: 1 to 10. Records of one partition key are always sent one after
    /// the other.
    pub parallel: u32,
    /// How often a batch that failed is tried again: 0 to 10,000; absent: until its records are too old.
    pub retries_max: Option<u32>,
    /// Age at which a record is given up, milliseconds: 60,000 to 604,800,000; absent: when its table no longer keeps it.
    pub record_age_ms_max: Option<u64>,
    /// Whether a batch that failed is tried again in two halves.
    pub bisect: bool,
    /// Whether the function's answer says which records have failed.
    pub report_failures: bool,
    /// The length of tumbling windows, milliseconds: up to 900,000; 0: none.
    pub tumbling_ms: u64,
    /// Which records are delivered: those that one of these patterns matches, or all if there are none.
    pub filters: Vec<String>,
    /// Where discarded records go; absent: see `Trigger::destination`.
    pub on_failure: Option<Destination>,
    /// Whether the user has chosen that discarded records go nowhere. Since format 18.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drops: bool,
    /// How long a call may take, milliseconds: 1 to 900,000.
    pub timeout_ms: u64,
    /// The secret that calls are signed with.
    pub secret: Option<Secret>,
    /// How many calls may run at once, over all shards. Since format 8.
    #[serde(default)]
    pub concurrency: Concurrency,
    /// What Lambda's API shows again. Since format 8.
    #[serde(default)]
    pub echoed: InertSettings,
    /// What the calls of the function have besides their usual headers. Since format 14.
    #[serde(default)]
    pub headers: Headers,
    /// The form of the records. Since format 14.
    #[serde(default)]
    pub format: RecordFormat,
    /// For how long a webhook may be down before its failures count as attempts, milliseconds: up to a day; absent: 5 minutes.
    /// Since format 17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage_ms: Option<u64>,
    /// The certificate that calls show, with its chain and its private key, in PEM. Since format 17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_certificate: Option<Secret>,
    /// Whether the function is called as EventBridge Pipes call it. Since format 18.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_pipe: bool,
}

/// How many calls of a trigger may run at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Concurrency {
    /// One if the target is Lambda's runtime interface emulator, which crashes at a second; else any number.
    #[default]
    ByTarget,
    /// Any number.
    Unlimited,
    /// 1 to 1,000.
    AtMost(u32),
    /// The same, but together with all triggers that call this function with this limit. The emulator still gets one. Since format 18.
    OfFunction(u32),
}

/// Parameters of an event source mapping that have no effect here. Tools such as Terraform compare them with what they
/// have asked for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InertSettings {
    /// `MetricsConfig.Metrics`.
    pub metrics: Vec<String>,
    /// `LoggingConfig.SystemLogLevel`.
    pub log_level: Option<String>,
    /// `KMSKeyArn`.
    pub kms_key_arn: Option<String>,
}

/// The secret that calls are signed with, or the value of a header. Never shown to clients.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret(pub String);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret(..)")
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            batch_size: 100,
            batching_window_ms: 0,
            parallel: 1,
            retries_max: None,
            record_age_ms_max: None,
            bisect: false,
            report_failures: false,
            tumbling_ms: 0,
            filters: Vec::new(),
            on_failure: None,
            drops: false,
            timeout_ms: 60_000,
            secret: None,
            concurrency: Concurrency::ByTarget,
            echoed: InertSettings::default(),
            headers: Headers::new(),
            format: RecordFormat::Lambda,
            outage_ms: None,
            client_certificate: None,
            is_pipe: false,
        }
    }
}

/// The destination of records that are given up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Destination {
    /// A table of the cluster, which keeps the whole records.
    Table(TableName),
    /// An address that is called with a document for each batch.
    Url(String),
}

/// Invalid settings. Kind: *invalid*.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    /// A number out of its range.
    #[error("{name} must be {range}, not {value}")]
    Range {
        /// The setting.
        name: &'static str,
        /// The allowed range.
        range: String,
        /// The value given.
        value: u64,
    },
    /// Settings that exclude each other, or an invalid secret or address.
    #[error("{0}")]
    Invalid(String),
    /// An invalid pattern.
    #[error(transparent)]
    Pattern(#[from] PatternError),
}

impl Settings {
    /// How many calls of the function at this address may run at once; `None`: any number.
    pub fn calls_max(&self, target: &str) -> Option<u32> {
        match self.concurrency {
            Concurrency::ByTarget => emulator_of(target).map(|_| 1),
            Concurrency::Unlimited => None,
            Concurrency::AtMost(calls) => Some(calls),
            Concurrency::OfFunction(calls) => Some(emulator_of(target).map_or(calls, |_| 1)),
        }
    }

    /// Gives the trigger the limit of its function for itself, while some nodes cannot share one. A node that applies a template at its
    /// start must not fail in the middle of an upgrade.
    pub fn unshare_limit(&mut self, target: &str) {
        if let (Concurrency::OfFunction(_), Some(calls)) = (self.concurrency, self.calls_max(target)) {
            self.concurrency = Concurrency::AtMost(calls);
        }
    }

    /// Whether both have the same of all that may be secret, which an archive without a key leaves out.
    pub fn has_secrets_of(&self, other: &Self) -> bool {
        self.secret == other.secret
            && self.headers == other.headers
            && self.client_certificate == other.client_certificate
            && self.on_failure == other.on_failure
    }

    /// Whether a record that keeps failing is discarded, for its retries or for its age.
    pub fn has_limit(&self) -> bool {
        self.retries_max.is_some() || self.record_age_ms_max.is_some()
    }

    /// Checks the settings and returns their filter. Errors: the first setting that is invalid.
    pub fn check(&self) -> Result<Filter, SettingsError> {
        let within = |name, value: u64, (min, max): (u64, u64)| match (min..=max).contains(&value) {
            true => Ok(()),
            false => Err(SettingsError::Range { name, range: format!("from {min} to {max}"), value }),
        };
        within("BatchSize", self.batch_size.into(), (1, BATCH_RECORDS_MAX.into()))?;
        within("MaximumBatchingWindow (milliseconds)", self.batching_window_ms, (0, BATCHING_WINDOW_MS_MAX))?;
        within("ParallelizationFactor", self.parallel.into(), (1, PARALLEL_MAX.into()))?;
        if let Concurrency::AtMost(calls) | Concurrency::OfFunction(calls) = self.concurrency {
            within("MaximumConcurrency", calls.into(), (1, CONCURRENCY_MAX.into()))?;
        }
        if let Some(retries) = self.retries_max {
            within("MaximumRetryAttempts", retries.into(), (0, RETRIES_MAX.into()))?;
        }
        if let Some(age_ms) = self.record_age_ms_max {
            within("MaximumRecordAge (milliseconds)", age_ms, RECORD_AGE_MS)?;
        }
        within("TumblingWindow (milliseconds)", self.tumbling_ms, (0, TUMBLING_MS_MAX))?;
        within("Timeout (milliseconds)", self.timeout_ms, (1, TIMEOUT_MS_MAX))?;
        within("Outage (milliseconds)", self.outage_ms.unwrap_or(0), (0, OUTAGE_MS_MAX))?;
        if self.client_certificate.as_ref().is_some_and(|pem| pem.0.len() > CERTIFICATE_BYTES_MAX) {
            let why =
                format!("the client certificate and its key must have at most {CERTIFICATE_BYTES_MAX} bytes");
            return Err(SettingsError::Invalid(why));
        }
        if self.tumbling_ms > 0 && self.is_pipe {
            return Err(SettingsError::Invalid("a pipe has no tumbling windows".to_owned()));
        }
        if self.tumbling_ms > 0 && self.parallel > 1 {
            let why = "a tumbling window has one state for a shard: it needs a ParallelizationFactor of 1";
            return Err(SettingsError::Invalid(why.to_owned()));
        }
        let fits = |secret: &Secret| (1..=SECRET_BYTES_MAX).contains(&secret.0.len());
        if !self.secret.as_ref().is_none_or(fits) {
            return Err(SettingsError::Invalid(format!("Secret must have 1 to {SECRET_BYTES_MAX} bytes")));
        }
        if let Some(Destination::Url(url)) = &self.on_failure {
            check_url("the on-failure destination", url)?;
        }
        Ok(Filter::parse(&self.filters)?)
    }
}

/// What comes before the path of Lambda's runtime interface emulator, if an address has that path.
pub(super) fn emulator_of(target: &str) -> Option<&str> {
    target.split('?').next()?.strip_suffix("/2015-03-31/functions/function/invocations")
}

/// Checks the address of a function. Errors: what is wrong with it.
pub fn check_target(url: &str) -> Result<(), SettingsError> {
    check_url("Target", url)
}

fn check_url(what: &str, url: &str) -> Result<(), SettingsError> {
    let wrong = |why: &str| Err(SettingsError::Invalid(format!("{what} {why}: {}", shown_address(url))));
    if url.len() > TARGET_BYTES_MAX {
        return Err(SettingsError::Invalid(format!("{what} must have at most {TARGET_BYTES_MAX} bytes")));
    }
    let Some(rest) = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://")) else {
        return wrong("must begin with http:// or https://");
    };
    let authority = rest.split(['/', '?']).next().unwrap_or_default();
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, Some(port)),
        _ => (authority, None),
    };
    if host.is_empty() || port.is_some_and(|port| port.parse::<u16>().is_err()) {
        return wrong("must name a host, and a port from 0 to 65535 if it names one");
    }
    if url.contains('#') || !url.bytes().all(|byte| byte.is_ascii_graphic()) || authority.contains('@') {
        return wrong("must be a plain address: visible ASCII characters, without a user and a fragment");
    }
    Ok(())
}

impl Destination {
    /// Parses `table:NAME`, the ARN of a table, or an address. Errors: what is wrong with it.
    pub fn parse(text: &str) -> Result<Self, SettingsError> {
        let name = text.strip_prefix("table:").or_else(|| crate::stream::table_in_arn(text));
        if let Some(name) = name {
            let table = TableName::parse(name);
            return table.map(Self::Table).map_err(|error| SettingsError::Invalid(error.to_string()));
        }
        if !text.starts_with("http") {
            let why = format!(
                "the on-failure destination must be table:NAME, or begin with http:// or https://: {text}"
            );
            return Err(SettingsError::Invalid(why));
        }
        check_url("the on-failure destination", text)?;
        Ok(Self::Url(text.to_owned()))
    }
}

/// As clients see it: without the tokens in an address.
impl std::fmt::Display for Destination {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Table(table) => write!(f, "table:{table}"),
            Self::Url(url) => f.write_str(&shown_address(url)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_out_of_bounds_is_named() {
        assert!(Settings::default().check().is_ok());
        let wrong = |change: fn(&mut Settings)| {
            let mut settings = Settings::default();
            change(&mut settings);
            settings.check().expect_err("out of bounds").to_string()
        };
        assert_eq!(wrong(|it| it.batch_size = 0), "BatchSize must be from 1 to 10000, not 0");
        assert_eq!(wrong(|it| it.parallel = 11), "ParallelizationFactor must be from 1 to 10, not 11");
        assert_eq!(
            wrong(|it| it.record_age_ms_max = Some(59_999)),
            "MaximumRecordAge (milliseconds) must be from 60000 to 604800000, not 59999"
        );
        assert_eq!(
            wrong(|it| it.concurrency = Concurrency::AtMost(1001)),
            "MaximumConcurrency must be from 1 to 1000, not 1001"
        );
        assert_eq!(wrong(|it| it.filters = vec!["[]".to_owned()]), "Invalid filter pattern definition.");
        assert!(wrong(|it| (it.parallel, it.tumbling_ms) = (2, 1000)).starts_with("a tumbling window"));
        assert_eq!(wrong(|it| it.secret = Some(Secret(String::new()))), "Secret must have 1 to 256 bytes");
    }

    #[test]
    fn addresses_are_plain() {
        for url in [
            "http://a",
            "https://a.example:8443/hook?x=1",
            "http://[::1]:9000/2015-03-31/functions/function/invocations",
        ] {
            assert_eq!(check_target(url), Ok(()), "{url}");
        }
        for url in [
            "",
            "ftp://a",
            "http://",
            "http:///x",
            "http://a:70000",
            "http://u@a",
            "http://a/ b",
            "http://a#x",
        ] {
            assert!(check_target(url).is_err(), "{url}");
        }
    }

    #[test]
    fn destinations_are_tables_or_addresses() {
        let table = Destination::Table(TableName::parse("lost").expect("a name"));
        for text in ["table:lost", "arn:aws:dynamodb:us-east-1:000000000000:table/lost"] {
            assert_eq!(Destination::parse(text), Ok(table.clone()), "{text}");
        }
        assert_eq!(table.to_string(), "table:lost");
        assert_eq!(Destination::parse("http://a/b"), Ok(Destination::Url("http://a/b".to_owned())));
        assert!(Destination::parse("table:x").is_err());
        assert!(Destination::parse("lost").is_err());
    }
}
