//! `trigger dev`: calls a local program with the changes of a table, like a function.
//!
//! The program reads one event per line from its standard input, as Lambda's event JSON. It answers each with one line:
//! what a function would return (an empty line, `null`, `{"batchItemFailures": [...]}`). Its other lines are shown.
//! If the program ends, the event has failed, and the program is started again.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Split};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;
use watertable_client::{Client, Delivery, Record, Start, StreamViewType};
use watertable_core::delivery::Reports;

use crate::cli::{Error, events, flags::TableFlag, stream, tail::parse_start};

const RETRY: Duration = Duration::from_millis(500);
/// A line that may be an answer, or something printed for people, is taken for the answer after this silence.
const SILENCE_AFTER_JSON: Duration = Duration::from_secs(1);
const SILENCE_AFTER_TEXT: Duration = Duration::from_secs(10);
const HINT_DELAY: Duration = Duration::from_secs(3);
const END_TIMEOUT: Duration = Duration::from_secs(2);

/// The arguments.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Arguments {
    /// The name of the table, or the ARN of a stream.
    table: String,
    #[command(flatten)]
    _table_flag: TableFlag,
    /// Where to start: latest, trim-horizon, a time like 2026-01-31T12:00:00Z, or an age like 5m.
    #[arg(long, value_parser = parse_start, default_value = "latest")]
    from: Start,
    /// Maximum number of records per event, 1 to 10000.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    batch_size: u32,
    /// How often to retry a failed event before skipping it.
    #[arg(long, default_value_t = 2)]
    retries: u32,
    /// Exit when all existing records have been delivered.
    #[arg(long)]
    until_idle: bool,
    /// The program to run, and its arguments.
    #[arg(last = true, required = true)]
    program: Vec<String>,
}

/// The running program.
struct Program {
    child: Child,
    input: ChildStdin,
    output: Split<BufReader<ChildStdout>>,
    habit: Habit,
}

/// How a program has answered so far.
#[derive(Default)]
struct Habit {
    /// Whether with a line that can only be an answer. Then no other is taken for one.
    is_clear: bool,
    /// The last other line that was taken for one.
    usual: Option<String>,
}

impl Habit {
    /// How long no further line must come for this one to be the answer; `None`: it is not the answer.
    fn silence_after(&mut self, line: &str) -> Option<Duration> {
        let value = serde_json::from_str::<Value>(line);
        if value.as_ref().is_ok_and(|it| it.is_null() || it.get("batchItemFailures").is_some()) {
            self.is_clear = true;
            return Some(Duration::ZERO);
        }
        match value {
            _ if line.trim() == "{}" || self.usual.as_deref() == Some(line) => Some(Duration::ZERO),
            _ if self.is_clear => None,
            Err(_) if !line.trim().is_empty() => Some(SILENCE_AFTER_TEXT),
            _ => Some(SILENCE_AFTER_JSON),
        }
    }
}

/// Reads lines until one is the answer, and shows the others. `Err`: the output has ended, after this line, if any.
async fn answer(
    output: &mut Split<BufReader<ChildStdout>>,
    habit: &mut Habit,
) -> Result<String, Option<String>> {
    let mut candidate = None;
    let mut silence = None;
    loop {
        let Ok(read) = timeout(silence.unwrap_or(Duration::MAX), output.next_segment()).await else {
            habit.usual.clone_from(&candidate);
            return candidate.ok_or(None);
        };
        let Ok(Some(bytes)) = read else { return Err(candidate) };
        let line = String::from_utf8_lossy(&bytes).trim_end_matches('\r').to_owned();
        silence = habit.silence_after(&line);
        if silence == Some(Duration::ZERO) {
            return Ok(line);
        }
        eprintln!("{line}");
        candidate = silence.and(Some(line));
    }
}

impl Program {
    fn start(line: &[String]) -> Result<Self, Error> {
        let (name, arguments) =
            line.split_first().ok_or_else(|| Error::Invalid("no program is given".to_owned()))?;
        let mut command = Command::new(name);
        command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().map_err(|source| Error::File { path: name.into(), source })?;
        let (input, output) = (child.stdin.take(), child.stdout.take());
        let (input, output) = input.zip(output).expect("both are pipes");
        Ok(Self { child, input, output: BufReader::new(output).split(b'\n'), habit: Habit::default() })
    }

    /// Sends an event and returns the answer. Errors: the program has ended.
    async fn call(&mut self, event: &[u8]) -> Result<String, String> {
        let Self { child, input, output, habit } = self;
        let hint = async {
            tokio::time::sleep(HINT_DELAY).await;
            eprintln!(
                "the program has not answered yet. It must print a line for each event, such as null, and flush its output"
            );
            std::future::pending().await
        };
        // At once: a program may answer while it reads, and neither pipe holds a large event. Its output shows if it has ended.
        let (_, answered) = tokio::select! {
            both = async { tokio::join!(input.write_all(event), answer(output, habit)) } => both,
            never = hint => never,
        };
        let last = match answered {
            Ok(answer) => return Ok(answer),
            Err(last) => last,
        };
        match (timeout(END_TIMEOUT, child.wait()).await, last) {
            (Ok(Ok(status)), Some(last)) if status.success() => Ok(last),
            (Ok(Ok(status)), _) => Err(format!("the program ended: {status}")),
            _ => Err("the program has closed its output".to_owned()),
        }
    }

    /// Closes its input, and gives it a moment to finish.
    async fn end(self) {
        let Self { mut child, input, output: _open, .. } = self;
        drop(input);
        let _ = timeout(END_TIMEOUT, child.wait()).await; // otherwise it is killed
    }
}

pub(super) async fn run(client: &Client, arguments: Arguments) -> Result<(), Error> {
    let arn = stream::arn(client, &arguments.table).await?;
    let view = client.describe_stream(&arn).await?.view_type;
    let mut subscription = client.subscribe(&arn, arguments.from.clone(), BTreeMap::new()).await?;
    let mut program = Some(Program::start(&arguments.program)?);
    eprintln!("the changes of {} go to {}", arguments.table, arguments.program.join(" "));
    let mut passed_over = 0;
    loop {
        match subscription.next_delivery().await? {
            Some(Delivery::Records(_, records)) => {
                for batch in records.chunks(arguments.batch_size as usize) {
                    passed_over += deliver(&mut program, &arguments, batch, view, &arn).await?;
                }
            }
            Some(Delivery::Idle(_) | Delivery::ShardEnd(_)) => {}
            None => break,
        }
        if arguments.until_idle && subscription.caught_up() {
            break;
        }
    }
    if let Some(program) = program {
        program.end().await;
    }
    if passed_over == 0 {
        Ok(())
    } else {
        Err(Error::Negative(format!("{passed_over} records were not delivered")))
    }
}

/// Delivers a batch; repeats it after a failure, up to `retries` times. Returns how many records are passed over.
async fn deliver(
    program: &mut Option<Program>,
    arguments: &Arguments,
    mut batch: &[Record],
    view: StreamViewType,
    arn: &str,
) -> Result<usize, Error> {
    for attempt in 0..=arguments.retries {
        let mut event = events::event(batch, view, arn)?;
        event.push(b'\n');
        let running = match program {
            Some(running) => running,
            None => program.insert(Program::start(&arguments.program)?),
        };
        let error = match running.call(&event).await {
            Ok(answer) => match events::judge(answer.into(), batch, Reports::Required) {
                Ok(()) => return Ok(0),
                Err((accepted, why)) => {
                    batch = &batch[accepted..];
                    why
                }
            },
            Err(error) => {
                *program = None;
                error
            }
        };
        eprintln!(
            "attempt {} of {} with {} records: {error}",
            attempt + 1,
            arguments.retries + 1,
            batch.len()
        );
        tokio::time::sleep(RETRY).await;
    }
    eprintln!("{} records are passed over", batch.len());
    Ok(batch.len())
}
