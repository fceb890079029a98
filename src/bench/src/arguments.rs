//! The options of `bench`.

use std::time::Duration;

use watertable_client::StreamViewType;
use watertable_core::model::TableName;

use super::{time, view::parse_view};

/// The options of all commands.
#[derive(Clone, Debug, clap::Args)]
pub struct Arguments {
    /// Protocol of the clients; batch, transact, latency and trigger support only gRPC.
    ///
    /// The DynamoDB protocol is JSON over HTTP/1.1, with one connection per client. Its requests carry a dummy
    /// signature, which nodes accept only from their own machine, and only while there are no access keys.
    #[arg(long, value_enum, default_value_t)]
    pub protocol: Protocol,
    /// Number of clients, each with one call at a time, 1 to 65536.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub clients: u32,
    /// Calls per second, started on a fixed schedule (open loop).
    ///
    /// Latency counts from the time a call was due, even if no client was free to start it. Without this option, each
    /// client starts a call when its previous one has ended (closed loop).
    #[arg(long, value_parser = parse_rate)]
    pub rate: Option<f64>,
    /// How long to measure.
    #[arg(long, value_parser = time::parse_duration, default_value = "10s")]
    pub duration: Duration,
    /// How long to run before measuring.
    #[arg(long, value_parser = time::parse_duration, default_value = "2s")]
    pub warm_up: Duration,
    /// Size of each item's value, without its 17-byte key, 20 to 400000 bytes.
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(20..=400_000))]
    pub item_bytes: u32,
    /// What the items look like.
    #[arg(long, value_enum, default_value_t)]
    pub items: Items,
    /// Number of different keys, 1 to 50000000.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..=50_000_000))]
    pub keys: u32,
    /// Number of partitions of a new table [default: set by the cluster].
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    pub partitions: u32,
    /// Stream of a new table: a view type, or none.
    ///
    /// The default is NEW_IMAGE for stream-tail, latency and trigger, and none for the other commands.
    #[arg(long, value_parser = parse_stream)]
    pub stream: Option<StreamChoice>,
    /// Table to use; it is created if it does not exist, and kept.
    ///
    /// Without this option, a new table is created, and deleted at the end.
    #[arg(long)]
    pub table: Option<TableName>,
    /// For batch and transact: number of items per call, 1 to 25.
    #[arg(long, default_value_t = 25, value_parser = clap::value_parser!(u32).range(1..=25))]
    pub batch: u32,
    /// For mixed: percentage of calls that read, 0 to 100.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(0..=100))]
    pub reads: u32,
    /// Use eventually consistent reads.
    #[arg(long)]
    pub eventual: bool,
    /// For query: the index to read; its partition key must be that of the table. A global index needs --eventual.
    #[arg(long, requires = "table")]
    pub index: Option<TableName>,
    /// For latency: number of subscribers.
    #[arg(long, default_value_t = 1)]
    pub subscribers: u32,
    /// Process ids of the nodes, separated by commas, to report their CPU time.
    #[arg(long, value_delimiter = ',', value_name = "PID")]
    pub server_pids: Vec<u32>,
    /// Number of HTTP/2 connections to each node, 1 to 256.
    ///
    /// One costs the least CPU time. Use more if a node cannot read fast enough from one.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub channels: u16,
    /// Send each gRPC call by itself, as clients in separate programs do.
    ///
    /// Otherwise, calls to one partition that are made at the same moment travel together.
    #[arg(long)]
    pub no_bundles: bool,
    /// Number of threads of this program, 1 to 256.
    ///
    /// One costs the least CPU time. Use more if one cannot load the cluster.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub threads: u16,
}

/// The protocol of the clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Protocol {
    /// Watertable's gRPC API.
    #[default]
    Grpc,
    /// The DynamoDB protocol, on the same port.
    #[value(name = "dynamodb")]
    DynamoDb,
}

impl Protocol {
    /// The name used in reports.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Grpc => "grpc",
            Self::DynamoDb => "dynamodb",
        }
    }
}

/// What the items look like.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Items {
    /// One random text, which does not compress. An update replaces it.
    #[default]
    Random,
    /// Invented orders, with as many lines as come closest to --item-bytes. An update sets one short attribute.
    Orders,
}

impl Items {
    /// The name used in reports.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Random => "random",
            Self::Orders => "orders",
        }
    }
}

/// A view type, or none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamChoice(pub Option<StreamViewType>);

/// Slower calls would be due too far in the future to compute.
const RATE_MIN: f64 = 0.001;

fn parse_rate(text: &str) -> Result<f64, String> {
    let rate = text.parse().ok().filter(|rate: &f64| rate.is_finite() && *rate >= RATE_MIN);
    rate.ok_or_else(|| format!("a rate is a number of calls a second, at least {RATE_MIN}"))
}

fn parse_stream(text: &str) -> Result<StreamChoice, String> {
    if text.eq_ignore_ascii_case("none") {
        return Ok(StreamChoice(None));
    }
    parse_view(text).map(|view| StreamChoice(Some(view))).map_err(|error| format!("{error}, nor none"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_a_positive_number() {
        assert_eq!(parse_rate("0.5"), Ok(0.5));
        for text in ["0", "-1", "nan", "inf", "1e-30", "fast"] {
            assert!(parse_rate(text).is_err(), "{text}");
        }
    }

    #[test]
    fn streams_by_name() {
        assert_eq!(parse_stream("none"), Ok(StreamChoice(None)));
        assert_eq!(parse_stream("KEYS_ONLY"), Ok(StreamChoice(Some(StreamViewType::KeysOnly))));
        assert!(parse_stream("some").is_err());
    }
}
