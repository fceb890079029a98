//! Calls real handlers through the Invoke API. The tests need `python3` and `node`.

use std::{collections::BTreeMap, num::NonZeroUsize, path::Path, time::Duration};

use axum::{Router, body::Body, http::Request};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{sync::mpsc, time::timeout};
use tower::ServiceExt;
use watertable_core::delivery::signature;

use super::*;

const PATIENCE: Duration = Duration::from_secs(60);

/// A host with one function, `verify`.
struct Rig {
    host: Host,
    log: mpsc::Receiver<Line>,
    function: Function,
    router: Router,
    folder: TempDir,
}

#[derive(Debug)]
struct Answer {
    status: u16,
    has_failed: bool,
    body: Value,
}

impl Rig {
    fn new(file: &str, code: &str) -> Self {
        Self::with(file, code, |_| {})
    }

    fn with(file: &str, code: &str, change: impl FnOnce(&mut Function)) -> Self {
        let folder = TempDir::new().unwrap();
        std::fs::write(folder.path().join(file), code).unwrap();
        let inherited = std::env::vars_os().filter(|(name, _)| name == "PATH" || name == "HOME");
        let is_python = file.ends_with(".py");
        let mut function = Function {
            name: "verify".to_owned(),
            arn: "arn:verify".to_owned(),
            program: if is_python { Program::Python("python3".into()) } else { Program::Node("node".into()) },
            handler: "app.verify".to_owned(),
            directory: folder.path().to_owned(),
            environment: BTreeMap::from_iter(inherited),
            timeout: PATIENCE,
            memory_mib: 128,
            memory_bytes_max: 1 << 30,
            concurrency: NonZeroUsize::new(2).unwrap(),
        };
        change(&mut function);
        let (mut host, log) = Host::new();
        host.deploy(vec![function.clone()]);
        let router = host.handle().router(Admission { cluster: "own".to_owned(), secret: None });
        Self { host, log, function, router, folder }
    }

    /// Repeats a call while the pool is full, as a trigger does. A start can take long on a busy machine.
    fn send(&self, event: Value, headers: &[(&'static str, &str)]) -> impl Future<Output = Answer> + use<> {
        let router = self.router.clone();
        let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, value.to_string())).collect();
        async move {
            loop {
                let request = Request::post(path_of("verify") + "?Qualifier=live");
                let request =
                    headers.iter().fold(request, |request, (name, value)| request.header(*name, value));
                let response = router.clone().oneshot(request.body(Body::from(event.to_string())).unwrap());
                let (head, body) = response.await.unwrap().into_parts();
                let body =
                    serde_json::from_slice(&axum::body::to_bytes(body, usize::MAX).await.unwrap()).unwrap();
                let has_failed = head.headers.contains_key("x-amz-function-error");
                if head.status != 429 {
                    return Answer { status: head.status.as_u16(), has_failed, body };
                }
            }
        }
    }

    async fn result(&self, event: Value) -> Value {
        let answer = self.send(event, &[]).await;
        assert!(answer.status == 200 && !answer.has_failed, "{answer:?}");
        answer.body
    }

    async fn error_type(&self, event: Value) -> Value {
        let answer = self.send(event, &[]).await;
        assert!(answer.status == 200 && answer.has_failed, "{answer:?}");
        answer.body["errorType"].clone()
    }

    async fn line_with(&mut self, words: &str) -> Line {
        loop {
            let line = timeout(PATIENCE, self.log.recv()).await.expect(words).unwrap();
            if line.text.contains(words) {
                return line;
            }
        }
    }

    fn file(&self, name: &str) -> std::path::PathBuf {
        self.folder.path().join(name)
    }
}

const CONTEXT: (&str, &str) = ("x-amz-client-context", "eyJjdXN0b20iOnsiYmF0Y2giOiJiIn19"); // {"custom":{"batch":"b"}}

#[tokio::test]
async fn a_python_handler_gets_its_context_and_its_output_is_labelled() {
    let code = "
import decimal, logging, os
def verify(event, context):
    logging.getLogger().setLevel(logging.INFO)
    logging.info('got %s', event['n'])
    assert 0 < context.get_remaining_time_in_millis() <= 60000 and 'CARGO' not in os.environ
    return [context.aws_request_id, context.invoked_function_arn, context.client_context.custom, decimal.Decimal('1.5')]";
    let mut rig = Rig::new("app.py", code);
    let answer = rig.send(json!({ "n": "ü" }), &[CONTEXT]).await;
    let line = rig.line_with("got").await;
    assert_eq!((&*line.function, &*line.text), ("verify", "[INFO] got ü"));
    assert_eq!(answer.body, json!([line.request_id.as_deref(), "arn:verify:live", { "batch": "b" }, 1.5]));
    assert_eq!(rig.error_type(json!({})).await, "KeyError");
}

#[tokio::test]
async fn node_handlers_of_every_style_end_when_their_work_has() {
    let later = "await new Promise((done) => setTimeout(done, 20))";
    let styles = [
        ("app.mjs", format!("export async function verify(event) {{ {later}; return event.a.b; }}")),
        ("app.js", "module.exports = Object.assign({}, { verify: (event) => event.a.b });".to_owned()),
        (
            "app.cjs",
            "exports.verify = (event, _, done) => { const b = event.a.b; setTimeout(done, 20, null, b); };"
                .to_owned(),
        ),
        (
            "app.ts",
            "export const verify = (event: any, context: any) => context.succeed(event.a.b) as void;"
                .to_owned(),
        ),
    ];
    for (file, code) in styles {
        let rig = Rig::new(file, &code);
        assert_eq!(rig.result(json!({ "a": { "b": 7 } })).await, 7, "{file}");
        assert_eq!(rig.error_type(json!({})).await, "TypeError", "{file}");
        assert_eq!(rig.result(json!({ "a": { "b": 8 } })).await, 8, "{file}");
    }
    let unawaited =
        "exports.verify = () => { setTimeout(() => require('fs').writeFileSync('done', ''), 200); };";
    let rig = Rig::new("app.js", unawaited);
    assert_eq!(rig.result(json!({})).await, Value::Null);
    assert!(rig.file("done").exists());
}

#[tokio::test]
async fn a_node_handler_that_returns_no_promise_is_neither_cut_short_nor_held_up() {
    let rig =
        Rig::new("app.js", "exports.verify = (event) => event.map(async (record) => (await record).a.b);");
    assert_eq!(rig.error_type(json!([{}])).await, "TypeError");

    let busy = "setInterval(() => {}, 1000); exports.verify = (_, context) =>";
    let rig = Rig::new("app.js", &format!("{busy} 1;"));
    assert_eq!(rig.result(json!({})).await, 1);

    let rig = Rig::with("app.js", &format!("{busy} setTimeout(context.succeed, 20, 2);"), |function| {
        function.environment.insert("AWS_EXECUTION_ENV".into(), "AWS_Lambda_nodejs22.x".into());
    });
    assert_eq!(rig.result(json!({})).await, 2);
}

#[tokio::test]
async fn sdks_that_ignore_the_variables_are_led_to_the_cluster() {
    // They stand in for the SDKs, and have only what the loaders use.
    let session =
        "class Session:\n    def create_client(self, service_name, endpoint_url=None): return endpoint_url";
    let python = "import botocore.session\ndef verify(*_): return botocore.session.Session().create_client('dynamodb')";
    let node = "exports.verify = async () => require('aws-sdk/global').config.dynamodb.endpoint;";
    let cases = [
        ("app.py", python, "botocore/session.py", session),
        ("app.js", node, "node_modules/aws-sdk/global.js", "exports.config = {};"),
    ];
    for (file, code, sdk_file, sdk) in cases {
        let rig = Rig::with(file, code, |function| {
            let sdk_file = function.directory.join(sdk_file);
            std::fs::create_dir_all(sdk_file.parent().unwrap()).unwrap();
            std::fs::write(sdk_file.with_file_name("__init__.py"), "").unwrap();
            std::fs::write(sdk_file, sdk).unwrap();
            function.environment.insert("AWS_ENDPOINT_URL_DYNAMODB".into(), "http://127.0.0.1:1".into());
        });
        assert_eq!(rig.result(json!({})).await, "http://127.0.0.1:1", "{file}");
    }
}

#[tokio::test]
async fn a_handler_that_does_not_load_is_reported_at_once_and_refuses_calls_until_it_is_fixed() {
    let mut rig = Rig::new("app.py", "import missing");
    rig.line_with("does not start: ModuleNotFoundError").await;
    let answer = rig.send(json!({}), &[]).await;
    assert!(answer.status == 503 && answer.body.to_string().contains("missing"), "{answer:?}");

    std::fs::write(rig.file("app.py"), "def verify(event, context): return 1").unwrap();
    rig.host.deploy(vec![rig.function.clone()]);
    assert_eq!(rig.result(json!({})).await, 1);
}

/// Whether a process holds a lock on the file. Unlike its id, that ends with it even if nobody reaps it.
fn is_locked(file: &Path) -> bool {
    std::fs::File::open(file).unwrap().try_lock().is_err()
}

/// It leaves a grandchild that holds the file `lock`.
const FORKING: &str = "
import fcntl, os, time
def verify(event, context):
    if event:
        lock = open('lock', 'w')
        fcntl.flock(lock, fcntl.LOCK_EX)
        if os.fork() and event == 'crash':
            os._exit(3)
        print('forked')
        time.sleep(600)";

async fn until_unlocked(file: &Path) {
    let unlocked = async {
        while is_locked(file) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(PATIENCE, unlocked).await.expect("a process is left");
}

#[tokio::test]
async fn a_crash_or_a_timeout_ends_the_whole_process_group_and_fails_only_that_call() {
    let rig = Rig::with("app.py", FORKING, |function| function.timeout = Duration::from_secs(3));
    for (event, kind) in [("crash", "Runtime.ExitError"), ("hang", "Sandbox.Timedout")] {
        assert_eq!(rig.error_type(json!(event)).await, kind);
        until_unlocked(&rig.file("lock")).await;
        assert_eq!(rig.result(Value::Null).await, Value::Null);
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_slow_leak_fails_no_call_and_a_burst_fails_one() {
    let code = "
import os, time
kept = []
def verify(event, context):
    kept.append(b'x' * (event['mib'] << 20))
    time.sleep(event['secs'])
    return os.getpid()";
    let rig = Rig::with("app.py", code, |function| {
        function.memory_bytes_max = 100 << 20;
        function.concurrency = NonZeroUsize::MIN;
    });
    let mut processes = Vec::new();
    for _ in 0..10 {
        processes.push(rig.result(json!({ "mib": 15, "secs": 0.15 })).await);
    }
    processes.dedup();
    assert!((2..=3).contains(&processes.len()), "{processes:?}");
    assert_eq!(rig.error_type(json!({ "mib": 120, "secs": 600 })).await, "Runtime.OutOfMemory");
}

/// It says that it has begun, and returns how many calls it has seen under way, once the file `go` exists.
const WAITING: &str = "
import glob, os, time
def verify(event, context):
    open(f'{os.getpid()}.busy', 'w').close()
    print('began', event)
    while not os.path.exists('go'):
        time.sleep(0.01)
    most = len(glob.glob('*.busy'))
    os.remove(f'{os.getpid()}.busy')
    return most";

#[tokio::test]
async fn a_batch_that_is_sent_again_waits_for_its_first_call_although_that_caller_has_gone() {
    let mut rig = Rig::new("app.py", WAITING);
    let batch = |name| [("x-watertable-batch", name)];
    let mut calls = tokio::task::JoinSet::new();
    let first = calls.spawn(rig.send(json!("first"), &batch("a")));
    rig.line_with("began first").await;
    first.abort();
    calls.spawn(rig.send(json!("again"), &batch("a")));
    calls.spawn(rig.send(json!("other"), &batch("b")));
    assert_eq!(rig.line_with("began").await.text, "began other");
    std::fs::write(rig.file("go"), "").unwrap();
    assert_eq!(rig.line_with("began").await.text, "began again");
}

#[tokio::test]
async fn a_host_that_stops_finishes_its_calls_and_takes_no_others() {
    let mut rig = Rig::with("app.py", WAITING, |function| function.concurrency = NonZeroUsize::MIN);
    let mut calls = tokio::task::JoinSet::new();
    calls.spawn(rig.send(json!("first"), &[]));
    rig.line_with("began first").await;
    calls.spawn(rig.send(json!("second"), &[]));
    let go = rig.file("go");
    let answers = async {
        let second = calls.join_next().await.unwrap().unwrap();
        std::fs::write(go, "").unwrap();
        (second, calls.join_next().await.unwrap().unwrap())
    };
    let ((), (second, first)) = tokio::join!(rig.host.stop(), answers);
    assert!([404, 503].contains(&second.status), "{second:?}");
    assert_eq!((first.status, first.body), (200, json!(1)));
}

#[tokio::test]
async fn only_calls_of_programs_or_signed_ones_are_taken() {
    let mut rig = Rig::new("app.py", "def verify(event, context): pass");
    assert_eq!(rig.send(json!({}), &[("origin", "http://127.0.0.1:1")]).await.status, 403);

    assert_eq!(rig.send(json!({}), &[("x-watertable-cluster", "other")]).await.status, 403);

    let admission = Admission { cluster: "own".to_owned(), secret: Some("shared".to_owned()) };
    rig.router = rig.host.handle().router(admission.clone());
    let signed = |function| signature::sign(&admission.secret_of(function).unwrap(), now_ms(), b"{}");
    assert_eq!(rig.send(json!({}), &[]).await.status, 403);
    assert_eq!(rig.send(json!({}), &[(signature::HEADER, &signed("other"))]).await.status, 403);
    assert_eq!(rig.send(json!({}), &[(signature::HEADER, &signed("verify"))]).await.status, 200);
}
