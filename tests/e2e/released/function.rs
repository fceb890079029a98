//! The function of all recorded triggers. It keeps the exact bytes of its calls, because signatures cover them.

use std::sync::{Arc, Mutex};

use axum::Router;
use axum::http::{HeaderMap, StatusCode, Uri};
use serde_json::Value;
use tokio::{net::TcpListener, task::JoinHandle};

/// A call that succeeded.
#[derive(Clone)]
pub struct Call {
    pub path: String,
    pub body: String,
    pub signature: Option<String>,
}

#[derive(Default)]
struct State {
    calls: Vec<Call>,
    is_repaired: bool,
}

/// Fails for items with the attribute `poison`, until it is repaired.
pub struct Function {
    pub address: String,
    state: Arc<Mutex<State>>,
    server: JoinHandle<()>,
}

impl Function {
    pub async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let state = Arc::<Mutex<State>>::default();
        let shared = state.clone();
        let router = Router::new().fallback(async move |uri: Uri, headers: HeaderMap, body: String| {
            let mut state = shared.lock().expect("no test panicked");
            if body.contains("\"poison\"") && !state.is_repaired {
                return (StatusCode::INTERNAL_SERVER_ERROR, "{}");
            }
            let signature =
                headers.get("x-watertable-signature").map(|it| it.to_str().expect("text").to_owned());
            state.calls.push(Call { path: uri.path().to_owned(), body, signature });
            (StatusCode::OK, "{}")
        });
        #[expect(clippy::disallowed_methods, reason = "a server of a test, which owns it")]
        let server = tokio::spawn(async move { axum::serve(listener, router).await.expect("it serves") });
        Self { address, state, server }
    }

    pub fn repair(&self) {
        self.state.lock().expect("no test panicked").is_repaired = true;
    }

    pub fn calls(&self, path: &str) -> Vec<Call> {
        let state = self.state.lock().expect("no test panicked");
        state.calls.iter().filter(|call| call.path == path).cloned().collect()
    }

    /// The records that were delivered to a path.
    pub fn records(&self, path: &str) -> Vec<Value> {
        let records = |call: Call| {
            let event: Value = serde_json::from_str(&call.body).expect("an event is JSON");
            event["Records"].as_array().expect("an event has records").clone()
        };
        self.calls(path).into_iter().flat_map(records).collect()
    }
}

impl Drop for Function {
    fn drop(&mut self) {
        self.server.abort();
    }
}
