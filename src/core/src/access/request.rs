//! What policies can know about a request.

use core::net::IpAddr;

/// The holder of an access key.
#[derive(Clone, Copy, Debug)]
pub struct User<'a> {
    /// The id of the key: `aws:userid`.
    pub id: &'a str,
    /// The name of the key, or its id if it has no name: `aws:username`.
    pub name: &'a str,
}

impl User<'_> {
    /// Its ARN, as that of a user of IAM.
    pub(crate) fn arn(&self) -> String {
        format!("arn:aws:iam::000000000000:user/{}", self.name)
    }
}

/// One action on one resource.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// Who asks.
    pub user: User<'a>,
    /// The action, with its service: `dynamodb:GetItem`.
    pub action: &'a str,
    /// The ARN of the resource; `*` if the action has none.
    pub resource: &'a str,
    /// The client's address: `aws:SourceIp`.
    pub source: Option<IpAddr>,
    /// Whether the connection has TLS: `aws:SecureTransport`.
    pub is_secure: bool,
    /// What it does with items.
    pub detail: Detail<'a>,
}

/// What is known about the items of a request.
#[derive(Clone, Copy, Debug)]
pub enum Detail<'a> {
    /// The action is not about items.
    Nothing,
    /// Not known before the table is. Conditions on items count in favour of the request, which is evaluated again later.
    Pending,
    /// Known.
    Items(&'a ItemAccess),
    /// A vector search, which may return any item and attribute. Conditions that limit those count against the request.
    Search,
}

/// What a request does with items. Source: Amazon DynamoDB Developer Guide, "Using IAM policy conditions for fine-grained
/// access control".
#[derive(Clone, Debug, Default)]
pub struct ItemAccess {
    /// `dynamodb:LeadingKeys`: the values of the partition key; empty for a scan.
    pub leading_keys: Vec<String>,
    /// `dynamodb:Attributes`: the top-level attributes that the request names.
    pub attributes: Vec<String>,
    /// `dynamodb:Select`, of reads.
    pub select: Option<&'static str>,
    /// `dynamodb:ReturnValues`, of writes.
    pub returns: Option<&'static str>,
    /// `dynamodb:EnclosingOperation`: the transaction that it is part of.
    pub enclosing: Option<&'static str>,
    /// `dynamodb:FullTableScan`.
    pub is_scan: bool,
}
