//! Admits callers, and authorizes what their operations use.

use std::sync::{Arc, OnceLock};

use hyper::HeaderMap;
use parking_lot::{Mutex, MutexGuard};
use watertable_core::{
    access::Denial,
    access::{Detail, ItemAccess, Policy, Request, User, decide},
    catalog::FAILURE_TABLE_SUFFIX,
    catalog::archive::Importer,
    catalog::{AuditEvent, AuditOutcome, Catalog, FOLLOWER_TAG, Table},
    model::{
        TableName, TraceParent, Writer,
        id::{CallId, TableId, TriggerId},
    },
    stream::{StreamArn, own_arn, table_arn},
};
use watertable_wire::rpc::Remote;

use super::{
    Principal, Verb,
    audit::Audit,
    rules::{Rule, Scope, rule},
};
use crate::{
    feeds::Feeds,
    node::{Error, Node},
};

/// Longest client-supplied text in an audit event.
const RESOURCE_LEN_MAX: usize = 200;

/// The guard of a node. Cheap to clone.
#[derive(Clone)]
pub struct Guard {
    feeds: Feeds,
    audit: Arc<Audit>,
}

impl Guard {
    /// Starts the task that stores audit events. It runs until the node stops.
    pub fn start(feeds: Feeds) -> Self {
        let (node, audit) = (feeds.node().clone(), Arc::<Audit>::default());
        let guard = Self { feeds, audit: audit.clone() };
        guard.node().spawn("audit", async move { audit.run(&node).await });
        guard
    }

    /// The unguarded node, for the server: it accepts connections and authenticates requests.
    pub fn node(&self) -> &Node {
        self.feeds.node()
    }

    /// Begins an operation of an authenticated caller. Errors: `Denied`; `Unavailable` if it must use another node.
    pub fn admit(&self, principal: Principal, remote: Remote, operation: &str) -> Result<Guarded, Error> {
        let rule = rule(operation);
        if let Err(frozen) = self.node().ensure_not_frozen()
            && rule.needs_current_catalog()
        {
            return Err(frozen);
        }
        if let Principal::Key(id, _) = &principal {
            self.audit.record_key_use(id, &self.node().catalog(), self.node().machine_ms());
        }
        let user = || principal.name(&self.node().catalog()).to_owned();
        let draft = rule.is_audited.then(|| Mutex::new(AuditDraft { user: user(), ..AuditDraft::default() }));
        let guarded = Guarded(Arc::new(Admission {
            guard: self.clone(),
            principal,
            remote,
            rule,
            table: OnceLock::new(),
            leading: OnceLock::new(),
            trace: OnceLock::new(),
            draft,
        }));
        guarded.reauthorize().map(|()| guarded)
    }
}

/// An admitted caller and its operation. Outside this package, only `operations` lead from it to data or the catalog.
/// Cheap to clone. Each `authorize` fails with [`Error::Denied`].
#[derive(Clone)]
pub struct Guarded(Arc<Admission>);

struct Admission {
    guard: Guard,
    principal: Principal,
    remote: Remote,
    rule: &'static Rule,
    /// The first existing table that was named, for the metrics.
    table: OnceLock<TableId>,
    /// The table of a transaction's first action, as it was named.
    leading: OnceLock<String>,
    /// The trace that the request belongs to.
    trace: OnceLock<TraceParent>,
    /// Only audited operations have one.
    draft: Option<Mutex<AuditDraft>>,
}

/// The audit event of an operation in progress.
#[derive(Default)]
struct AuditDraft {
    user: String,
    /// The first table that was named, and its label if it existed then.
    table: Option<(TableName, Option<String>)>,
    /// Another resource.
    other: Option<String>,
    outcome: Option<AuditOutcome>,
}

fn policy_of(table: &Table, stream_ms: Option<u64>) -> Option<&Policy> {
    table.options.policies.get(&stream_ms).map(|put| &put.policy)
}

impl Guarded {
    pub(crate) fn node(&self) -> &Node {
        self.0.guard.node()
    }

    pub(crate) fn feeds(&self) -> &Feeds {
        &self.0.guard.feeds
    }

    /// The node's time, ms since 1970.
    pub fn now_ms(&self) -> u64 {
        self.node().now_ms()
    }

    /// The id and the name of the caller's access key, if it has one.
    pub fn key(&self) -> Option<(&str, String)> {
        let Principal::Key(id, _) = &self.0.principal else { return None };
        Some((id, self.0.principal.name(&self.node().catalog()).to_owned()))
    }

    /// Runs a task until it ends or the node stops.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.node().spawn(name, task);
    }

    /// Runs heavy work on another thread; see [`Node::offload`].
    pub async fn aside<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, Error> {
        self.node().offload(work).await
    }

    /// Waits until this node cannot serve the caller any longer, though another can. Returns the error that says so.
    pub async fn until_sent_away(&self) -> Error {
        self.node().until_frozen().await
    }

    /// Whether every node serves this caller, wherever it is.
    pub(crate) fn has_key(&self) -> bool {
        matches!(self.0.principal, Principal::Key(..) | Principal::Owner(_))
    }

    /// Checks again what [`Guard::admit`] has checked. A caller may hold back its message until it has lost the right.
    pub fn reauthorize(&self) -> Result<(), Error> {
        if self.0.rule.scope == Scope::Resources { Ok(()) } else { self.authorize_cluster() }
    }

    /// Begins another operation of the same caller. Errors: `Denied`.
    pub fn for_operation(&self, operation: &str) -> Result<Self, Error> {
        let admitted = self.0.guard.admit(self.0.principal.clone(), self.0.remote, operation)?;
        Ok(admitted.in_trace(self.0.trace.get().copied()))
    }

    /// Takes the trace from the request's `traceparent` header.
    pub fn traced_by(self, headers: &HeaderMap) -> Self {
        let header = headers.get("traceparent").and_then(|value| value.to_str().ok());
        self.in_trace(header.and_then(TraceParent::parse))
    }

    fn in_trace(self, trace: Option<TraceParent>) -> Self {
        if let Some(trace) = trace {
            self.0.trace.get_or_init(|| trace);
        }
        self
    }

    /// The caller as the records of its changes name it.
    pub(crate) fn as_writer(&self, catalog: &Catalog) -> Writer {
        let name = self.0.principal.name(catalog);
        let name = &name[..name.floor_char_boundary(Writer::NAME_BYTES_MAX)];
        Writer { name: name.to_owned(), traceparent: self.0.trace.get().copied() }
    }

    /// The id of a call, made distinct from those of other keys: a repeated call gets the response of the first.
    pub fn scope_call_id(&self, call: CallId) -> CallId {
        if let Principal::Key(id, _) = &self.0.principal { call.of_key(id.as_bytes()) } else { call }
    }

    /// Authorizes an operation that names no resource: on `*`, or on all that it lists.
    pub(crate) fn authorize_cluster(&self) -> Result<(), Error> {
        self.check(&self.node().catalog(), self.0.rule.action, None, &|| self.0.rule.resource().to_owned())
    }

    /// Authorizes listing the backups of all tables, whatever the operation.
    pub(crate) fn authorize_listing_backups(&self) -> Result<(), Error> {
        self.check(&self.node().catalog(), rule("ListBackups").action, None, &|| "*".to_owned())
    }

    /// Authorizes creating triggers, whatever the operation.
    pub(crate) fn authorize_creating_triggers(&self) -> Result<(), Error> {
        self.check(&self.node().catalog(), rule("CreateTrigger").action, None, &|| "*".to_owned())
    }

    /// The caller as a job remembers it; `None`: it may do everything.
    pub(crate) fn importer(&self) -> Option<Importer> {
        let Admission { principal: Principal::Key(id, _), remote, .. } = &*self.0 else { return None };
        Some(Importer { key: id.clone(), source: remote.ip, is_secure: remote.is_secure })
    }

    /// Authorizes writing below a folder of a bucket.
    pub(crate) fn authorize_bucket(&self, bucket: &str, folder: &str) -> Result<(), Error> {
        let Some(key) = self.importer() else { return Ok(()) };
        crate::node::buckets::authorize_object(
            self.node(),
            &key,
            "s3:PutObject",
            bucket,
            &format!("{folder}/"),
        )
        .map_err(|why| self.deny(why))
    }

    /// Authorizes the operation on a table.
    pub(crate) fn authorize_table(&self, table: &TableName) -> Result<(), Error> {
        self.authorize_action(self.0.rule.action, table)
    }

    /// Authorizes an action other than the operation's own on a table.
    pub(crate) fn authorize_action(&self, action: &str, table: &TableName) -> Result<(), Error> {
        let catalog = self.node().catalog();
        self.set_audit_table(table);
        self.check(
            &catalog,
            action,
            self.note_table(catalog.table(table)).and_then(|it| policy_of(it, None)),
            &|| table_arn(table),
        )
    }

    /// Authorizes the operation on a backup, an export or an import of a table. The table's policy has no say in that.
    pub(crate) fn authorize_record(&self, table: &TableName, arn: &str) -> Result<(), Error> {
        self.set_audit_table(table);
        self.set_audit_resource(arn.splitn(3, '/').nth(2).unwrap_or_default().to_owned());
        self.check(&self.node().catalog(), self.0.rule.action, None, &|| own_arn(arn))
    }

    /// Authorizes the operation on a resource, as if that had this policy.
    pub(crate) fn authorize_under(&self, policy: &Policy, arn: &str) -> Result<(), Error> {
        self.check(&self.node().catalog(), self.0.rule.action, Some(policy), &|| arn.to_owned())
    }

    /// Authorizes the use of items of a table, or of one of its indexes. `access` is called only if a policy applies. If it
    /// returns `None`, this checks only that some items are allowed.
    pub(crate) fn authorize_items(
        &self,
        verb: Verb,
        table: &TableName,
        index: Option<&str>,
        access: &dyn Fn() -> Option<ItemAccess>,
    ) -> Result<(), Error> {
        let (catalog, rule) = (self.node().catalog(), self.0.rule);
        let found = self.note_table(catalog.table(table));
        let table_policy = found.and_then(|table| policy_of(table, None));
        let is_write = matches!(verb, Verb::Put | Verb::Update | Verb::Delete);
        if let Some(progress) = found.filter(|_| is_write).and_then(|it| it.options.tags.get(FOLLOWER_TAG))
            && self.0.leading.get() != Some(progress)
        {
            // Only those who may write learn that the table exists.
            self.check(&catalog, rule.action_for(verb), table_policy, &|| table_arn(table))?;
            return Err(self.deny(format!(
                "Table {table} is a read-only copy. `watertable follow promote {table}` ends that."
            )));
        }
        let Some(policies) = self.policies(&catalog, table_policy)? else { return Ok(()) };
        let arn =
            index.map_or_else(|| table_arn(table), |index| format!("{}/index/{index}", table_arn(table)));
        let access = access().map(|access| ItemAccess { enclosing: rule.enclosing(), ..access });
        self.decide(
            policies,
            rule.action_for(verb),
            &arn,
            access.as_ref().map_or(Detail::Pending, Detail::Items),
        )
    }

    /// Authorizes a search in a vector index of a table.
    pub(crate) fn authorize_search(&self, table: &TableName, index: &str) -> Result<(), Error> {
        let catalog = self.node().catalog();
        let table_policy = self.note_table(catalog.table(table)).and_then(|table| policy_of(table, None));
        let Some(policies) = self.policies(&catalog, table_policy)? else { return Ok(()) };
        let arn = format!("{}/index/{index}", table_arn(table));
        self.decide(policies, self.0.rule.action, &arn, Detail::Search)
    }

    /// Notes the table of a transaction's first action: see [`FOLLOWER_TAG`].
    pub(crate) fn lead_with(&self, table: &str) {
        self.0.leading.get_or_init(|| table.to_owned());
    }

    /// Authorizes the operation on a stream.
    pub(crate) fn authorize_stream(&self, arn: &StreamArn) -> Result<(), Error> {
        self.check_stream(&self.node().catalog(), self.0.rule.action, arn)
    }

    /// Authorizes reading all present and future streams of a table, as triggers and consumers do.
    pub(crate) fn authorize_records(&self, table: &TableName) -> Result<(), Error> {
        const ACTION: &str = "dynamodb:GetRecords";
        let catalog = self.node().catalog();
        self.set_audit_table(table);
        self.check(&catalog, ACTION, None, &|| format!("{}/stream/*", table_arn(table)))?;
        let tables = catalog.tables.values().take_while(|_| self.has_key()).filter(|it| it.name == *table);
        tables.flat_map(|table| &table.streams).try_for_each(|stream| {
            self.check_stream(
                &catalog,
                ACTION,
                &StreamArn { table: table.clone(), stream_ms: stream.stream_ms },
            )
        })
    }

    /// Authorizes the operation on a trigger.
    pub(crate) fn authorize_trigger(&self, id: TriggerId) -> Result<(), Error> {
        self.set_audit_resource(format!("trigger/{id}"));
        let arn = || format!("arn:aws:lambda:us-east-1:000000000000:event-source-mapping:{id}");
        self.check(&self.node().catalog(), self.0.rule.action, None, &arn)
    }

    fn check_stream(&self, catalog: &Catalog, action: &str, arn: &StreamArn) -> Result<(), Error> {
        self.set_audit_table(&arn.table);
        let table = self.note_table(catalog.table_of_stream(&arn.table, arn.stream_ms));
        self.check(catalog, action, table.and_then(|table| policy_of(table, Some(arn.stream_ms))), &|| {
            arn.to_string()
        })
    }

    fn check(
        &self,
        catalog: &Catalog,
        action: &str,
        resource_policy: Option<&Policy>,
        arn: &dyn Fn() -> String,
    ) -> Result<(), Error> {
        let Some(policies) = self.policies(catalog, resource_policy)? else { return Ok(()) };
        // As the root user of AWS, a key without a policy can remove a resource policy that locks everyone out.
        if policies.key_policy.is_none() && action == "dynamodb:DeleteResourcePolicy" {
            return Ok(());
        }
        self.decide(policies, action, &arn(), Detail::Nothing)
    }

    /// Checks that the caller is still authenticated. Returns the policies that apply; `None`: there are none.
    fn policies<'a>(
        &'a self,
        catalog: &'a Catalog,
        resource_policy: Option<&'a Policy>,
    ) -> Result<Option<Policies<'a>>, Error> {
        let Admission { principal, remote, rule, .. } = &*self.0;
        let is_open = remote.is_local && catalog.access_keys.is_empty();
        let (id, secret) = match principal {
            Principal::Key(id, secret) => (id, secret),
            Principal::Owner(secret) if self.node().secrets().borrow().accept(secret.as_bytes()) => {
                return Ok(None);
            }
            Principal::Owner(_) => return Err(self.deny("the secret of the cluster was rotated".to_owned())),
            Principal::Invited(token) => {
                let verified = token.verify(&self.node().secrets().borrow(), self.node().machine_ms());
                return verified.map(|()| None).map_err(|error| self.deny(error.to_string()));
            }
            Principal::Anyone if rule.scope != Scope::Access => return Ok(None),
            Principal::Local | Principal::Anyone if is_open => return Ok(None),
            Principal::Local | Principal::Anyone => {
                return Err(self.deny("this needs an access key".to_owned()));
            }
        };
        let now_ms = self.node().machine_ms();
        let key = catalog.access_keys.get(id).filter(|key| key.secrets(now_ms).any(|it| it == secret.0));
        let key = key.ok_or_else(|| self.deny(format!("the access key {id} is no longer valid")))?;
        let (user, key_policy) = (User { id, name: key.name.as_deref().unwrap_or(id) }, key.policy.as_ref());
        Ok(key_policy.or(resource_policy).map(|_| Policies { user, key_policy, resource_policy }))
    }

    fn decide(
        &self,
        policies: Policies<'_>,
        action: &str,
        resource: &str,
        detail: Detail<'_>,
    ) -> Result<(), Error> {
        let (Policies { user, key_policy, resource_policy }, remote) = (policies, self.0.remote);
        let request =
            Request { user, action, resource, source: remote.ip, is_secure: remote.is_secure, detail };
        decide(key_policy, resource_policy, &request)
            .map_err(|denial| self.deny(denial.message(&request)))?;
        // Nobody has chosen the name of an implied failure table, so no policy has been written with it in mind.
        let Some(source) = resource.strip_suffix(FAILURE_TABLE_SUFFIX) else { return Ok(()) };
        let request = Request { resource: source, ..request };
        match decide(key_policy, None, &request) {
            Err(denial @ Denial::Explicit(_)) => Err(self.deny(denial.message(&request))),
            Err(Denial::Implicit) | Ok(()) => Ok(()),
        }
    }

    fn deny(&self, message: String) -> Error {
        self.record_outcome(AuditOutcome::Denied);
        Error::Denied(message)
    }

    fn draft(&self) -> Option<MutexGuard<'_, AuditDraft>> {
        self.0.draft.as_ref().map(|draft| draft.lock())
    }

    fn note_table<'a>(&self, table: Option<&'a Table>) -> Option<&'a Table> {
        table.inspect(|table| _ = self.0.table.set(table.id))
    }

    fn set_audit_table(&self, table: &TableName) {
        if let Some(mut draft) = self.draft() {
            draft.table.get_or_insert_with(|| (table.clone(), self.0.label(table)));
        }
    }

    /// Sets the resource of the audit event: `key/backup`.
    pub fn set_audit_resource(&self, resource: String) {
        if let Some(mut draft) = self.draft() {
            draft.other = Some(resource.escape_debug().take(RESOURCE_LEN_MAX).collect());
        }
    }

    /// Sets the outcome of the audit event, unless it has one already.
    pub fn record_outcome(&self, outcome: AuditOutcome) {
        if let Some(mut draft) = self.draft() {
            draft.outcome.get_or_insert(outcome);
        }
    }

    /// Sets the outcome of an operation that goes on after the head of its response.
    pub(crate) fn replace_outcome(&self, outcome: AuditOutcome) {
        if let Some(mut draft) = self.draft() {
            draft.outcome = Some(outcome);
        }
    }

    /// As [`record_outcome`](Self::record_outcome), by the HTTP status of the response.
    pub fn record_status(&self, status: u16) {
        self.record_outcome(match status {
            ..300 => AuditOutcome::Done,
            500 => AuditOutcome::Unknown,
            _ => AuditOutcome::Rejected,
        });
    }
}

/// The policies that apply to a request.
struct Policies<'a> {
    user: User<'a>,
    key_policy: Option<&'a Policy>,
    resource_policy: Option<&'a Policy>,
}

impl Admission {
    /// The name of a table in the log; `None` if its name is secret and it does not exist.
    fn label(&self, table: &TableName) -> Option<String> {
        match self.guard.node().is_encrypted() {
            true => self.guard.node().catalog().table(table).map(|table| table.label(true)),
            false => Some(table.to_string()),
        }
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.guard.node().metrics().operations.count(self.rule.operation, self.table.get().copied());
        let Some(draft) = self.draft.take() else { return };
        let AuditDraft { user, table, other, outcome } = draft.into_inner();
        let (name, label) = table
            .map(|(name, label)| {
                (name.to_string(), label.or_else(|| self.label(&name)).unwrap_or("?".to_owned()))
            })
            .unzip();
        let resource = |table: Option<String>| {
            let parts: Vec<_> =
                table.map(|table| format!("table/{table}")).into_iter().chain(other.clone()).collect();
            parts.join(" ")
        };
        // With both, an operator can look up which table a line of the log is about.
        let name_and_label = name
            .zip(label.clone())
            .map(|(name, label)| if label.starts_with('#') { format!("{name} ({label})") } else { name });
        let event = AuditEvent {
            at_ms: self.guard.node().now_ms(),
            node: self.guard.node().id(),
            user,
            source: self.remote.ip.map(|ip| ip.to_string()).unwrap_or_default(),
            operation: self.rule.operation.to_owned(),
            resource: resource(name_and_label),
            outcome: outcome.unwrap_or_default(),
        };
        self.guard.audit.record(event, &resource(label));
    }
}
