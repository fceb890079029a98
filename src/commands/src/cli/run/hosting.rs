//! The address at which triggers call the functions of this process.

use std::{
    collections::BTreeSet,
    convert::Infallible,
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use axum::serve::ListenerExt;
use tokio::{net::TcpListener, sync::oneshot, task::JoinSet};
use watertable_client::{Client, Trigger, TriggerChange};
use watertable_daemon::signals::Signals;
use watertable_functions::{Admission, Function, Handle, Host};
use xxhash_rust::xxh3::xxh3_64;

use super::log::{Log, Sink};
use crate::cli::{Error, Global, global::address_in};

/// The default ports. They are below those that systems give to clients.
const PORTS: std::ops::Range<u64> = 20_000..32_000;
const SECRET_LEN_MIN: usize = 16;
/// How the last result of a trigger begins if its call has failed.
const PROBLEM: &str = "PROBLEM: ";
/// How often the triggers are asked whether they reach this process.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long the last responses may take to leave.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default, clap::Args)]
pub(in crate::cli) struct Address {
    /// Where triggers call the functions [default: 127.0.0.1, at a port that follows from what is run].
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<SocketAddr>,
    /// The URL by which nodes reach that address, such as that of a load balancer [default: from --listen].
    #[arg(long, value_name = "URL")]
    advertise: Option<String>,
    /// Take only calls that are signed with this secret, of at least 16 characters. An address other than the loopback needs it.
    #[arg(long, env = "WATERTABLE_FUNCTION_SECRET", hide_env_values = true, value_name = "SECRET")]
    signing_secret: Option<String>,
}

/// A host that listens.
pub(in crate::cli) struct Hosting {
    /// Without a path.
    pub(super) url: String,
    pub(super) admission: Admission,
    host: Host,
    server: JoinSet<io::Result<()>>,
    stop_server: oneshot::Sender<()>,
    log: Log,
    client: Client,
    /// The names of the triggers that have called it.
    triggers: BTreeSet<String>,
}

impl Address {
    /// Any free port of the loopback address.
    pub(in crate::cli) fn any() -> Self {
        Self { listen: Some(([127, 0, 0, 1], 0).into()), ..Self::default() }
    }

    /// Errors: anybody could call the functions, or the nodes cannot.
    fn check(&self, endpoints: &[String]) -> Result<(), &'static str> {
        let ip = self.listen.map_or([127, 0, 0, 1].into(), |listen| listen.ip());
        let is_exposed = !ip.is_loopback() || self.advertise.as_deref().is_some_and(|url| !is_local(url));
        match &self.signing_secret {
            None if is_exposed => return Err("an address that other machines reach needs --signing-secret"),
            Some(secret) if secret.len() < SECRET_LEN_MIN => {
                return Err("--signing-secret needs at least 16 characters");
            }
            _ => {}
        }
        if ip.is_unspecified() && self.advertise.is_none() {
            return Err("give --advertise with the URL by which nodes reach this machine");
        }
        if !is_exposed && self.listen.is_none() && !endpoints.iter().all(|url| is_local(url)) {
            return Err("nodes on other machines cannot call 127.0.0.1: give --listen and --signing-secret");
        }
        Ok(())
    }
}

fn is_local(url: &str) -> bool {
    let address = address_in(url);
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

impl Hosting {
    /// Listens, without functions. `identity` decides the default port: so a restart changes no trigger, and a second copy is noticed.
    pub(in crate::cli) async fn start(
        global: &Global,
        address: Address,
        identity: &str,
        sink: Sink,
    ) -> Result<Self, Error> {
        let client = global.client()?;
        address.check(&global.endpoint).map_err(|why| Error::Invalid(why.to_owned()))?;
        client.list_triggers(None).await?;
        let cluster = client
            .cluster_id()
            .ok_or_else(|| Error::Node("the node does not name its cluster".to_owned()))?;
        let port =
            PORTS.start + xxh3_64(format!("{cluster} {identity}").as_bytes()) % (PORTS.end - PORTS.start);
        let listen = address.listen.unwrap_or(([127, 0, 0, 1], port as u16).into());
        let in_use = |error| {
            Error::Node(format!(
                "cannot listen on {listen}: {error}. If this runs nowhere else, give --listen"
            ))
        };
        let listener = TcpListener::bind(listen).await.map_err(in_use)?;
        let url = address.advertise.unwrap_or(format!("http://{}", listener.local_addr().map_err(in_use)?));
        let admission = Admission { cluster, secret: address.signing_secret };

        let (host, lines) = Host::new();
        let listener = listener.tap_io(|connection| drop(connection.set_nodelay(true)));
        let (stop_server, stopped) = oneshot::channel();
        let serving = axum::serve(listener, host.handle().router(admission.clone()));
        let mut server = JoinSet::new();
        server
            .spawn(serving.with_graceful_shutdown(async { stopped.await.unwrap_or_default() }).into_future());
        let url = url.trim_end_matches('/').to_owned();
        let log = Log::start(lines, sink);
        Ok(Self { url, admission, host, server, stop_server, log, client, triggers: BTreeSet::new() })
    }

    /// Runs these functions from now on, in new children.
    pub(super) fn deploy(&mut self, functions: Vec<Function>) {
        self.host.deploy(functions);
    }

    /// Errors: why the first child of a function has not started.
    pub(super) async fn until_started(&self, function: &str) -> Result<(), String> {
        self.host.handle().until_started(function).await
    }

    /// Notes the triggers that call this process. One whose calls fail pauses for up to 30 s, which any update ends.
    pub(super) async fn greet_triggers(&mut self) {
        // If this fails, they call when their pause is over.
        for trigger in own_triggers(&self.client, &self.url).await.unwrap_or_default() {
            if is_failing(&trigger) {
                let change = TriggerChange { trigger_id: trigger.trigger_id, ..TriggerChange::default() };
                let _ = self.client.update_trigger(&change).await;
            }
            self.triggers.insert(trigger.name);
        }
    }

    /// Says when a trigger does not reach this process, which nothing else here would show. Returns only if the server fails.
    pub(in crate::cli) async fn watch(&mut self) -> Error {
        tokio::select! {
            ended = self.server.join_next() => Error::Node(format!("the server has ended: {ended:?}")),
            never = report_problems(&self.client, &self.url, &self.triggers, self.host.handle()) => match never {},
        }
    }

    /// For a host that has had no call: prints what its children have said.
    pub(super) async fn close(self) {
        self.host.stop().await;
        self.log.finish().await;
    }

    /// Finishes the calls under way, unless another signal comes.
    pub(in crate::cli) async fn stop(self, signals: &mut Signals) {
        eprintln!("Finishing the calls under way. A second signal stops at once.");
        let Self { host, server, stop_server, log, .. } = self;
        drop(stop_server);
        tokio::select! {
            () = host.stop() => {}
            () = signals.next() => return,
        }
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, server.join_all()).await; // a call without its response is made again
        log.finish().await;
    }
}

/// The triggers that call an address.
async fn own_triggers(client: &Client, url: &str) -> Result<Vec<Trigger>, Error> {
    let mut triggers = client.list_triggers(None).await?;
    triggers.retain(|trigger| trigger.target.starts_with(&format!("{url}/")));
    Ok(triggers)
}

pub(super) fn is_failing(trigger: &Trigger) -> bool {
    trigger.last_result.starts_with(PROBLEM)
}

/// Prints each problem once. `expected`: the names of the triggers that should call the address.
async fn report_problems(
    client: &Client,
    url: &str,
    expected: &BTreeSet<String>,
    host: Handle,
) -> Infallible {
    let mut reported = BTreeSet::new();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let problems = match own_triggers(client, url).await {
            Ok(triggers) => {
                host.set_forsaken(triggers.iter().all(|trigger| trigger.table_deleted));
                problems_of(&triggers, expected)
            }
            Err(error) => [format!("the cluster: {error}")].into(),
        };
        for problem in problems.difference(&reported) {
            eprintln!("warning: {problem}");
        }
        reported = problems;
    }
}

fn problems_of(triggers: &[Trigger], expected: &BTreeSet<String>) -> BTreeSet<String> {
    let of_trigger = |trigger: &Trigger| {
        let problem = match trigger {
            Trigger { table_deleted: true, .. } => {
                "its table is deleted. For a new table, start this command again"
            }
            Trigger { enabled: false, .. } => "it is paused",
            Trigger { last_result, .. } => last_result.strip_prefix(PROBLEM)?,
        };
        Some(format!("trigger {}: {problem}", trigger.name))
    };
    let gone = expected.iter().filter(|name| triggers.iter().all(|trigger| trigger.name != **name));
    let gone = gone.map(|name| {
        format!("trigger {name}: it is deleted, or calls another address, so no changes come from it")
    });
    triggers.iter().filter_map(of_trigger).chain(gone).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_machines_can_call_only_with_a_signature_and_are_not_sent_to_their_own_loopback() {
        let check = |listen: Option<&str>, advertise: Option<&str>, is_signed: bool, endpoint: &str| {
            let address = Address {
                listen: listen.map(|listen| listen.parse().unwrap()),
                advertise: advertise.map(str::to_owned),
                signing_secret: is_signed.then(|| "s".repeat(SECRET_LEN_MIN)),
            };
            address.check(&[endpoint.to_owned()]).is_ok()
        };
        let near = "http://localhost:8000";
        let far = "https://db.example:8000";
        assert_eq!([check(None, None, false, near), check(None, None, true, far)], [true, false]);
        assert_eq!(
            [false, true].map(|is_signed| check(Some("192.0.2.1:1"), None, is_signed, far)),
            [false, true]
        );
        assert!(!check(None, Some("https://gateway.example"), false, far));
        assert!(!check(Some("0.0.0.0:1"), None, true, far));
    }
}
