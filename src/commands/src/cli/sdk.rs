//! Clients of AWS's protocols for commands.

use std::time::Duration;

use watertable_sdk::{Client, Fault, Network, Provider};

use super::{Error, Global};

/// What calls are signed for where the region does not matter.
pub(super) const REGION: &str = "us-east-1";

pub(super) fn error_of(fault: Fault) -> Error {
    match fault {
        Fault::Refused { .. } => Error::Negative(fault.to_string()),
        Fault::Unavailable(why) => Error::Unavailable(why),
        Fault::Unknown(why) => Error::Unknown(why),
    }
}

/// The way to addresses whose authorities are in the file that `--ca` names.
pub(super) fn direct_network(global: &Global) -> Result<Network, Error> {
    let authorities =
        global.ca.as_ref().map(|_| global.options()).transpose()?.and_then(|options| options.authorities);
    Ok(Network::direct(authorities))
}

/// A client of the cluster that the global options name.
pub(super) fn of_cluster(global: &Global, retry_timeout: Duration) -> Result<Client, Error> {
    let credentials = Some(Provider::fixed(global.access_key.clone()));
    Client::new(direct_network(global)?, &global.endpoint, credentials, REGION.to_owned(), retry_timeout)
        .map_err(Error::Invalid)
}
