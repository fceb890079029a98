//! New nodes that all have the same `--join` list, as in a StatefulSet, agree on who founds the cluster.
//!
//! The first of the list does, but only when all others say that they are new, too. Silence is not enough: a first node that
//! has lost its disk would found a second cluster while the others are down.

use std::{sync::Arc, time::Duration};

use axum::{Router, http::StatusCode};
use bytes::Bytes;
use futures::future::join_all;
use tokio::net::TcpListener;
use watertable_net::http_client::HttpClient;
use watertable_wire::rpc::TcpConnector;

use crate::{cli::Error, config::Config};

/// What a new node answers to any request meanwhile.
const WAITING: &str = "this node is new, and waits for its cluster\n";
const ATTEMPT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(250);
/// The log says what the node waits for once in this many rounds.
const REPORT_ROUNDS: usize = 20;

/// If a new node is in its own list, waits until it knows whom to join, and changes the list to those; to none if it founds.
pub(crate) async fn agree(config: &mut Config) -> Result<(), Error> {
    let own = config.advertise.as_ref().unwrap_or(&config.listen);
    let Some(place) = config.join.iter().position(|other| other == own) else { return Ok(()) };
    if config.data.join("node.json").exists() {
        return Ok(());
    }
    config.join.remove(place);
    let failed = |error| Error::Node(format!("cannot listen at {}: {error}", config.listen));
    let listener = TcpListener::bind(&config.listen).await.map_err(failed)?;
    let answer = async || (StatusCode::SERVICE_UNAVAILABLE, [("connection", "close")], WAITING);
    config.join = tokio::select! {
        members = find_members(&config.join, place == 0) => members,
        Err(error) = axum::serve(listener, Router::new().fallback(answer)) => return Err(failed(error)),
    };
    Ok(())
}

async fn find_members(others: &[String], is_first: bool) -> Vec<String> {
    let http = HttpClient::new(Arc::new(TcpConnector));
    // Members answer this, too, if only to say that they need TLS.
    let is_new = async |other: &String| {
        Some(
            http.post(&format!("http://{other}/ready"), &[], Bytes::new(), ATTEMPT).await.ok()?.body
                == WAITING,
        )
    };
    let mut round = 0;
    loop {
        let answers = join_all(others.iter().map(&is_new)).await;
        let [members, silent] = [Some(false), None].map(|wanted| {
            others
                .iter()
                .zip(&answers)
                .filter(|(_, answer)| **answer == wanted)
                .map(|(other, _)| other.clone())
                .collect::<Vec<_>>()
        });
        if !members.is_empty() || (is_first && silent.is_empty()) {
            return members;
        }
        if round % REPORT_ROUNDS == 0 {
            tracing::info!(silent = silent.join(","), "waiting for the other nodes of --join");
        }
        round += 1;
        tokio::time::sleep(PAUSE).await;
    }
}
