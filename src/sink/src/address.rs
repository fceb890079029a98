//! The URL of a destination. No error and no display shows its password.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::PathBuf,
};

use percent_encoding::percent_decode_str;
use watertable_wire::rpc::Authorities;
use xxhash_rust::xxh3::xxh3_64;

use crate::Error;

/// The kinds of destinations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A table for each table.
    Postgres,
    /// A message in JetStream for each change.
    Nats,
    /// An index for each table.
    OpenSearch,
}

impl Kind {
    /// Whether it has the items of a table, and not their history.
    pub fn is_mirror(self) -> bool {
        self != Self::Nats
    }

    /// Whether writes and progress become visible together.
    pub(crate) fn is_transactional(self) -> bool {
        self == Self::Postgres
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::Nats => "nats",
            Self::OpenSearch => "opensearch",
        }
    }
}

/// Where a sink writes.
#[derive(Clone)]
pub struct Address {
    /// What is there.
    pub kind: Kind,
    /// The password, or NATS's token.
    pub password: Option<String>,
    /// A PEM file with the authorities to trust; absent: those of the machine.
    pub ca: Option<PathBuf>,
    /// Whether the scheme demands TLS.
    pub(crate) is_secure: bool,
    pub(crate) user: Option<String>,
    /// One or more of `HOST[:PORT]`, separated by commas. Empty if PostgreSQL's parameter `host` names them.
    pub(crate) hosts: String,
    /// Without its slashes.
    pub(crate) path: String,
    pub(crate) parameters: BTreeMap<String, String>,
    /// The name and the home directory of the user who runs the process. libpq's defaults depend on them.
    pub(crate) login: Option<String>,
    pub(crate) home: Option<PathBuf>,
}

/// Whether a host's name or address is that of this machine.
pub(crate) fn is_loopback(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
    host.eq_ignore_ascii_case("localhost") || address.is_ok_and(|address| address.is_loopback())
}

impl Address {
    /// Errors: its password or token would go to another machine without TLS, and the URL does not say `tls=off`.
    pub(crate) fn require_tls_for_secret(&self, has_secret: bool) -> Result<(), Error> {
        let is_local = |host: &str| {
            is_loopback(host) || host.rsplit_once(':').is_some_and(|(name, _)| is_loopback(name))
        };
        let is_waived = self.parameters.get("tls").is_some_and(|value| value == "off");
        if !has_secret
            || self.is_secure
            || self.ca.is_some()
            || is_waived
            || self.hosts.split(',').all(is_local)
        {
            return Ok(());
        }
        Err(Error::Invalid(format!(
            "{self} would get the password without TLS, and without being verified. Use the scheme with TLS, or add ?tls=off to the URL"
        )))
    }

    /// Parses `SCHEME://[USER[:PASSWORD]@]HOSTS[/PATH][?PARAMETERS]`. General parsers of URLs take no list of hosts.
    pub fn parse(url: &str) -> Result<Self, Error> {
        let invalid = |why: &str| Error::Invalid(format!("the destination's URL {why}"));
        let (scheme, rest) = url.trim().split_once("://").unwrap_or_default();
        let (kind, is_secure) = match scheme {
            "postgres" | "postgresql" => (Kind::Postgres, false),
            "nats" => (Kind::Nats, false),
            "nats+tls" => (Kind::Nats, true),
            "opensearch+http" => (Kind::OpenSearch, false),
            "opensearch+https" | "opensearch" => (Kind::OpenSearch, true),
            _ => {
                return Err(invalid(
                    "must begin with postgres://, nats://, nats+tls://, opensearch+https:// or opensearch+http://",
                ));
            }
        };
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        if login.contains(['/', '?']) {
            return Err(invalid(
                "is ambiguous: in names and passwords, write @ as %40, / as %2F and ? as %3F",
            ));
        }
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (hosts, path) = rest.split_once('/').unwrap_or((rest, ""));
        let has_bad_port = |host: &str| {
            !host.ends_with(']')
                && host.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_err())
        };
        let may_lack_hosts = kind == Kind::Postgres && hosts.is_empty();
        if !may_lack_hosts && hosts.split(',').any(|host| host.is_empty() || has_bad_port(host)) {
            return Err(invalid("must name a host, and a port up to 65535 if it names one"));
        }
        let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let given = |text: &str| (!text.is_empty()).then(|| decode(text));
        let pairs = query.split('&').filter(|pair| !pair.is_empty());
        let pairs = pairs.map(|pair| pair.split_once('=').map(|(name, value)| (decode(name), decode(value))));
        let mut parameters: BTreeMap<_, _> =
            pairs.collect::<Option<_>>().ok_or_else(|| invalid("has a parameter without a value"))?;
        Ok(Self {
            kind,
            is_secure,
            user: parameters.remove("user").or(given(user)),
            password: parameters.remove("password").or(given(password)),
            ca: None,
            hosts: hosts.to_owned(),
            path: decode(path.trim_end_matches('/')),
            parameters,
            login: None,
            home: None,
        })
    }

    /// Takes from the environment what is not given. Errors: it still has no host.
    pub fn complete<'a>(&mut self, variable: impl Fn(&str) -> Option<&'a str>) -> Result<(), Error> {
        let text = |name| variable(name).map(str::to_owned);
        self.password = self.password.take().or(text("WATERTABLE_SINK_PASSWORD"));
        if self.kind != Kind::Postgres {
            return Ok(());
        }
        self.password = self.password.take().or(text("PGPASSWORD"));
        self.user = self.user.take().or(text("PGUSER"));
        if self.path.is_empty() && !self.parameters.contains_key("dbname") {
            self.path = text("PGDATABASE").unwrap_or_default();
        }
        self.login = text("USER").or(text("LOGNAME"));
        self.home = variable("HOME").map(PathBuf::from);
        let of_place = [("host", "PGHOST"), ("port", "PGPORT")].into_iter().filter(|_| self.hosts.is_empty());
        let others = [
            ("sslmode", "PGSSLMODE"),
            ("sslrootcert", "PGSSLROOTCERT"),
            ("sslcert", "PGSSLCERT"),
            ("sslkey", "PGSSLKEY"),
            ("channel_binding", "PGCHANNELBINDING"),
            ("passfile", "PGPASSFILE"),
        ];
        for (parameter, name) in of_place.chain(others) {
            if let Some(value) = text(name) {
                self.parameters.entry(parameter.to_owned()).or_insert(value);
            }
        }
        if let Some(home) = variable("HOME") {
            self.parameters.entry("passfile".to_owned()).or_insert(format!("{home}/.pgpass"));
        }
        if self.place().is_empty() {
            let why = "the destination's URL must name a host, or the directory of a socket as ?host=/var/run/postgresql";
            return Err(Error::Invalid(why.to_owned()));
        }
        Ok(())
    }

    /// The hosts, however the URL names them.
    fn place(&self) -> String {
        match (self.parameters.get("host").filter(|_| self.hosts.is_empty()), self.parameters.get("port")) {
            (Some(host), Some(port)) => format!("{host}:{port}"),
            (Some(host), None) => host.clone(),
            (None, _) => self.hosts.clone(),
        }
    }

    /// What tells this destination from others. It has neither a user nor a password.
    pub(crate) fn label(&self) -> String {
        let schema = self.parameters.get("schema").map(|schema| format!("?schema={schema}"));
        let path = if self.path.is_empty() { String::new() } else { format!("/{}", self.path) };
        format!("{self}{path}{}", schema.unwrap_or_default())
    }

    /// Whether a [label](Self::label) names this destination. Any server of a NATS cluster leads to the same subjects, and the
    /// list of servers changes just when one of them is lost.
    pub(crate) fn is_labelled(&self, label: &str) -> bool {
        if self.kind != Kind::Nats {
            return self.label() == label;
        }
        let Ok(other) = Self::parse(label) else { return false };
        let shares_server = !self.nats_servers().is_disjoint(&other.nats_servers());
        other.kind == Kind::Nats && other.nats_prefix() == self.nats_prefix() && shares_server
    }

    /// What the subjects of NATS begin with.
    pub(crate) fn nats_prefix(&self) -> &str {
        if self.path.is_empty() { "watertable" } else { &self.path }
    }

    /// The hosts in lower case, and without NATS's default port.
    fn nats_servers(&self) -> BTreeSet<String> {
        self.hosts.split(',').map(|host| host.strip_suffix(":4222").unwrap_or(host).to_lowercase()).collect()
    }

    /// The consumer for a table's progress. A clone of the destination has the same progress, and needs another.
    pub(crate) fn consumer(&self, progress_id: &str) -> String {
        let place = xxh3_64(format!("{}/{}/{progress_id}", self.place(), self.path).as_bytes());
        format!("sink-{}-{:012x}", self.kind.name(), place >> 16)
    }

    pub(crate) fn allow_parameters(&self, known: &[&str]) -> Result<(), Error> {
        match self.parameters.keys().find(|name| !known.contains(&name.as_str())) {
            Some(name) => {
                Err(Error::Invalid(format!("the destination's URL has the unknown parameter {name}")))
            }
            None => Ok(()),
        }
    }

    pub(crate) fn authorities(&self) -> Result<Authorities, Error> {
        let Some(path) = &self.ca else { return Ok(Authorities::of_machine()) };
        let invalid = |why: &dyn fmt::Display| Error::Invalid(format!("{}: {why}", path.display()));
        let pem = std::fs::read(path).map_err(|error| invalid(&error))?;
        Authorities::from_pem(&pem).ok_or_else(|| invalid(&"it has no certificate in PEM"))
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.kind.name(), self.place())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_are_decoded() {
        let address = Address::parse("postgres://me:p@ss%2F#@a:1,[::1]/my%20db?schema=s").unwrap();
        assert_eq!((address.user.as_deref(), address.password.as_deref()), (Some("me"), Some("p@ss/#")));
        assert_eq!(
            [&address.hosts, &address.path, &address.parameters["schema"]],
            ["a:1,[::1]", "my db", "s"]
        );
    }

    #[test]
    fn a_destination_in_nats_has_several_spellings() {
        let address = Address::parse("nats://one,two:4223").unwrap();
        for label in ["nats://one,two:4223", "nats://ONE:4222/watertable", "nats://three,two:4223"] {
            assert!(address.is_labelled(label), "{label}");
        }
        for label in ["nats://one/shop", "nats://two", "postgres://one"] {
            assert!(!address.is_labelled(label), "{label}");
        }
    }

    #[test]
    fn nothing_shows_a_password() {
        for url in [
            "postgres://me:hunter@host",
            "postgres://me:hunter",
            "postgres://me:1/hunter@host",
            "postgres://host?password=a@hunter",
            "postgres://host?password=a&hunter",
            "nats://hunter@host",
            "mysql://me:hunter@host",
            "host=a password=hunter",
        ] {
            let shown = Address::parse(url).map_or_else(|error| error.to_string(), |it| it.to_string());
            assert!(!shown.contains("hunter"), "{shown}");
        }
    }
}
