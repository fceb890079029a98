//! A client's write of one item.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Checkpoint, ReaderId};
use crate::{
    expression::{
        ast::{Condition, Update},
        sharing::{Leaf, Leaves},
    },
    model::{Writer, id::CallId},
};

/// One write of one item. Items travel in their canonical encoding (`model::codec`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    /// The stored key, see [`stored_key`](super::stored_key).
    pub key: Bytes,
    /// What to do with the item.
    pub action: WriteAction,
    /// The condition for the write to happen.
    pub condition: Option<Condition>,
    /// Which image the response shows.
    pub returns: ReturnImage,
    /// Whether the response shows the existing item if the condition does not hold.
    #[serde(rename = "shows_rejected")]
    pub returns_item_on_failure: bool,
    /// Whether the response includes the item's size, from which capacity units are computed.
    #[serde(rename = "measures")]
    pub reports_size: bool,
    /// The call it belongs to; absent if the call will not be repeated.
    pub call: Option<CallAttempt>,
    /// Who asks for it, if the table keeps that. Since format 17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub writer: Option<Arc<Writer>>,
}

impl Write {
    /// A write without a condition or a call, whose response shows nothing.
    pub fn new(key: Bytes, action: WriteAction) -> Self {
        Self {
            key,
            action,
            condition: None,
            returns: ReturnImage::Nothing,
            returns_item_on_failure: false,
            reports_size: false,
            call: None,
            writer: None,
        }
    }

    /// Whether its response may hold an item.
    pub fn may_return_item(&self) -> bool {
        self.returns != ReturnImage::Nothing || self.returns_item_on_failure
    }
}

impl Leaves for Write {
    fn visit(&mut self, visit: &mut dyn FnMut(Leaf<'_>)) {
        self.condition.visit(visit);
        if let WriteAction::Update { update, .. } = &mut self.action {
            update.visit(visit);
        }
    }
}

/// The call that a write belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallAttempt {
    /// Its id: the same in every attempt.
    pub id: CallId,
    /// How long ago the first attempt was made, in milliseconds, if an earlier attempt may have succeeded; otherwise 0.
    pub tried_ms: u64,
}

impl CallAttempt {
    /// A first attempt.
    pub fn first(id: CallId) -> Self {
        Self { id, tried_ms: 0 }
    }
}

/// What to do with an item.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteAction {
    /// Create it or replace it whole.
    Put {
        /// The new item, encoded, key attributes included.
        item: Bytes,
    },
    /// Change some of its attributes. Creates it from its key if there is none, unless the update only removes.
    Update {
        /// The key attributes, encoded as an item.
        key: Bytes,
        /// The update; it changes no key attribute.
        update: Update,
        /// Whether it came as legacy parameters, for which some error messages differ.
        legacy: bool,
    },
    /// Delete it, if it exists.
    Delete,
    /// Leave it as it is: only the condition counts. In transactions.
    Check,
    /// Delete it, because it has expired. Only the node itself asks for this.
    Expire,
    /// Move a reader of the partition's shards, which the key stands for ([`ReaderId::key`]). In transactions, since format 6.
    Acknowledge(ReaderId, Checkpoint),
    /// Like `Acknowledge`, but only if the reader is exactly where the acknowledged batch begins. Since format 17.
    AcknowledgeNext {
        /// The reader.
        reader: ReaderId,
        /// The [`Checkpoint::number`] that must be stored: that of the batch before.
        after: u64,
        /// Where the reader is to be.
        to: Checkpoint,
    },
}

/// Which image of the item the response to a write shows. DynamoDB's `ReturnValues`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReturnImage {
    /// No image.
    #[default]
    Nothing,
    /// The item before the write.
    AllOld,
    /// The attributes that an update touched, before it.
    UpdatedOld,
    /// The item after the write.
    AllNew,
    /// The attributes that an update touched, after it.
    UpdatedNew,
}

impl ReturnImage {
    /// Whether it shows attributes of the item before the write.
    pub(crate) fn shows_old(self) -> bool {
        match self {
            Self::AllOld | Self::UpdatedOld => true,
            Self::Nothing | Self::AllNew | Self::UpdatedNew => false,
        }
    }
}
