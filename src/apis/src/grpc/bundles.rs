//! `Items.Bundle`: calls on single items that travel together. Each is authorized and executed as if it came alone.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures::future::join_all;
use prost::Message;
use tonic::Request;
use watertable_core::model::{
    id::CallId,
    limits::{BUNDLE_ANSWER_BYTES_MAX, BUNDLE_CALLS_MAX, BUNDLED_REQUEST_BYTES_MAX},
};
use watertable_engine::{
    guard::Guarded,
    node::{Error, Reservation},
};
use watertable_wire::rpc::wire::v1::{self, BundledOperation};

use super::{error::status, items};

/// What a call takes of the node's memory for requests, besides its own bytes: as much as the head of one that comes alone.
const CALL_BYTES: usize = 2 * 1024;

pub(super) fn share_of<T>(request: &Request<T>) -> Option<Reservation> {
    request.extensions().get().cloned()
}

pub(super) async fn bundle(
    caller: &Guarded,
    share: Option<Reservation>,
    request: v1::BundleRequest,
) -> Result<v1::BundleResponse, Error> {
    let count = request.calls.len();
    if count > BUNDLE_CALLS_MAX {
        return Err(Error::Invalid(format!("a bundle has {count} calls, but may have {BUNDLE_CALLS_MAX}")));
    }
    share.map_or(Ok(()), |share| share.grow(count * CALL_BYTES))?;
    let budget = Budget(BUNDLE_ANSWER_BYTES_MAX.into());
    let results = join_all(request.calls.into_iter().map(|call| execute(caller, call, &budget))).await;
    Ok(v1::BundleResponse { answers: results.into_iter().map(result_out).collect() })
}

/// Does one call; returns its encoded response.
async fn execute(caller: &Guarded, call: v1::BundledCall, budget: &Budget) -> Result<Vec<u8>, Error> {
    let v1::BundledCall { operation, request, idempotency_key } = call;
    let id = idempotency_key.map(|key| caller.scope_call_id(CallId::of(&key, &[])));
    let admit = |operation| caller.for_operation(operation);
    // A write whose response does not fit has been applied, and its client must retry.
    match BundledOperation::try_from(operation) {
        Ok(BundledOperation::GetItem) => {
            budget.encode(&items::get(&admit("GetItem")?, decode(request)?).await?).ok_or(Error::Overloaded)
        }
        Ok(BundledOperation::PutItem) => {
            budget.encode(&items::put(&admit("PutItem")?, id, decode(request)?).await?).ok_or(Error::Unknown)
        }
        Ok(BundledOperation::UpdateItem) => budget
            .encode(&items::update(&admit("UpdateItem")?, id, decode(request)?).await?)
            .ok_or(Error::Unknown),
        Ok(BundledOperation::DeleteItem) => budget
            .encode(&items::delete(&admit("DeleteItem")?, id, decode(request)?).await?)
            .ok_or(Error::Unknown),
        Ok(BundledOperation::Unspecified) | Err(_) => {
            Err(Error::Invalid(format!("operation has no value {operation}")))
        }
    }
}

/// The bytes that are left for the responses of a bundle.
struct Budget(AtomicUsize);

impl Budget {
    /// Encodes a response if it fits.
    fn encode(&self, response: &impl Message) -> Option<Vec<u8>> {
        let bytes = response.encoded_len();
        self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(bytes)).ok()?;
        Some(response.encode_to_vec())
    }
}

fn decode<T: Message + Default>(request: Bytes) -> Result<T, Error> {
    if request.len() > BUNDLED_REQUEST_BYTES_MAX {
        let bytes = request.len();
        return Err(Error::Invalid(format!(
            "a request in a bundle has {bytes} bytes, but may have {BUNDLED_REQUEST_BYTES_MAX}"
        )));
    }
    T::decode(request).map_err(|error| Error::Invalid(format!("invalid request: {error}")))
}

fn result_out(result: Result<Vec<u8>, Error>) -> v1::BundledAnswer {
    match result.map_err(|error| status(&error)) {
        Ok(response) => v1::BundledAnswer { response: response.into(), ..v1::BundledAnswer::default() },
        Err(status) => v1::BundledAnswer {
            response: Bytes::new(),
            code: status.code().into(),
            message: status.message().to_owned(),
            details: Bytes::copy_from_slice(status.details()),
        },
    }
}
