//! Tags of tables in the DynamoDB protocol.

use std::collections::BTreeMap;

use watertable_core::{
    catalog::{TAGS_MAX, Table},
    model::TableName,
    stream::{StreamArn, table_arn},
};
use watertable_engine::{guard::Guarded, node::Error, operations::tables};

use super::{
    items::{Response, respond},
    json::List,
    requests::{ListTagsOfResource, Tag, TagResource, UntagResource},
    shape::{
        given,
        violations::{invalid, invalid_parameter},
    },
};
use crate::aws::error::Fault;

/// Maximum tags in a page.
const TAGS_PAGE: usize = 10;

pub(super) fn tags(tags: List<Tag>) -> Result<BTreeMap<String, String>, Error> {
    let count = tags.0.len();
    let mut named = BTreeMap::new();
    for tag in tags.0 {
        let (key, value) = (given(tag.key).0.0, tag.value.map(|value| value.0.0));
        let allowed = |text: &str| {
            text.chars().all(|character| {
                character.is_alphanumeric() || character.is_whitespace() || "+-=._:/@".contains(character)
            })
        };
        if !allowed(&key) {
            return Err(invalid_parameter(&format!("The Tag Key provided is invalid, Key: {key}")));
        }
        let Some(value) = value.as_ref().filter(|value| allowed(value)) else {
            let shown = value.as_deref().unwrap_or("null");
            return Err(invalid_parameter(&format!("The Tag Value provided is invalid, Value: {shown}")));
        };
        if key.to_ascii_lowercase().starts_with("aws:") {
            return Err(invalid_parameter(&format!("Tag Key cannot be prefixed with aws:, Key: {key}")));
        }
        if named.contains_key(&key) {
            let why = format!("Duplicate Tag Keys provided as input: Duplicate Tag Key found {key}");
            return Err(invalid_parameter(&why));
        }
        named.insert(key, value.clone());
    }
    if count > TAGS_MAX {
        return Err(invalid_parameter(
            "Number of Tags exceed the current limit for the provided ResourceArn",
        ));
    }
    Ok(named)
}

/// Finds the table for its own ARN or the ARN of one of its streams.
async fn resource(caller: &Guarded, arn: &str) -> Result<Table, Fault> {
    let wrong_arn =
        |why: &str| invalid(format!("Invalid TableArn: Invalid ResourceArn provided as input: {why}: {arn}"));
    if !arn.starts_with("arn:") {
        return Err(wrong_arn("ARNs must start with 'arn:'").into());
    }
    let missing = || Error::NotFound(format!("Requested resource not found: ResourceArn: {arn} not found"));
    let name = match StreamArn::parse(arn) {
        Some(stream) => stream.table,
        None => {
            let resource = arn.splitn(6, ':').nth(5).and_then(|resource| resource.strip_prefix("table/"));
            let name = resource.filter(|name| !name.contains('/')).ok_or_else(|| wrong_arn("not a table"))?;
            let name = TableName::parse(name).map_err(|_| wrong_arn("not a table"))?;
            if table_arn(&name) != watertable_core::stream::own_arn(arn) {
                return Err(missing().into());
            }
            name
        }
    };
    match tables::find(caller, &name).await {
        Err(Error::NotFound(_)) => Err(missing().into()),
        found => Ok(found?),
    }
}

pub(super) async fn tag(caller: &Guarded, request: TagResource) -> Response {
    let set = tags(given(request.tags))?;
    let table = resource(caller, &given(request.resource).0.0).await?;
    if set.is_empty() {
        return Err(invalid_parameter("Atleast one Tag needs to be provided as Input.").into());
    }
    tables::tag(caller, table.name, set, Vec::new()).await?;
    Ok(Vec::new())
}

pub(super) async fn untag(caller: &Guarded, request: UntagResource) -> Response {
    let keys: Vec<String> = given(request.keys).0.into_iter().map(|key| key.0.0).collect();
    let table = resource(caller, &given(request.resource).0.0).await?;
    if keys.is_empty() {
        return Err(invalid_parameter("Atleast one Tag Key needs to be provided as Input.").into());
    }
    tables::tag(caller, table.name, BTreeMap::new(), keys).await?;
    Ok(Vec::new())
}

pub(super) async fn list_tags(caller: &Guarded, request: ListTagsOfResource) -> Response {
    let table = resource(caller, &given(request.resource).0.0).await?;
    let next = request.next.map(|next| next.0);
    let tags = table.options.tags.iter();
    let after: Vec<_> = tags.filter(|(key, _)| next.as_ref().is_none_or(|next| *key > next)).collect();
    let page = &after[..after.len().min(TAGS_PAGE)];
    respond(|object| {
        object.objects("Tags", page, |object, (key, value)| {
            object.text("Key", key);
            object.text("Value", value);
            Ok(())
        })?;
        if let Some((last, _)) = page.last().filter(|_| page.len() < after.len()) {
            object.text("NextToken", last);
        }
        Ok(())
    })
}
