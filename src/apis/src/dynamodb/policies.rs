//! Resource policies in the DynamoDB protocol.

use watertable_engine::{guard::Guarded, node::Error, operations::policies::Resource};

use super::{
    error::Fault,
    items::{Answer, answer},
    requests::{DeleteResourcePolicy, GetResourcePolicy, PutResourcePolicy},
    shape::given,
    tables::word,
};

fn revision_out(revision: Option<u64>) -> Answer {
    answer(|object| {
        if let Some(revision) = revision {
            object.text("RevisionId", &revision.to_string());
        }
        Ok(())
    })
}

/// The answer to a change of a policy. If that was not the expected one, the resource is looked up again to say why.
async fn changed(
    node: &Guarded,
    arn: String,
    expected: Option<&str>,
    revision: Result<Option<u64>, Error>,
) -> Answer {
    match revision {
        Err(Error::NoPolicy) => {
            Err(Fault::NoPolicy(Resource::find(node, arn).await?.why_no_policy(expected)))
        }
        revision => revision_out(revision?),
    }
}

pub(super) async fn put(node: &Guarded, request: PutResourcePolicy) -> Answer {
    let (arn, expected) = (given(request.resource).0.0, word(&request.expected));
    let resource = Resource::find(node, arn.clone()).await?;
    let is_confirmed = request.is_confirmed.is_some_and(|flag| flag.0);
    let revision = resource.put(node, &given(request.policy).0, expected, is_confirmed).await;
    changed(node, arn, expected, revision.map(Some)).await
}

pub(super) async fn get(node: &Guarded, request: GetResourcePolicy) -> Answer {
    let resource = Resource::find(node, given(request.resource).0.0).await?;
    let found = resource.policy.as_ref().ok_or_else(|| Fault::NoPolicy(resource.why_no_policy(None)))?;
    answer(|object| {
        object.text("Policy", found.policy.text());
        object.text("RevisionId", &found.revision.to_string());
        Ok(())
    })
}

pub(super) async fn delete(node: &Guarded, request: DeleteResourcePolicy) -> Answer {
    let (arn, expected) = (given(request.resource).0.0, word(&request.expected));
    let revision = Resource::find(node, arn.clone()).await?.delete(node, expected).await;
    changed(node, arn, expected, revision).await
}
