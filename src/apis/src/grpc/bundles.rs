//! `Items.Bundle`: calls on single items that travel together. Each is authorized, done and answered as if it came alone.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures::future::join_all;
use prost::Message;
use tonic::Request;
use watertable_core::model::{
    id::CallId,
    limits::{BUNDLE_ANSWER_BYTES_MAX, BUNDLE_CALLS_MAX, BUNDLED_REQUEST_BYTES_MAX},
};
use watertable_engine::node::{Error, Share};
use watertable_wire::rpc::wire::v1::{self, BundledOperation};

use super::{error::status, face::Face};

/// What a call takes of the node's memory for requests, besides its own bytes: as much as the head of one that comes alone.
const CALL_BYTES: usize = 2 * 1024;

impl Face {
    pub(super) async fn bundle(
        &self,
        request: Request<v1::BundleRequest>,
    ) -> Result<v1::BundleResponse, Error> {
        let count = request.get_ref().calls.len();
        if count > BUNDLE_CALLS_MAX {
            return Err(Error::Invalid(format!(
                "a bundle has {count} calls, but may have {BUNDLE_CALLS_MAX}"
            )));
        }
        request.extensions().get::<Share>().map_or(Ok(()), |share| share.take(count * CALL_BYTES))?;
        let room = Room(BUNDLE_ANSWER_BYTES_MAX.into());
        let results =
            join_all(request.into_inner().calls.into_iter().map(|call| self.bundled(call, &room))).await;
        Ok(v1::BundleResponse { answers: results.into_iter().map(answer_out).collect() })
    }

    /// Does one call; returns its encoded response.
    async fn bundled(&self, call: v1::BundledCall, room: &Room) -> Result<Vec<u8>, Error> {
        let v1::BundledCall { operation, request, idempotency_key } = call;
        let id = idempotency_key.map(|key| self.node.own_call(CallId::of(&key, &[])));
        let face = |operation| self.node.admit_also(operation).map(|node| Self { node });
        // A write without room for its response is done, and its client must ask again.
        match BundledOperation::try_from(operation) {
            Ok(BundledOperation::GetItem) => {
                room.encode(&face("GetItem")?.get(decoded(request)?).await?).ok_or(Error::Overloaded)
            }
            Ok(BundledOperation::PutItem) => {
                room.encode(&face("PutItem")?.put((decoded(request)?, id)).await?).ok_or(Error::Unknown)
            }
            Ok(BundledOperation::UpdateItem) => {
                room.encode(&face("UpdateItem")?.update((decoded(request)?, id)).await?).ok_or(Error::Unknown)
            }
            Ok(BundledOperation::DeleteItem) => {
                room.encode(&face("DeleteItem")?.delete((decoded(request)?, id)).await?).ok_or(Error::Unknown)
            }
            Ok(BundledOperation::Unspecified) | Err(_) => {
                Err(Error::Invalid(format!("operation has no value {operation}")))
            }
        }
    }
}

/// The bytes that are left for the responses of a bundle.
struct Room(AtomicUsize);

impl Room {
    /// Encodes a response if it fits.
    fn encode(&self, response: &impl Message) -> Option<Vec<u8>> {
        let bytes = response.encoded_len();
        self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(bytes)).ok()?;
        Some(response.encode_to_vec())
    }
}

fn decoded<T: Message + Default>(request: Bytes) -> Result<T, Error> {
    if request.len() > BUNDLED_REQUEST_BYTES_MAX {
        let bytes = request.len();
        return Err(Error::Invalid(format!(
            "a request in a bundle has {bytes} bytes, but may have {BUNDLED_REQUEST_BYTES_MAX}"
        )));
    }
    T::decode(request).map_err(|error| Error::Invalid(format!("invalid request: {error}")))
}

fn answer_out(result: Result<Vec<u8>, Error>) -> v1::BundledAnswer {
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
