//! A client that behaves like AWS's SDKs: it speaks DynamoDB's JSON over HTTP/1.1. If a call gets no answer in time,
//! the client closes the connection and retries, maybe at another node. All attempts have the same invocation id, which
//! marks them as one call.

use std::{io, time::Duration};

use serde_json::{Map, Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::timeout,
};
use turmoil::net::TcpStream;
use watertable_core::model::{AttributeValue, Item, Number};

use crate::{entropy::Random, history::name, world::machine};

/// Half of the longest pause before the second attempt, ms. The pause doubles with each attempt.
const PAUSE_MS: u64 = 50;
/// Percentage of calls for which a client closes a working connection and chooses a new node.
const MOVES_PERCENT: u64 = 5;

/// The exception of a transaction that has changed nothing.
pub const CANCELLED: &str = "TransactionCanceledException";

/// A client.
pub struct Sdk {
    /// Number of nodes.
    pub nodes: usize,
    /// Decides nodes, ids and pauses.
    pub random: Random,
    /// How long it waits for an answer.
    pub timeout: Duration,
    /// Most attempts per call.
    pub attempts: u32,
    /// The open connection.
    pub connection: Option<TcpStream>,
}

/// The result of a call.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// It is done.
    Done(Value),
    /// It was rejected with this exception.
    Refused(String),
    /// It did not happen.
    Failed,
    /// It may have happened, or may still happen.
    Unknown,
}

/// One call, with what all its attempts share.
#[derive(Clone)]
pub struct Call {
    /// The prefix of its operation in the header `x-amz-target`.
    service: &'static str,
    operation: &'static str,
    body: String,
    /// `None`: nodes cannot tell a second attempt from a new call, so none is made.
    id: Option<String>,
    attempt: u32,
    /// Whether an attempt may have taken effect: it was sent, and was not answered with no.
    perhaps: bool,
}

impl Call {
    /// The same without the id that SDKs give their calls.
    pub fn unnamed(self) -> Self {
        Self { id: None, ..self }
    }

    /// Takes away the next attempt, as a proxy does that holds it up. It can be made later.
    pub fn hold_up(&mut self) -> Self {
        let held = self.clone();
        self.attempt += 1;
        self.perhaps = true;
        held
    }
}

impl Sdk {
    /// Prepares a call without sending it.
    pub fn begin(&mut self, operation: &'static str, body: &Value) -> Call {
        let (one, other) = (self.random.next(), self.random.next());
        let id = format!(
            "{:08x}-{:04x}-4{:03x}-a{:03x}-{:012x}",
            one >> 32,
            one >> 16 & 0xffff,
            one & 0xfff,
            other >> 48 & 0xfff,
            other & 0xffff_ffff_ffff
        );
        let service = "DynamoDB_20120810";
        Call { service, operation, body: body.to_string(), id: Some(id), attempt: 0, perhaps: false }
    }

    /// The same for an operation of DynamoDB Streams.
    pub fn begin_for_streams(&mut self, operation: &'static str, body: &Value) -> Call {
        Call { service: "DynamoDBStreams_20120810", ..self.begin(operation, body) }
    }

    /// Makes a call, with up to `attempts` attempts. Also returns how many it took.
    pub async fn call(&mut self, operation: &'static str, body: &Value) -> (Answer, u32) {
        let call = self.begin(operation, body);
        self.complete(call).await
    }

    /// Makes the attempts that a call has left. Also returns the number of the last.
    pub async fn complete(&mut self, mut call: Call) -> (Answer, u32) {
        if self.random.percent(MOVES_PERCENT) {
            self.connection = None;
        }
        loop {
            let node = self.random.below(self.nodes as u64) as usize;
            let answer = self.attempt(&mut call, node).await;
            let ended = matches!(answer, Answer::Done(_) | Answer::Refused(_));
            if ended || call.id.is_none() || call.attempt >= self.attempts {
                return (answer, call.attempt);
            }
            let most_ms = PAUSE_MS << call.attempt.min(10);
            tokio::time::sleep(Duration::from_millis(self.random.between(0, most_ms))).await;
        }
    }

    /// Makes one attempt, over the open connection or else at this node. Returns what is known from all attempts so
    /// far.
    pub async fn attempt(&mut self, call: &mut Call, node: usize) -> Answer {
        call.attempt += 1;
        let mut sent = false;
        let exchanged = timeout(self.timeout, self.exchange(call, node, &mut sent)).await;
        match exchanged {
            Ok(Ok((200, answer))) => return Answer::Done(answer),
            Ok(Ok((_, answer))) => {
                let kind = answer["__type"].as_str().unwrap_or_default();
                match kind.rsplit('#').next().unwrap_or_default() {
                    "ThrottlingException" | "ServiceUnavailable" | "TransactionConflictException" => {}
                    "InternalServerError" | "TransactionInProgressException" => call.perhaps = true,
                    other => return Answer::Refused(format!("{other}: {}", answer["message"])),
                }
            }
            Ok(Err(_)) | Err(_) => {
                self.connection = None;
                call.perhaps |= sent;
            }
        }
        if call.perhaps { Answer::Unknown } else { Answer::Failed }
    }

    async fn exchange(&mut self, call: &Call, node: usize, sent: &mut bool) -> io::Result<(u16, Value)> {
        let mut stream = match self.connection.take() {
            Some(stream) => stream,
            None => TcpStream::connect(machine::address(node)).await?,
        };
        let name = call.id.as_ref().map_or_else(String::new, |id| {
            let attempt = format!("attempt={}; max={}", call.attempt, self.attempts);
            format!("amz-sdk-invocation-id: {id}\r\namz-sdk-request: {attempt}\r\n")
        });
        let request = format!(
            "POST / HTTP/1.1\r\nhost: dynamodb\r\ncontent-type: application/x-amz-json-1.0\r\nx-amz-target: \
             {}.{}\r\nauthorization: AWS4-HMAC-SHA256 Credential=any/20260101/us-east-1/dynamodb/\
             aws4_request, SignedHeaders=host, Signature=00\r\nx-amz-date: 20260101T000000Z\r\n{name}\
             content-length: {}\r\n\r\n{}",
            call.service,
            call.operation,
            call.body.len(),
            call.body
        );
        *sent = true;
        stream.write_all(request.as_bytes()).await?;
        let answer = read(&mut stream).await?;
        self.connection = Some(stream);
        Ok(answer)
    }
}

/// Reads an answer: its status and its body.
async fn read(stream: &mut TcpStream) -> io::Result<(u16, Value)> {
    let mut bytes = Vec::new();
    loop {
        if let Some(answer) = answer(&bytes)? {
            return Ok(answer);
        }
        if stream.read_buf(&mut bytes).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

/// The answer; `None` while it is incomplete.
fn answer(bytes: &[u8]) -> io::Result<Option<(u16, Value)>> {
    const END: &[u8] = b"\r\n\r\n";
    let Some(end) = bytes.windows(END.len()).position(|window| window == END) else { return Ok(None) };
    let head = String::from_utf8_lossy(&bytes[..end]).to_ascii_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length:")?.trim().parse().ok());
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    let (Some(length), Some(status)) = (length, status) else {
        return Err(io::Error::other(format!("an answer without status or length: {head}")));
    };
    let body = &bytes[end + END.len()..];
    let whole = body.len() >= length;
    Ok(whole.then(|| (status, serde_json::from_slice(&body[..length]).unwrap_or(Value::Null))))
}

/// An attribute's value as DynamoDB's JSON. Items of a run have strings and numbers only.
pub fn value_out(value: &AttributeValue) -> Value {
    match value {
        AttributeValue::N(number) => json!({"N": number.to_string()}),
        AttributeValue::S(text) => json!({"S": text}),
        other => unreachable!("no item of a run has {other:?}"),
    }
}

/// An item as DynamoDB's JSON.
pub fn item_out(item: &Item) -> Value {
    let attributes = item.iter().map(|(name, value)| (name.to_string(), value_out(value)));
    Value::Object(attributes.collect::<Map<_, _>>())
}

/// Parses an item from DynamoDB's JSON.
pub fn item_in(item: &Value) -> Option<Item> {
    let attribute = |(key, value): (&String, &Value)| {
        let value = match value["N"].as_str() {
            Some(number) => AttributeValue::N(Number::parse(number).ok()?),
            None => AttributeValue::S(value["S"].as_str()?.to_owned()),
        };
        Some((name(key), value))
    };
    item.as_object()?.iter().map(attribute).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Key;

    #[test]
    fn an_answer_is_there_when_all_of_it_is() {
        let text = b"HTTP/1.1 400 Bad Request\r\nContent-Length: 14\r\n\r\n{\"__type\":\"a\"}";
        for length in 0..text.len() {
            assert_eq!(answer(&text[..length]).expect("it goes on"), None);
        }
        assert_eq!(answer(text).expect("it is good"), Some((400, json!({"__type": "a"}))));
        answer(b"nonsense\r\n\r\n").expect_err("it has no status");
    }

    #[test]
    fn items_come_back_as_they_went() {
        let item = Key { table: 0, id: 7, at: 3 }.item(true);
        assert_eq!(item_out(&item), json!({"id": {"S": "k7"}, "at": {"N": "3"}}));
        assert_eq!(item_in(&item_out(&item)), Some(item));
    }
}
