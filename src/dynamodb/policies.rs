//! Resource policies in the DynamoDB protocol.

use super::items::{Answer, answer};
use super::requests::{DeleteResourcePolicy, GetResourcePolicy, PutResourcePolicy};
use super::shape::given;
use super::tables::word;
use crate::{guard::Guarded, node::Error, operations::policies::Resource};

fn revision_out(revision: Option<u64>) -> Answer {
    answer(|object| {
        if let Some(revision) = revision {
            object.text("RevisionId", &revision.to_string());
        }
        Ok(())
    })
}

pub(super) async fn put(node: &Guarded, request: PutResourcePolicy) -> Answer {
    let resource = Resource::find(node, given(request.resource).0.0).await?;
    let is_confirmed = request.is_confirmed.is_some_and(|flag| flag.0);
    revision_out(Some(
        resource.put(node, &given(request.policy).0, word(&request.expected), is_confirmed).await?,
    ))
}

pub(super) async fn get(node: &Guarded, request: GetResourcePolicy) -> Answer {
    let found = Resource::find(node, given(request.resource).0.0).await?.policy.ok_or(Error::NoPolicy)?;
    answer(|object| {
        object.text("Policy", found.policy.text());
        object.text("RevisionId", &found.revision.to_string());
        Ok(())
    })
}

pub(super) async fn delete(node: &Guarded, request: DeleteResourcePolicy) -> Answer {
    let resource = Resource::find(node, given(request.resource).0.0).await?;
    revision_out(resource.delete(node, word(&request.expected)).await?)
}
