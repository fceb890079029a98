//! Resource policies in the DynamoDB protocol.

use watertable_engine::{guard::Guarded, node::Error, operations::policies::Resource};

use super::{
    items::{Response, respond},
    requests::{DeleteResourcePolicy, GetResourcePolicy, PutResourcePolicy},
    shape::{given, optional_word},
};
use crate::aws::error::Fault;

fn revision_out(revision: Option<u64>) -> Response {
    respond(|object| {
        if let Some(revision) = revision {
            object.text("RevisionId", &revision.to_string());
        }
        Ok(())
    })
}

/// The response to a change of a policy. If that was not the expected one, the resource is looked up again to say why.
async fn changed(
    caller: &Guarded,
    arn: String,
    expected: Option<&str>,
    revision: Result<Option<u64>, Error>,
) -> Response {
    match revision {
        Err(Error::NoPolicy) => {
            Err(Fault::NoPolicy(Resource::find(caller, arn).await?.no_policy_message(expected)))
        }
        revision => revision_out(revision?),
    }
}

pub(super) async fn put(caller: &Guarded, request: PutResourcePolicy) -> Response {
    let (arn, expected) = (given(request.resource).0.0, optional_word(&request.expected));
    let resource = Resource::find(caller, arn.clone()).await?;
    let is_confirmed = request.is_confirmed.is_some_and(|flag| flag.0);
    let revision = resource.put(caller, &given(request.policy).0, expected, is_confirmed).await;
    changed(caller, arn, expected, revision.map(Some)).await
}

pub(super) async fn get(caller: &Guarded, request: GetResourcePolicy) -> Response {
    let resource = Resource::find(caller, given(request.resource).0.0).await?;
    let found = resource.policy.as_ref().ok_or_else(|| Fault::NoPolicy(resource.no_policy_message(None)))?;
    respond(|object| {
        object.text("Policy", found.policy.text());
        object.text("RevisionId", &found.revision.to_string());
        Ok(())
    })
}

pub(super) async fn delete(caller: &Guarded, request: DeleteResourcePolicy) -> Response {
    let (arn, expected) = (given(request.resource).0.0, optional_word(&request.expected));
    let revision = Resource::find(caller, arn.clone()).await?.delete(caller, expected).await;
    changed(caller, arn, expected, revision).await
}
