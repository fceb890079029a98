//! The archive in the data directory of another node.

use std::{ops::Range, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use watertable_core::model::id::{GroupId, NodeId};
use watertable_objects::{Error, Object, Objects, PAGE_OBJECTS};

use crate::node::{self, Node};

const TIMEOUT: Duration = Duration::from_secs(30);

/// A request to the archive's home.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum ObjectRequest {
    Put(String, Bytes),
    Get(String),
    List(String, String),
    Folders,
    Delete(Vec<String>),
}

/// The response to an [`ObjectRequest`]. Each request uses one member, or none.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ObjectResponse {
    content: Bytes,
    objects: Vec<Object>,
    folders: Vec<String>,
}

/// Executes a request on this node's store.
pub(crate) async fn execute(
    node: &Node,
    _: GroupId,
    request: ObjectRequest,
) -> Result<Result<ObjectResponse, Error>, node::Error> {
    if node.catalog().archive.home.is_some_and(|home| home != node.id()) {
        return Err(node::Error::unavailable("the archive is on another node"));
    }
    let mut response = ObjectResponse::default();
    let executed = async {
        let store = node.archive_store()?;
        match request {
            ObjectRequest::Put(path, content) => store.put(&path, content).await?,
            ObjectRequest::Get(path) => response.content = store.get(&path, None).await?,
            ObjectRequest::List(folder, after) => response.objects = store.list(&folder, &after).await?,
            ObjectRequest::Folders => response.folders = store.folders().await?,
            ObjectRequest::Delete(paths) => store.delete(paths).await?,
        }
        response.objects.truncate(10 * PAGE_OBJECTS);
        Ok(response)
    };
    Ok(executed.await)
}

pub(super) struct Remote {
    pub node: Node,
    pub home: NodeId,
}

impl Remote {
    async fn call(&self, request: ObjectRequest) -> Result<ObjectResponse, Error> {
        let silent =
            |_| Error::Unavailable(format!("node {}, which has the archive, does not answer", self.home));
        self.node
            .call(self.home, GroupId::CATALOG, request, Instant::now() + TIMEOUT)
            .await
            .map_err(silent)?
    }
}

#[async_trait]
impl Objects for Remote {
    async fn put(&self, path: &str, content: Bytes) -> Result<(), Error> {
        self.call(ObjectRequest::Put(path.to_owned(), content)).await.map(drop)
    }

    async fn get(&self, path: &str, range: Option<Range<u64>>) -> Result<Bytes, Error> {
        assert!(range.is_none(), "objects of the archive are read whole");
        Ok(self.call(ObjectRequest::Get(path.to_owned())).await?.content)
    }

    async fn list(&self, folder: &str, after: &str) -> Result<Vec<Object>, Error> {
        Ok(self.call(ObjectRequest::List(folder.to_owned(), after.to_owned())).await?.objects)
    }

    async fn folders(&self) -> Result<Vec<String>, Error> {
        Ok(self.call(ObjectRequest::Folders).await?.folders)
    }

    async fn delete(&self, paths: Vec<String>) -> Result<(), Error> {
        self.call(ObjectRequest::Delete(paths)).await.map(drop)
    }
}
