//! `trigger dev`: calls a local program with the changes of a table, like a function.
//!
//! The program reads one event per line from its standard input, as Lambda's event JSON. It answers each with one line:
//! what a function would return (an empty line, `null`, `{"batchItemFailures": [...]}`). Its standard error is shown.
//! If the program ends, the event has failed, and the program is started again.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use watertable_client::{Client, Delivery, Record, Start, StreamViewType};
use watertable_core::{
    delivery::{FunctionResponse, InvokeProtocol, ResponseContext, Verdict},
    stream as streams,
};

use super::{Error, json::Form, stream, tail::parse_start, view};

const RETRY: Duration = Duration::from_millis(500);

/// The arguments.
#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    /// The name of the table, or the ARN of a stream.
    #[arg(long)]
    table: String,
    /// Where to start: latest, trim-horizon, or a time like 2026-01-31T12:00:00Z.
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
    output: Lines<BufReader<ChildStdout>>,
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
        Ok(Self { child, input, output: BufReader::new(output).lines() })
    }

    /// Sends an event and returns the answer. Errors: the program has ended.
    async fn call(&mut self, event: &str) -> Result<String, String> {
        let asked = async {
            self.input.write_all(event.as_bytes()).await?;
            self.input.write_all(b"\n").await?;
            self.input.flush().await?;
            self.output.next_line().await
        };
        match asked.await {
            Ok(Some(answer)) => Ok(answer),
            Ok(None) | Err(_) => {
                let status = self.child.wait().await.map(|status| status.to_string());
                Err(format!("the program ended: {}", status.unwrap_or_else(|error| error.to_string())))
            }
        }
    }
}

pub(super) async fn run(client: &Client, arguments: Arguments) -> Result<(), Error> {
    let arn = stream::arn(client, &arguments.table).await?;
    let view = client.describe_stream(&arn).await?.view_type;
    let mut subscription = client.subscribe(&arn, arguments.from.clone(), BTreeMap::new()).await?;
    let mut program = Some(Program::start(&arguments.program)?);
    eprintln!("the changes of {} go to {}", arguments.table, arguments.program.join(" "));
    loop {
        match subscription.next_delivery().await? {
            Some(Delivery::Records(_, records)) => {
                for batch in records.chunks(arguments.batch_size as usize) {
                    deliver(&mut program, &arguments, batch, view, &arn).await?;
                }
            }
            Some(Delivery::Idle(_) | Delivery::ShardEnd(_)) => {}
            None => return Ok(()),
        }
        if arguments.until_idle && subscription.caught_up() {
            return Ok(());
        }
    }
}

/// Delivers a batch; repeats it after a failure, up to `retries` times.
async fn deliver(
    program: &mut Option<Program>,
    arguments: &Arguments,
    mut batch: &[Record],
    view: StreamViewType,
    arn: &str,
) -> Result<(), Error> {
    for attempt in 0..=arguments.retries {
        let records: Vec<Value> = batch.iter().map(|record| event(record, view, arn)).collect();
        let event = json!({ "Records": records }).to_string();
        let running = match program {
            Some(running) => running,
            None => program.insert(Program::start(&arguments.program)?),
        };
        let error = match running.call(&event).await {
            Ok(answer) => match verdict(&answer, batch) {
                Verdict::Delivered { .. } => return Ok(()),
                Verdict::FailedFrom { number, .. } => {
                    let number = number.to_string();
                    let done =
                        batch.iter().take_while(|record| record.sequence_number.as_str() != number).count();
                    batch = &batch[done..];
                    format!("the program reports a failure at {number}")
                }
                Verdict::Failed(failure) | Verdict::Busy(failure) => failure.error,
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
    Ok(())
}

/// Interprets an answer by the rules for functions.
fn verdict(answer: &str, batch: &[Record]) -> Verdict {
    let body = Bytes::copy_from_slice(answer.as_bytes());
    let answer = FunctionResponse { status: 200, function_error: None, has_error_type: false, body };
    let contains = |number: streams::SequenceNumber| {
        let number = number.to_string();
        batch.iter().any(|record| record.sequence_number.as_str() == number)
    };
    answer.verdict(ResponseContext {
        protocol: InvokeProtocol::Lambda,
        report_failures: true,
        wants_state: false,
        contains: &contains,
    })
}

/// A record as an element of a function's event.
fn event(record: &Record, view: StreamViewType, arn: &str) -> Value {
    let mut change = json!({
        "ApproximateCreationDateTime": record.created_ms / 1000,
        "Keys": Form::Typed.write(&record.keys),
        "SequenceNumber": record.sequence_number.as_str(),
        "SizeBytes": record.size_bytes,
        "StreamViewType": view::view_name(view),
    });
    for (name, image) in [("NewImage", &record.new_image), ("OldImage", &record.old_image)] {
        if let Some(image) = image {
            change[name] = Form::Typed.write(image);
        }
    }
    json!({
        "eventID": record.event_id,
        "eventName": view::short_name("EVENT_NAME_", record.event_name.as_str_name()),
        "eventVersion": streams::EVENT_VERSION,
        "eventSource": streams::EVENT_SOURCE,
        "awsRegion": streams::REGION,
        "dynamodb": change,
        "eventSourceARN": arn,
    })
}
