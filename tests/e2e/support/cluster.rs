//! The test fixture: a cluster of processes of the program, on loopback ports and in temporary folders.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use tempfile::TempDir;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;
use watertable::client::{Client, ClusterStatus, Options, Table};
use watertable::model::TableName;

use super::address::{Reservation, reserve};
use super::program::{self, patient, run, watertable};

/// How long a test waits for a condition. It only ends tests that hang, and says nothing about speed.
pub const PATIENCE: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

static TURNS: Semaphore = Semaphore::const_new(2);

/// Waits until `look` finds something.
pub async fn until<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let polling = Polling::begin();
    loop {
        if let Some(found) = look().await {
            return found;
        }
        polling.pause(what).await;
    }
}

/// The loop of [`until`], for where a closure does not do: in a task, or with a report of its own at the deadline.
pub struct Polling {
    deadline: Instant,
}

impl Polling {
    pub fn begin() -> Self {
        Self { deadline: Instant::now() + PATIENCE }
    }

    pub fn is_overdue(&self) -> bool {
        Instant::now() >= self.deadline
    }

    /// Waits before the next check for `what`. Panics after the deadline.
    pub async fn pause(&self, what: &str) {
        assert!(!self.is_overdue(), "{what}: not within {PATIENCE:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn connect(addresses: Vec<String>, deadline: Duration) -> Client {
    Client::connect(addresses, Options { deadline, ..Options::default() }).expect("good addresses")
}

/// One node: its folder, and its process while it runs.
pub struct Node {
    pub address: String,
    pub data: PathBuf,
    log: PathBuf,
    /// The addresses for `--join`.
    pub join: Vec<String>,
    /// The program that the next start runs.
    pub program: PathBuf,
    /// Flags of `serve` for every start.
    pub flags: Vec<String>,
    /// Environment variables for every start.
    pub env: Vec<(String, String)>,
    /// A file with the certificates that the node trusts, instead of the machine's.
    pub trusts: Option<PathBuf>,
    /// The limit of open files, as arguments for `ulimit`; `None`: the limit of this process.
    pub files_max: Option<&'static str>,
    child: Option<Child>,
    /// Of its address and of those that it had before, which other nodes may still call.
    reservations: Vec<Reservation>,
}

/// The nodes of a test. Dropping the cluster kills them and removes their files.
pub struct Cluster {
    pub nodes: Vec<Node>,
    root: TempDir,
    _turn: SemaphorePermit<'static>,
}

impl Cluster {
    /// Starts `count` nodes and waits until they are one cluster.
    pub async fn start(count: usize) -> Self {
        let mut cluster = Self::unstarted(count).await;
        cluster.start_all().await;
        cluster
    }

    /// `count` nodes that are not started and have no data directories yet. The others join the first.
    pub async fn unstarted(count: usize) -> Self {
        let turn = TURNS.acquire().await.expect("it is never closed");
        let root = TempDir::with_prefix("watertable-test-").expect("a temporary folder");
        let mut cluster = Self { nodes: Vec::new(), root, _turn: turn };
        for at in 0..count {
            let join = cluster.nodes.first().map(|first| first.address.clone()).into_iter().collect();
            let node = cluster.node(&format!("node-{at}"), join);
            cluster.nodes.push(node);
        }
        cluster
    }

    /// Starts the nodes that do not run, and waits until they are one cluster.
    pub async fn start_all(&mut self) {
        for node in self.nodes.iter_mut().filter(|node| node.child.is_none()) {
            node.start(&[]);
        }
        self.ready().await;
    }

    fn node(&self, name: &str, join: Vec<String>) -> Node {
        let reservation = reserve();
        Node {
            address: reservation.address.clone(),
            data: self.root.path().join(name),
            log: self.root.path().join(format!("{name}.log")),
            join,
            program: program::path(),
            flags: Vec::new(),
            env: Vec::new(),
            trusts: None,
            files_max: None,
            child: None,
            reservations: vec![reservation],
        }
    }

    /// A node that founds a cluster of its own; not started.
    pub fn stranger(&self) -> Node {
        self.node("stranger", Vec::new())
    }

    /// Starts another node, which joins the first one's cluster, without waiting for it. Returns its index in
    /// `nodes`.
    pub fn join(&mut self) -> usize {
        let at = self.nodes.len();
        let mut node = self.node(&format!("node-{at}"), vec![self.nodes[0].address.clone()]);
        node.start(&[]);
        self.nodes.push(node);
        at
    }

    /// Adds a node that joins the running nodes, at the `address` of a former node or at a new one; not started. Returns
    /// its index in `nodes`.
    pub fn newcomer(&mut self, address: Option<String>) -> usize {
        let running = self.nodes.iter().filter(|node| node.child.is_some());
        let join = running.map(|node| node.address.clone()).collect();
        let name = format!("node-{}", self.nodes.len());
        let mut node = self.node(&name, join);
        if let Some(address) = address {
            node.address = address;
        }
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    /// The folder that contains the nodes' folders.
    pub fn root(&self) -> &Path {
        self.root.path()
    }

    /// A client that knows all nodes. Its calls outlast elections, which a busy machine causes at any time.
    pub fn client(&self) -> Client {
        connect(self.nodes.iter().map(|node| node.address.clone()).collect(), PATIENCE)
    }

    /// A client that knows one node. It sends that node all calls that are not about items.
    pub fn client_of(&self, at: usize) -> Client {
        self.hurried(at, PATIENCE)
    }

    /// A client of one node that gives up after `deadline`, for calls that cannot succeed or need not.
    pub fn hurried(&self, at: usize, deadline: Duration) -> Client {
        connect(vec![self.nodes[at].address.clone()], deadline)
    }

    /// The status of the cluster according to one node; `None` while the node does not answer.
    pub async fn status(&self, at: usize) -> Option<ClusterStatus> {
        let status = self.client_of(at).cluster_status_of(&self.nodes[at].address).await.ok()?;
        let knows_itself = status.nodes.iter().any(|node| node.node_id == status.node_id);
        assert!(knows_itself, "a node that has just joined says what it does not know: {status:?}");
        Some(status)
    }

    /// Waits until the running nodes see each other alive, vote in the catalog, and answer requests.
    pub async fn ready(&mut self) {
        let running: Vec<usize> =
            (0..self.nodes.len()).filter(|at| self.nodes[*at].child.is_some()).collect();
        let (count, live) = (self.nodes.len(), running.len());
        for at in running {
            let node = &mut self.nodes[at];
            let (address, log) = (node.address.clone(), node.log.clone());
            let child = node.child.as_mut().expect("it runs");
            let client = connect(vec![address.clone()], PATIENCE);
            until(&format!("node {address} being ready"), async || {
                if let Ok(Some(status)) = child.try_wait() {
                    panic!("node {address} ended with {status}:\n{}", tail_of(&log));
                }
                let status = client.cluster_status_of(&address).await.ok()?;
                let votes = status.replicas.first().is_some_and(|catalog| {
                    // Of two nodes, the second only has a copy.
                    let is_voter = ["leader", "follower"].contains(&catalog.role.as_str());
                    catalog.group_id == 0 && (is_voter || count == 2)
                });
                let alive = status.nodes.iter().filter(|node| node.alive).count();
                let known = status.nodes.len() == count && alive >= live && status.catalog_leader != 0;
                // Unlike the status, this needs a catalog that a leader has confirmed since the node started. A node that
                // loses the others before that answers nothing.
                (votes && known && client.list_tables().await.is_ok()).then_some(())
            })
            .await;
        }
    }

    /// The node that leads a partition. If several nodes claim to, it is the one with the newest term.
    pub async fn leader_of(&self, client: &Client, table: &TableName, partition: usize) -> usize {
        until("a leader", async || {
            let group = client.describe_table(table).await.ok()?.partitions.get(partition)?.group.0;
            let mut leader = None;
            for at in (0..self.nodes.len()).filter(|at| self.nodes[*at].child.is_some()) {
                let replicas = self.status(at).await?.replicas.into_iter();
                let leads = replicas.filter(|replica| replica.group_id == group && replica.role == "leader");
                leader = leader.max(leads.map(|replica| (replica.term, at)).max());
            }
            leader.map(|(_, at)| at)
        })
        .await
    }

    /// The newest term of each group. While these stay the same, no leader has changed. All nodes must run.
    pub async fn terms(&self) -> BTreeMap<u64, u64> {
        let mut terms = BTreeMap::new();
        for at in 0..self.nodes.len() {
            for replica in self.status(at).await.expect("a status").replicas {
                let term = terms.entry(replica.group_id).or_default();
                *term = replica.term.max(*term);
            }
        }
        terms
    }

    /// Waits until the table is active on every running node.
    pub async fn everywhere(&self, name: &TableName) -> Table {
        let mut known = None;
        for at in (0..self.nodes.len()).filter(|at| self.nodes[*at].child.is_some()) {
            known = Some(self.client_of(at).wait_active(name, PATIENCE).await.expect("the table is in use"));
        }
        known.expect("a node runs")
    }

    /// Has each node serve the default reads of a table from its own replicas. All nodes must run.
    pub async fn use_local_reads(&self, name: &TableName) {
        self.client().set_local_reads(name, true).await.expect("local reads");
        for at in 0..self.nodes.len() {
            let client = self.client_of(at);
            let is_on = async || client.describe_table(name).await.ok()?.has_local_reads.then_some(());
            until("the node having local reads", is_on).await;
        }
    }

    /// Waits until a node has applied everything that the running nodes have logged at this moment.
    pub async fn level(&self, at: usize) {
        let mut newest: BTreeMap<u64, u64> = BTreeMap::new();
        for other in (0..self.nodes.len()).filter(|other| self.nodes[*other].child.is_some()) {
            for replica in self.status(other).await.expect("a status").replicas {
                let last = newest.entry(replica.group_id).or_default();
                *last = replica.last_index.max(*last);
            }
        }
        until("the node having applied what the others have", async || {
            let applied = self.status(at).await?.replicas.into_iter();
            let applied: BTreeMap<u64, u64> =
                applied.map(|replica| (replica.group_id, replica.applied_index)).collect();
            newest.iter().all(|(group, last)| applied.get(group) >= Some(last)).then_some(())
        })
        .await;
    }

    /// kill -9.
    pub fn kill(&mut self, at: usize) {
        self.nodes[at].kill();
    }

    /// Starts a node again with the same folder and address, without waiting for it.
    pub fn start_node(&mut self, at: usize) {
        self.nodes[at].start(&[]);
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in &self.nodes {
                eprintln!("---- log of {} ----\n{}", node.address, tail_of(&node.log));
            }
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
    }
}

impl Node {
    fn command(&self, flags: &[&str]) -> Command {
        let mut command = program::command(&self.program);
        if let Some(max) = self.files_max {
            command = program::command("sh");
            command.args(["-c", &format!("ulimit {max} && exec \"$0\" \"$@\"")]).arg(&self.program);
        }
        command.arg("serve").args(["--listen", &self.address]).arg("--data").arg(&self.data);
        if !self.join.is_empty() {
            command.args(["--join", &self.join.join(",")]);
        }
        if let Some(trusted) = &self.trusts {
            command.env("SSL_CERT_FILE", trusted);
        }
        command
            .envs(self.env.iter().cloned())
            .args(&self.flags)
            .args(flags)
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        command
    }

    /// Gives the node another address for its next start.
    pub fn change_address(&mut self) {
        let reservation = reserve();
        self.address.clone_from(&reservation.address);
        self.reservations.push(reservation);
    }

    /// Starts the process.
    pub fn start(&mut self, flags: &[&str]) {
        assert!(self.child.is_none(), "{} runs already", self.address);
        let log = OpenOptions::new().create(true).append(true).open(&self.log).expect("a log file");
        let child = self.command(flags).stderr(log).spawn().expect("the program starts");
        self.child = Some(child);
    }

    /// Runs the process, which must end by itself; returns its exit status and its standard error.
    pub fn run_to_end(&self, flags: &[&str]) -> (ExitStatus, String) {
        let output = run(&mut self.command(flags), "");
        (output.status, output.stderr)
    }

    /// kill -9.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill(); // it may have ended already
            child.wait().expect("a child can be waited for");
        }
    }

    /// Asks the process to stop, without waiting.
    pub fn signal_stop(&self) {
        self.signal("-TERM");
    }

    /// Freezes the process, as if the machine swaps or its hypervisor is busy; returns when all threads stand still.
    /// Needs Linux, so only slow tests use it.
    pub async fn freeze(&self) {
        self.signal("-STOP");
        let tasks = format!("/proc/{}/task", self.child.as_ref().expect("it runs").id());
        until("all threads standing still", async || {
            let mut tasks = fs::read_dir(&tasks).expect("it runs").flatten();
            let is_still =
                |state: String| state.rsplit(')').next().is_some_and(|rest| rest.starts_with(" T"));
            let state = |task: fs::DirEntry| fs::read_to_string(task.path().join("stat")).unwrap_or_default();
            tasks.all(|task| is_still(state(task))).then_some(())
        })
        .await;
    }

    /// Lets a frozen process continue.
    pub fn thaw(&self) {
        self.signal("-CONT");
    }

    fn signal(&self, signal: &str) {
        let id = self.child.as_ref().expect("it runs").id().to_string();
        let sent = Command::new("kill").args([signal, &id]).status().expect("kill runs");
        assert!(sent.success(), "the signal is sent");
    }

    /// Waits for a process that was asked to stop.
    pub async fn stopped(&mut self) -> ExitStatus {
        let child = self.child.as_mut().expect("it runs");
        let status = until("the process ending", async || child.try_wait().expect("a child")).await;
        self.child = None;
        status
    }

    /// Whether the process has ended by itself.
    pub fn has_ended(&mut self) -> bool {
        self.child.as_mut().is_none_or(|child| child.try_wait().expect("a child").is_some())
    }

    /// Everything the process has logged.
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Gets a page over plain HTTP; returns the whole answer.
    pub fn http(&self, path: &str) -> String {
        self.request(&format!("GET {path} HTTP/1.1"), "", "")
    }

    /// Calls an operation of the DynamoDB protocol, or one of our own (`Triggers.GetTrigger`); returns the status and the body. There are no access keys, so the
    /// node accepts any signature.
    pub fn dynamodb(&self, operation: &str, body: &str) -> (u16, serde_json::Value) {
        self.dynamodb_with("", operation, body)
    }

    /// The same with additional headers, each ending with a line break. Like an SDK, it repeats a call that was throttled:
    /// that is a node's response while there is no leader, and says that nothing has happened.
    pub fn dynamodb_with(&self, more: &str, operation: &str, body: &str) -> (u16, serde_json::Value) {
        let polling = Polling::begin();
        loop {
            let (status, response) = self.dynamodb_once(more, operation, body);
            let is_throttled =
                response["__type"].as_str().is_some_and(|it| it.ends_with("#ThrottlingException"));
            if !is_throttled || polling.is_overdue() {
                return (status, response);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// The records from a shard iterator on. A page may end early at a replica that lags; only an empty one says that
    /// there are no more.
    pub fn dynamodb_records(&self, iterator: &serde_json::Value) -> Vec<serde_json::Value> {
        let mut records = Vec::new();
        let mut iterator = iterator.clone();
        while !iterator.is_null() {
            let request = serde_json::json!({ "ShardIterator": iterator });
            let (_, page) = self.dynamodb("GetRecords", &request.to_string());
            let found = page["Records"].as_array().unwrap_or_else(|| panic!("not a page: {page}"));
            if found.is_empty() {
                break;
            }
            records.extend_from_slice(found);
            iterator = page["NextShardIterator"].clone();
        }
        records
    }

    /// A single attempt of such a call.
    pub fn dynamodb_once(&self, more: &str, operation: &str, body: &str) -> (u16, serde_json::Value) {
        let mut answer = String::new();
        let mut stream = self.begin_dynamodb(more, operation, body);
        let _ = stream.read_to_string(&mut answer); // a node that has not read all of a request resets the connection
        let (head, body) = answer.split_once("\r\n\r\n").expect("an answer of HTTP");
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status");
        (status, serde_json::from_str(body).unwrap_or_default())
    }

    /// Sends a call of the DynamoDB protocol without waiting for its answer. A client that drops the connection has given
    /// up.
    pub fn begin_dynamodb(&self, more: &str, operation: &str, body: &str) -> TcpStream {
        self.send("POST / HTTP/1.1", &Self::dynamodb_headers(more, operation), body)
    }

    /// Sends a request but for its last byte. It takes `bytes` of the node's memory until the connection is dropped.
    pub fn hold_memory(&self, bytes: usize) -> TcpStream {
        let headers = Self::dynamodb_headers("", "PutItem");
        self.send_part("POST / HTTP/1.1", &headers, &" ".repeat(bytes), bytes + 1)
    }

    fn dynamodb_headers(more: &str, operation: &str) -> String {
        let service = match operation {
            "DescribeStream" | "GetRecords" | "GetShardIterator" | "ListStreams" => {
                "DynamoDBStreams_20120810"
            }
            "ReadFile" => "WatertableConsole",
            _ if operation.contains('.') => "watertable.v1",
            _ => "DynamoDB_20120810",
        };
        format!(
            "Content-Type: application/x-amz-json-1.0\r\nX-Amz-Target: {service}.{operation}\r\n\
             X-Amz-Date: 20260101T000000Z\r\nAuthorization: AWS4-HMAC-SHA256 \
             Credential=a/20260101/us-east-1/dynamodb/aws4_request, SignedHeaders=host, Signature=00\r\n{more}"
        )
    }

    /// Sends any request; returns the whole answer.
    pub fn request(&self, line: &str, headers: &str, body: &str) -> String {
        let mut stream = self.send(line, headers, body);
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("an answer");
        answer
    }

    /// Sends any request; returns the connection. A client that drops it has given up.
    fn send(&self, line: &str, headers: &str, body: &str) -> TcpStream {
        self.send_part(line, headers, body, body.len())
    }

    fn send_part(&self, line: &str, headers: &str, body: &str, length: usize) -> TcpStream {
        let mut stream = TcpStream::connect(&self.address).expect("the node listens");
        stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        let request = format!(
            "{line}\r\nHost: {}\r\nConnection: close\r\nContent-Length: {length}\r\n{headers}\r\n{body}",
            self.address,
        );
        stream.write_all(request.as_bytes()).expect("a request");
        stream
    }
}

/// Runs the program to its end; returns its exit status and its standard error.
pub fn run_program(arguments: &[&str]) -> (ExitStatus, String) {
    let output = run(watertable().args(arguments), "");
    (output.status, output.stderr)
}

/// Runs the program to its end, with `folder` for temporary files; returns its exit status and all its output.
pub fn run_in(folder: &Path, arguments: &[&str]) -> (ExitStatus, String) {
    let output = run(patient().args(arguments).env("TMPDIR", folder).current_dir(folder), "");
    (output.status, output.stdout + &output.stderr)
}

fn tail_of(log: &Path) -> String {
    let mut text = String::new();
    if let Ok(mut file) = File::open(log) {
        let _ = file.read_to_string(&mut text);
    }
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(60)..].join("\n")
}
