//! Where the source and the copy are, and how they are reached.

use std::{path::PathBuf, sync::Arc, time::Duration};

use watertable_client::Credentials;
use watertable_core::model::TableName;
use watertable_follow::{Destination, Origin, Remote, Source};
use watertable_sdk::{Client, Network, Provider, Settings, endpoints};
use watertable_wire::rpc::TcpConnector;

use crate::cli::{Error, Global, sdk};

/// How long a call is repeated before its error is shown. A follower then goes on trying.
pub(super) const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// The source and the destination.
#[derive(Debug, clap::Args)]
pub(super) struct Ends {
    /// The source: `aws`, or its addresses, separated by commas. A copy remembers them.
    #[arg(long, value_name = "aws|URL", value_delimiter = ',')]
    from: Vec<String>,
    /// The address of the source's streams [default: AWS_ENDPOINT_URL_DYNAMODB_STREAMS, or the one that goes with --from].
    #[arg(long, value_name = "URL")]
    pub from_streams: Option<String>,
    /// The source's access key [default: AWS's usual credentials].
    #[arg(long, env = "WATERTABLE_FROM_ACCESS_KEY", hide_env_values = true, value_name = "ID:SECRET")]
    from_access_key: Option<Credentials>,
    /// Use TLS with the source, and trust the certificate authorities in this PEM file.
    #[arg(long, value_name = "FILE")]
    from_ca: Option<PathBuf>,
    /// Keep the copy in DynamoDB, or at another address that takes AWS's usual credentials, instead of at --endpoint.
    #[arg(long, value_name = "aws|URL")]
    to: Option<String>,
    /// The profile in ~/.aws [default: AWS_PROFILE, or `default`].
    #[arg(long)]
    profile: Option<String>,
    /// AWS's region [default: AWS_REGION, or that of the profile].
    #[arg(long)]
    region: Option<String>,
}

impl Ends {
    fn region(&self, settings: &Settings) -> Result<Option<String>, Error> {
        match &self.region {
            Some(region) => Ok(Some(region.clone())),
            None => settings.region(self.profile.as_deref()).map_err(Error::Invalid),
        }
    }

    fn url(&self, given: &str) -> Result<String, Error> {
        let missing = || Error::Invalid("AWS needs a region: give --region".to_owned());
        Ok(match given {
            "aws" => {
                endpoints::of_service("dynamodb", &self.region(&Settings::of_process())?.ok_or_else(missing)?)
            }
            _ if endpoints::is_of_aws(given) && !given.contains("://") => format!("https://{given}"),
            _ => given.to_owned(),
        })
    }

    /// The addresses of the source that were given.
    pub(super) fn endpoints(&self) -> Result<Vec<String>, Error> {
        self.from.iter().map(|given| self.url(given)).collect()
    }

    /// A client for each list of addresses. They share the region and the credentials of the first.
    fn clients<const N: usize>(
        &self,
        global: &Global,
        addresses: [&[String]; N],
    ) -> Result<[Client; N], Error> {
        let settings = Settings::of_process();
        let usual = Network::new(Arc::new(TcpConnector), &settings).map_err(Error::Invalid)?;
        let aws = addresses[0].iter().find(|url| endpoints::is_of_aws(url));
        let named = aws.and_then(|url| endpoints::region_in(url)).map(str::to_owned);
        // Other servers take any region. If the credentials need the profiles, their error follows below.
        let region = named.or_else(|| self.region(&settings).ok()?).unwrap_or_else(|| sdk::REGION.to_owned());
        let credentials = match &global.access_key {
            Some(key) => Ok(Provider::fixed(Some(key.clone()))),
            None => Provider::usual(self.profile.as_deref(), &settings, &usual, &region, aws.is_some()),
        };
        let credentials = credentials.map_err(Error::Invalid)?;
        let network = if global.ca.is_some() { sdk::direct_network(global)? } else { usual };
        let timeout = RETRY_TIMEOUT.max(global.timeout);
        let clients = addresses.map(|urls| {
            Client::new(network.clone(), urls, Some(credentials.clone()), region.clone(), timeout)
        });
        let clients: Vec<Client> = clients.into_iter().collect::<Result<_, _>>().map_err(Error::Invalid)?;
        Ok(clients.try_into().unwrap_or_else(|_| unreachable!("there is one for each list")))
    }

    /// The source at the addresses that were given, or else at those that the copy remembers.
    pub(super) fn source(&self, global: &Global, origin: &Origin) -> Result<Source, Error> {
        let is_remembered = self.from.is_empty();
        let tables = if is_remembered { origin.endpoints.clone() } else { self.endpoints()? };
        if tables.is_empty() {
            return Err(Error::Invalid("the address of the source is not known: give --from".to_owned()));
        }
        let given =
            self.from_streams.clone().or_else(|| origin.streams_endpoint.clone().filter(|_| is_remembered));
        let given = given.or_else(|| {
            Settings::of_process().variable("AWS_ENDPOINT_URL_DYNAMODB_STREAMS").map(str::to_owned)
        });
        let streams = match given {
            Some(url) => vec![self.url(&url)?],
            None => tables.iter().map(|url| endpoints::of_streams(url)).collect(),
        };
        let global =
            Global { access_key: self.from_access_key.clone(), ca: self.from_ca.clone(), ..global.clone() };
        let [tables, streams] = self.clients(&global, [&tables, &streams])?;
        Ok(Source { tables, streams })
    }

    pub(super) fn destination(&self, global: &Global, copy: &TableName) -> Result<Destination, Error> {
        let [client] = match &self.to {
            Some(to) => {
                self.clients(&Global { access_key: None, ca: None, ..global.clone() }, [&[self.url(to)?]])?
            }
            None => [sdk::of_cluster(global, RETRY_TIMEOUT.max(global.timeout))?],
        };
        Ok(Destination::new(client, copy.as_str()))
    }

    pub(super) fn remote(
        &self,
        global: &Global,
        destination: Destination,
        origin: Origin,
    ) -> Result<Remote, Error> {
        Ok(Remote { source: self.source(global, &origin)?, destination, origin })
    }
}
