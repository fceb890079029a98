//! A node as one caller may use it for one operation.

use std::{
    ops::Deref,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
};

use watertable_core::{
    access::{Detail, ItemAccess, Policy, Request, User, decide},
    catalog::{AuditEvent, AuditOutcome, Catalog, Table},
    model::{
        TableName,
        id::{CallId, TableId, TriggerId},
    },
    stream::{StreamArn, table_arn},
};
use watertable_wire::rpc::Remote;

use super::{
    Principal, Verb,
    audit::Audit,
    rules::{Rule, Scope, rule},
};
use crate::{feeds::Feeds, node::Error};

/// Longest text of a client in an audit event.
const RESOURCE_LEN_MAX: usize = 200;

/// The guard of a node. Cheap to clone.
#[derive(Clone)]
pub struct Guard {
    node: Feeds,
    audit: Arc<Audit>,
}

impl Deref for Guard {
    type Target = Feeds;

    fn deref(&self) -> &Feeds {
        &self.node
    }
}

impl Guard {
    /// Starts the task that stores audit events. It runs until the node stops.
    pub fn start(node: Feeds) -> Self {
        let guard = Self { node, audit: Arc::default() };
        let own = guard.clone();
        guard.spawn("audit", async move { own.audit.run(&own).await });
        guard
    }

    /// Begins an operation of an authenticated caller. Errors: `Denied`.
    pub fn admit(&self, principal: Principal, remote: Remote, operation: &str) -> Result<Guarded, Error> {
        let rule = rule(operation);
        if let Principal::Key(id, _) = &principal {
            self.audit.used(id, &self.catalog(), self.machine_ms());
        }
        let user = || principal.name(&self.catalog()).to_owned();
        let trail = rule.is_audited.then(|| Mutex::new(Trail { user: user(), ..Trail::default() }));
        let guarded = Guarded(Arc::new(Call {
            guard: self.clone(),
            principal,
            remote,
            rule,
            table: OnceLock::new(),
            trail,
        }));
        guarded.confirm().map(|()| guarded)
    }
}

/// A node, with who asks it and for which operation. Cheap to clone. Each `authorize` fails with [`Error::Denied`].
#[derive(Clone)]
pub struct Guarded(Arc<Call>);

struct Call {
    guard: Guard,
    principal: Principal,
    remote: Remote,
    rule: &'static Rule,
    /// The first existing table that was named, for the metrics.
    table: OnceLock<TableId>,
    /// Of an audited operation.
    trail: Option<Mutex<Trail>>,
}

/// What the audit event will say.
#[derive(Default)]
struct Trail {
    user: String,
    /// The first table that was named, and its label if it existed then.
    table: Option<(TableName, Option<String>)>,
    /// Another resource.
    other: Option<String>,
    outcome: Option<AuditOutcome>,
}

impl Deref for Guarded {
    type Target = Feeds;

    fn deref(&self) -> &Feeds {
        &self.0.guard
    }
}

fn policy_of(table: &Table, stream_ms: Option<u64>) -> Option<&Policy> {
    table.options.policies.get(&stream_ms).map(|put| &put.policy)
}

impl Guarded {
    /// Whether every node serves this caller, wherever it is.
    pub fn has_key(&self) -> bool {
        matches!(self.0.principal, Principal::Key(..) | Principal::Owner(_))
    }

    /// Checks again what [`Guard::admit`] has checked. A caller may hold back its message until it has lost the right.
    pub fn confirm(&self) -> Result<(), Error> {
        if self.0.rule.scope == Scope::Resources { Ok(()) } else { self.authorize_cluster() }
    }

    /// Begins another operation of the same caller. Errors: `Denied`.
    pub fn admit_also(&self, operation: &str) -> Result<Self, Error> {
        self.0.guard.admit(self.0.principal.clone(), self.0.remote, operation)
    }

    /// The id of a call, made distinct from those of other keys: a repeated call gets the answer of the first.
    pub fn own_call(&self, call: CallId) -> CallId {
        if let Principal::Key(id, _) = &self.0.principal { call.of_key(id.as_bytes()) } else { call }
    }

    /// Authorizes an operation that names no resource: on `*`, or on all that it lists.
    pub fn authorize_cluster(&self) -> Result<(), Error> {
        self.check(&self.catalog(), self.0.rule.action, None, &|| self.0.rule.resource().to_owned())
    }

    /// Authorizes the operation on a table.
    pub fn authorize_table(&self, table: &TableName) -> Result<(), Error> {
        self.authorize_action(self.0.rule.action, table)
    }

    /// Authorizes another action than the operation's own on a table.
    pub fn authorize_action(&self, action: &str, table: &TableName) -> Result<(), Error> {
        let catalog = self.catalog();
        self.concerns_table(table);
        self.check(
            &catalog,
            action,
            self.note(catalog.table(table)).and_then(|it| policy_of(it, None)),
            &|| table_arn(table),
        )
    }

    /// Authorizes the operation on a resource, as if that had this policy.
    pub fn authorize_under(&self, policy: &Policy, arn: &str) -> Result<(), Error> {
        self.check(&self.catalog(), self.0.rule.action, Some(policy), &|| arn.to_owned())
    }

    /// Authorizes the use of items of a table, or of one of its indexes. `access` is called only if a policy applies. If it
    /// returns `None`, this checks only that some items are allowed.
    pub fn authorize_items(
        &self,
        verb: Verb,
        (table, index): (&TableName, Option<&str>),
        access: &dyn Fn() -> Option<ItemAccess>,
    ) -> Result<(), Error> {
        let (catalog, rule) = (self.catalog(), self.0.rule);
        let of_table = self.note(catalog.table(table)).and_then(|table| policy_of(table, None));
        let Some(restricted) = self.restricted(&catalog, of_table)? else { return Ok(()) };
        let arn =
            index.map_or_else(|| table_arn(table), |index| format!("{}/index/{index}", table_arn(table)));
        let access = access().map(|access| ItemAccess { enclosing: rule.enclosing(), ..access });
        self.decide(
            restricted,
            rule.action_for(verb),
            &arn,
            access.as_ref().map_or(Detail::Pending, Detail::Items),
        )
    }

    /// Authorizes the operation on a stream.
    pub fn authorize_stream(&self, arn: &StreamArn) -> Result<(), Error> {
        self.check_stream(&self.catalog(), self.0.rule.action, arn)
    }

    /// Authorizes reading all present and future streams of a table, as triggers and consumers do.
    pub fn authorize_records(&self, table: &TableName) -> Result<(), Error> {
        const ACTION: &str = "dynamodb:GetRecords";
        let catalog = self.catalog();
        self.concerns_table(table);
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
    pub fn authorize_trigger(&self, id: TriggerId) -> Result<(), Error> {
        self.concerns(format!("trigger/{id}"));
        let arn = || format!("arn:aws:lambda:us-east-1:000000000000:event-source-mapping:{id}");
        self.check(&self.catalog(), self.0.rule.action, None, &arn)
    }

    fn check_stream(&self, catalog: &Catalog, action: &str, arn: &StreamArn) -> Result<(), Error> {
        self.concerns_table(&arn.table);
        let table = self.note(catalog.table_of_stream(&arn.table, arn.stream_ms));
        self.check(catalog, action, table.and_then(|table| policy_of(table, Some(arn.stream_ms))), &|| {
            arn.to_string()
        })
    }

    fn check(
        &self,
        catalog: &Catalog,
        action: &str,
        of_resource: Option<&Policy>,
        arn: &dyn Fn() -> String,
    ) -> Result<(), Error> {
        let Some(restricted) = self.restricted(catalog, of_resource)? else { return Ok(()) };
        // As the root user of AWS, a key without a policy can remove a resource policy that locks everyone out.
        if restricted.of_key.is_none() && action == "dynamodb:DeleteResourcePolicy" {
            return Ok(());
        }
        self.decide(restricted, action, &arn(), Detail::Nothing)
    }

    /// Checks that the caller is still authenticated. Returns the policies that apply; `None`: there are none.
    fn restricted<'a>(
        &'a self,
        catalog: &'a Catalog,
        of_resource: Option<&'a Policy>,
    ) -> Result<Option<Restricted<'a>>, Error> {
        let Call { principal, remote, rule, .. } = &*self.0;
        let is_open = remote.is_local && catalog.access_keys.is_empty();
        let (id, secret) = match principal {
            Principal::Key(id, secret) => (id, secret),
            Principal::Owner(secret) if self.secrets().borrow().accept(secret.as_bytes()) => return Ok(None),
            Principal::Owner(_) => return Err(self.deny("the secret of the cluster was rotated".to_owned())),
            Principal::Invited(token) => {
                let verified = token.verify(&self.secrets().borrow(), self.machine_ms());
                return verified.map(|()| None).map_err(|error| self.deny(error.to_string()));
            }
            Principal::Anyone if rule.scope != Scope::Access => return Ok(None),
            Principal::Local | Principal::Anyone if is_open => return Ok(None),
            Principal::Local | Principal::Anyone => {
                return Err(self.deny("this needs an access key".to_owned()));
            }
        };
        let key =
            catalog.access_keys.get(id).filter(|key| key.secrets(self.machine_ms()).any(|it| it == secret.0));
        let key = key.ok_or_else(|| self.deny(format!("the access key {id} is no longer valid")))?;
        let (user, of_key) = (User { id, name: key.name.as_deref().unwrap_or(id) }, key.policy.as_ref());
        Ok(of_key.or(of_resource).map(|_| Restricted { user, of_key, of_resource }))
    }

    fn decide(
        &self,
        restricted: Restricted<'_>,
        action: &str,
        resource: &str,
        detail: Detail<'_>,
    ) -> Result<(), Error> {
        let (Restricted { user, of_key, of_resource }, remote) = (restricted, self.0.remote);
        let request =
            Request { user, action, resource, source: remote.ip, is_secure: remote.is_secure, detail };
        decide(of_key, of_resource, &request).map_err(|denial| self.deny(denial.message(&request)))
    }

    fn deny(&self, why: String) -> Error {
        self.ended(AuditOutcome::Denied);
        Error::Denied(why)
    }

    fn trail(&self) -> Option<MutexGuard<'_, Trail>> {
        self.0.trail.as_ref().map(|trail| trail.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn note<'a>(&self, table: Option<&'a Table>) -> Option<&'a Table> {
        table.inspect(|table| _ = self.0.table.set(table.id))
    }

    fn concerns_table(&self, table: &TableName) {
        if let Some(mut trail) = self.trail() {
            trail.table.get_or_insert_with(|| (table.clone(), self.0.label(table)));
        }
    }

    /// Says what the operation is about, for its audit event: `key/backup`.
    pub fn concerns(&self, resource: String) {
        if let Some(mut trail) = self.trail() {
            trail.other = Some(resource.escape_debug().take(RESOURCE_LEN_MAX).collect());
        }
    }

    /// Says how the operation has ended, for its audit event. The first word counts.
    pub fn ended(&self, outcome: AuditOutcome) {
        if let Some(mut trail) = self.trail() {
            trail.outcome.get_or_insert(outcome);
        }
    }

    /// As [`ended`](Self::ended), by the HTTP status of the answer.
    pub fn answered(&self, status: u16) {
        self.ended(match status {
            ..300 => AuditOutcome::Done,
            500 => AuditOutcome::Unknown,
            _ => AuditOutcome::Rejected,
        });
    }
}

struct Restricted<'a> {
    user: User<'a>,
    of_key: Option<&'a Policy>,
    of_resource: Option<&'a Policy>,
}

impl Call {
    /// What the log calls a table; `None` if its name is secret and it does not exist.
    fn label(&self, table: &TableName) -> Option<String> {
        match self.guard.is_encrypted() {
            true => self.guard.catalog().table(table).map(|table| table.label(true)),
            false => Some(table.to_string()),
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.guard.metrics().operations.count(self.rule.operation, self.table.get().copied());
        let Some(trail) = self.trail.take() else { return };
        let Trail { user, table, other, outcome } =
            trail.into_inner().unwrap_or_else(PoisonError::into_inner);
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
        let both = name
            .zip(label.clone())
            .map(|(name, label)| if label.starts_with('#') { format!("{name} ({label})") } else { name });
        let event = AuditEvent {
            at_ms: self.guard.now_ms(),
            node: self.guard.id(),
            user,
            source: self.remote.ip.map(|ip| ip.to_string()).unwrap_or_default(),
            operation: self.rule.operation.to_owned(),
            resource: resource(both),
            outcome: outcome.unwrap_or_default(),
        };
        self.guard.audit.record(event, &resource(label));
    }
}
