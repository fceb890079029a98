//! What a long-running process needs: logging, signals and the loop of its main thread. The command `proxy` is here, too.

#![cfg_attr(not(test), warn(unreachable_pub))]

pub mod logging;
pub mod proxy;
pub mod signals;

use futures::future::LocalBoxFuture;
use tokio::runtime::Builder;
use watertable_terminal::{Error, Global, escape, global};

/// Starts a runtime, and runs a command on it. In a runtime with one thread, this call is the scheduler's loop.
pub fn run_to_end(mut runtime: Builder, command: LocalBoxFuture<'_, Result<(), Error>>) -> Result<(), Error> {
    match runtime.enable_all().build() {
        Ok(runtime) => runtime.block_on(command),
        Err(error) => Err(Error::Node(format!("no threads to run on: {error}"))),
    }
}
