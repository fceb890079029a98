//! Master keys from a key management service and from commands. The service is a mock; `.ci/long kms` uses moto's.

use std::fs;
use std::sync::{Arc, Mutex, MutexGuard};

use axum::http::{HeaderMap, StatusCode};
use axum::{Router, extract::State};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::support::cluster::{Cluster, run_program};

const ALIAS: &str = "alias/nodes";

/// A service with the keys "A" and "B". The master key that each makes is its name, repeated.
#[derive(Default)]
struct Keys {
    /// The key that the alias names.
    aliased: &'static str,
    /// A key that decrypts nothing.
    denied: &'static str,
    /// What the next calls are answered with.
    failures: Vec<(StatusCode, &'static str)>,
}

async fn answer(
    State(keys): State<Arc<Mutex<Keys>>>,
    headers: HeaderMap,
    body: String,
) -> (StatusCode, String) {
    let (mut keys, request) =
        (keys.lock().expect("no test has panicked"), serde_json::from_str::<Value>(&body).expect("JSON"));
    let error = |status, kind: &str| (status, json!({ "__type": kind }).to_string());
    if let Some((status, kind)) = keys.failures.pop() {
        return error(status, kind);
    }
    let named = request["KeyId"].as_str().map(|name| if name == ALIAS { keys.aliased } else { name });
    let key = request["CiphertextBlob"].as_str().or(named).expect("a key");
    if named.is_some_and(|named| named != key) {
        return error(StatusCode::BAD_REQUEST, "IncorrectKeyException");
    }
    if key == keys.denied && headers["x-amz-target"] == "TrentService.Decrypt" {
        return error(StatusCode::BAD_REQUEST, "AccessDeniedException");
    }
    let answer = json!({ "KeyId": key, "CiphertextBlob": key, "Plaintext": key.repeat(42) + "A=" });
    (StatusCode::OK, answer.to_string())
}

/// A node whose master key comes from such a service.
struct Fixture {
    cluster: Cluster,
    keys: Arc<Mutex<Keys>>,
    source: String,
    _service: JoinSet<std::io::Result<()>>,
}

impl Fixture {
    async fn new() -> Self {
        let keys = Arc::new(Mutex::new(Keys { aliased: "A", ..Keys::default() }));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let source = format!("kms:http://{}#", listener.local_addr().expect("it is bound"));
        let mut service = JoinSet::new();
        service.spawn(
            axum::serve(listener, Router::new().fallback(answer).with_state(keys.clone())).into_future(),
        );
        let mut cluster = Cluster::unstarted(1).await;
        let variables = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_REGION"];
        cluster.nodes[0].env = variables.map(|name| (name.to_owned(), "test".to_owned())).into();
        Self { cluster, keys, source, _service: service }
    }

    fn keys(&self) -> MutexGuard<'_, Keys> {
        self.keys.lock().expect("the service has not panicked")
    }

    /// Starts the node, stops it again, and returns the key that its data directory then needs.
    async fn start(&mut self, key: &str, former: Option<&str>) -> Value {
        let mut flags = vec![format!("--encryption-key={}{key}", self.source)];
        flags.extend(former.map(|former| format!("--former-encryption-key={}{former}", self.source)));
        self.cluster.nodes[0].flags = flags;
        self.cluster.start_all().await;
        self.cluster.kill(0);
        let stored = fs::read(self.cluster.nodes[0].data.join("encryption.json")).expect("it is encrypted");
        serde_json::from_slice::<Value>(&stored).expect("JSON")["envelope"].take()
    }

    fn refusal(&mut self, key: &str) -> String {
        self.cluster.nodes[0].flags = vec![format!("--encryption-key={}{key}", self.source)];
        let (status, said) = self.cluster.nodes[0].run_to_end(&[]);
        assert!(!status.success(), "{said}");
        said
    }
}

fn envelope(name: &str, key: &str) -> Value {
    json!({ "key_id": name, "ciphertext": key })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_node_follows_an_alias_to_its_new_key() {
    let mut node = Fixture::new().await;
    // This is also all that version 0.2 has stored.
    assert_eq!(node.start(ALIAS, None).await, envelope(ALIAS, "A"));
    *node.keys() = Keys { aliased: "B", denied: "A", ..Keys::default() };
    assert!(node.refusal(ALIAS).contains("AccessDeniedException"));
    node.keys().denied = "B";
    assert_eq!(node.start(ALIAS, None).await, envelope(ALIAS, "A"), "the new key would lock it out");
    node.keys().denied = "";
    assert_eq!(node.start(ALIAS, None).await, envelope(ALIAS, "B"));
    node.keys().denied = "A";
    assert_eq!(node.start(ALIAS, None).await, envelope(ALIAS, "B"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_key_is_known_by_all_its_names_and_replaced_only_on_purpose() {
    let mut node = Fixture::new().await;
    node.start(ALIAS, None).await;
    assert!(node.refusal("B").contains("this is not the master key"));
    for _ in 0..2 {
        assert_eq!(node.start("B", Some("A")).await, envelope("B", "B"));
    }
    node.keys().aliased = "B";
    assert_eq!(node.start(ALIAS, None).await, envelope(ALIAS, "B"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_start_outlasts_failures_of_the_service() {
    let mut node = Fixture::new().await;
    let failures = [
        (StatusCode::INTERNAL_SERVER_ERROR, "KMSInternalException"),
        (StatusCode::BAD_REQUEST, "com.amazonaws.kms#ThrottlingException"),
    ];
    for _ in 0..2 {
        node.keys().failures = failures.into();
        assert_eq!(node.start(ALIAS, None).await, envelope(ALIAS, "A"));
        assert!(node.keys().failures.is_empty());
    }
}

#[tokio::test]
async fn a_command_is_retried_and_needs_no_shell() {
    let mut cluster = Cluster::unstarted(1).await;
    let (folder, digits) = (cluster.root().display().to_string(), "5".repeat(64));
    let second_time = format!("mkdir '{folder}/tried' && exit 3; echo {digits} | cat");
    cluster.nodes[0].flags = vec![format!("--encryption-key=command:{second_time}")];
    cluster.start_all().await;
    cluster.kill(0);

    let data = cluster.nodes[0].data.to_str().expect("a plain path");
    for (command, code) in [("command:exit 3", 1), ("command:no-such-program", 2)] {
        let (status, said) = run_program(&["recover", "--data", data, "--encryption-key", command]);
        assert_eq!(status.code(), Some(code), "only a failure that may pass is worth a restart: {said}");
    }

    cluster.nodes[0].env = vec![("PATH".to_owned(), folder.clone())];
    let (status, said) = cluster.nodes[0].run_to_end(&[]);
    assert!(status.code() == Some(2) && said.contains("there is no shell here"), "{said}");
    fs::write(format!("{folder}/master key"), digits).expect("a file");
    cluster.nodes[0].flags = vec![format!("--encryption-key=command:/bin/cat '{folder}/master key'")];
    cluster.start_all().await;
}
