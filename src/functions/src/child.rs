//! One child of a function: its start, its calls, and its end.

use std::{io, sync::Arc, time::Duration};

use tempfile::TempDir;
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use crate::{
    call::{Call, Outcome, Refusal, describe_error, error_document},
    function::Function,
    now_ms,
    output::{Line, Log},
    process::ProcessGroup,
    runtime_api::{Invocation, Message, RuntimeApi},
};

/// How long a child may take until it asks for its first call. Some handlers load a model.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// The same for each further call.
const NEXT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the last lines of a child are waited for. A process that has left its group may keep the pipe open.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// How often the memory of a child is looked at.
const MEMORY_INTERVAL: Duration = Duration::from_millis(100);

/// A child that waits for a call. Dropping it kills its processes.
pub(crate) struct IdleChild {
    child: Child,
    next: oneshot::Sender<Invocation>,
}

/// A child that has answered a call.
pub(crate) struct Child {
    function: Arc<Function>,
    processes: ProcessGroup,
    api: RuntimeApi,
    log: Log,
    output: JoinSet<()>,
    /// When its memory was last looked at between calls.
    weighed_at: Instant,
    _scratch: TempDir,
}

/// Why a child is ended without an answer.
struct Fault {
    /// Lambda's name for it.
    kind: &'static str,
    why: String,
}

impl IdleChild {
    /// Errors: why it has not started, which is also in the log.
    pub(crate) async fn start(function: Arc<Function>, lines: mpsc::Sender<Line>) -> Result<Self, String> {
        let log = Log::new(lines, &function.name);
        let started = match Child::spawn(function.clone(), log.clone()).await {
            Ok(child) => child.until_idle(START_TIMEOUT).await,
            Err(_) if !function.directory.is_dir() => {
                Err(format!("there is no folder {}", function.directory.display()))
            }
            Err(error) => Err(format!("{} cannot be run: {error}", function.program.path().display())),
        };
        if let Err(why) = &started {
            log.report(format!("The function does not start: {why}")).await;
        }
        started
    }

    pub(crate) fn has_ended(&mut self) -> bool {
        self.next.is_closed() || self.child.processes.has_exited()
    }

    /// Runs a call. Returns the child, too, unless its processes have ended.
    pub(crate) async fn call(self, call: Call) -> (Outcome, Option<Child>) {
        let Self { mut child, next } = self;
        let function = child.function.clone();
        let id: Arc<str> = request_id().into();
        child.log.begin_request(id.clone());
        let deadline_ms = now_ms() + function.timeout.as_millis() as u64;
        let function_arn = match &call.qualifier {
            Some(qualifier) => format!("{}:{qualifier}", function.arn),
            None => function.arn.clone(),
        };
        if next.send(Invocation { id, deadline_ms, function_arn, call }).is_err() {
            return (Outcome::Refused(Refusal::Broken("its process has just ended".to_owned())), None);
        }
        let (kind, why) = match timeout(function.timeout, child.message()).await {
            Ok(Ok(Message::Answer(outcome))) => {
                if let Outcome::Failed(error) = &outcome {
                    child.log.report(format!("The call has failed: {}", describe_error(error))).await;
                }
                return (outcome, Some(child));
            }
            Ok(Ok(Message::Next(_) | Message::InitError(_))) => {
                ("Runtime.InvalidState", "the program has not answered its call".to_owned())
            }
            Ok(Err(Fault { kind, why })) => (kind, why),
            Err(_) => (
                "Sandbox.Timedout",
                format!("Task timed out after {:.2} seconds", function.timeout.as_secs_f64()),
            ),
        };
        let log = child.log.clone();
        child.end().await;
        log.report(format!("The call has failed: {why}")).await;
        (Outcome::Failed(error_document(kind, &why)), None)
    }
}

impl Child {
    async fn spawn(function: Arc<Function>, log: Log) -> io::Result<Self> {
        let api = RuntimeApi::start().await?;
        let scratch = TempDir::with_prefix("watertable-")?;
        let (processes, printed) = ProcessGroup::spawn(function.command(api.address, scratch.path())?)?;
        let mut output = JoinSet::new();
        output.spawn(log.clone().forward(printed));
        Ok(Self { function, processes, api, log, output, weighed_at: Instant::now(), _scratch: scratch })
    }

    /// Waits until it asks for another call. `None`: it has ended instead.
    pub(crate) async fn rest(mut self) -> Option<IdleChild> {
        if self.weighed_at.elapsed() >= MEMORY_INTERVAL {
            self.weighed_at = Instant::now();
            // So a slow leak fails no call.
            if self.processes.memory_bytes() > self.function.memory_bytes_max / 4 * 3 {
                self.log.report("The process is replaced: it is near its limit of memory".to_owned()).await;
                self.end().await;
                return None;
            }
        }
        self.until_idle(NEXT_TIMEOUT).await.ok()
    }

    async fn until_idle(mut self, time: Duration) -> Result<IdleChild, String> {
        let why = match timeout(time, self.message()).await {
            Ok(Ok(Message::Next(next))) => return Ok(IdleChild { child: self, next }),
            Ok(Ok(Message::InitError(error))) => describe_error(&error),
            Ok(Ok(Message::Answer(_))) => unreachable!("the API takes one answer to each call"),
            Ok(Err(fault)) => fault.why,
            Err(_) => format!("the program has not asked Lambda's Runtime API for a call within {time:?}"),
        };
        self.end().await;
        Err(why)
    }

    /// Errors: its process has ended, or must.
    async fn message(&mut self) -> Result<Message, Fault> {
        loop {
            tokio::select! {
                biased;
                message = self.api.message() => return Ok(message),
                exit = self.processes.exit() => {
                    let status = exit.map_or_else(|error| error.to_string(), |status| status.to_string());
                    return Err(Fault { kind: "Runtime.ExitError", why: format!("the process has ended: {status}") });
                }
                () = sleep(MEMORY_INTERVAL) => {}
            }
            let bytes_max = self.function.memory_bytes_max;
            if self.processes.memory_bytes() > bytes_max {
                let why = format!("the process has used more than {} MiB of memory", bytes_max >> 20);
                return Err(Fault { kind: "Runtime.OutOfMemory", why });
            }
        }
    }

    async fn end(mut self) {
        self.processes.end().await;
        let _ = timeout(DRAIN_TIMEOUT, self.output.join_next()).await; // the rest is dropped
    }
}

/// In the shape of a UUID, as Lambda's are.
#[expect(clippy::disallowed_methods, reason = "functions run outside the simulator")]
fn request_id() -> String {
    let digits = format!("{:032x}", rand::random::<u128>());
    [&digits[..8], &digits[8..12], &digits[12..16], &digits[16..20], &digits[20..]].join("-")
}
