//! Authorizes what exports and imports do with buckets. An import is authorized while it runs: only then are its objects known.

use watertable_core::{
    access::{Detail, ItemAccess, Policy, Request, User, decide, decide_for_bucket},
    catalog::{Catalog, archive::Importer},
    model::TableName,
    stream::table_arn,
};

use super::Node;

/// The ARN of an object, in a bucket by the name that the nodes have for it.
fn object_arn(bucket: &str, path: &str) -> String {
    format!("arn:aws:s3:::{bucket}/{path}")
}

/// A request in the name of a key, and the key's policy. Errors: the key is gone.
fn request<'a>(
    catalog: &'a Catalog,
    Importer { key: id, source, is_secure }: &'a Importer,
    action: &'a str,
    resource: &'a str,
) -> Result<(Request<'a>, Option<&'a Policy>), String> {
    let key = catalog.access_keys.get(id).filter(|key| !key.is_disabled);
    let key = key.ok_or_else(|| format!("the access key {id} is no longer valid"))?;
    let user = User { id, name: key.name.as_deref().unwrap_or(id) };
    let request =
        Request { user, action, resource, source: *source, is_secure: *is_secure, detail: Detail::Nothing };
    Ok((request, key.policy.as_ref()))
}

/// Errors: why a key may not do an action of S3.
pub(crate) fn authorize_object(
    node: &Node,
    key: &Importer,
    action: &str,
    bucket: &str,
    path: &str,
) -> Result<(), String> {
    let (catalog, arn) = (node.catalog(), object_arn(bucket, path));
    let (request, policy) = request(&catalog, key, action, &arn)?;
    decide_for_bucket(policy, &request).map_err(|denial| denial.message(&request))
}

/// Errors: why an import may not read an object.
pub(crate) fn authorize_import_of_object(
    node: &Node,
    importer: &Importer,
    bucket: &str,
    path: &str,
) -> Result<(), String> {
    authorize_object(node, importer, "s3:GetObject", bucket, path)
}

/// Errors: why an import may not read an export of a table; without one, of any table.
pub(crate) fn authorize_import_of_export(
    node: &Node,
    importer: &Importer,
    table: Option<&TableName>,
) -> Result<(), String> {
    let catalog = node.catalog();
    let access = ItemAccess { is_scan: true, select: Some("ALL_ATTRIBUTES"), ..ItemAccess::default() };
    let may_scan = |arn: &str, table: Option<&TableName>| {
        let (request, policy) = request(&catalog, importer, "dynamodb:Scan", arn)?;
        let request = Request { detail: Detail::Items(&access), ..request };
        let of_table =
            table.and_then(|name| catalog.table(name)?.options.policies.get(&None)).map(|put| &put.policy);
        decide(policy, of_table, &request).map_err(|denial| denial.message(&request))
    };
    match table {
        Some(name) => may_scan(&table_arn(name), table),
        // A pattern does not meet the statements that deny single tables.
        None => may_scan("arn:aws:dynamodb:us-east-1:000000000000:table/*", None)
            .and_then(|()| catalog.names.keys().try_for_each(|name| may_scan(&table_arn(name), Some(name)))),
    }
}
