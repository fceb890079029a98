//! Which cluster a client belongs to: the first that answers it.
//!
//! It stays with that cluster even while none of its nodes answers, and follows it through a recovery. It takes another one
//! only when all its endpoints have answered for other clusters, as after a development server has lost its data.

use std::collections::BTreeSet;

use tonic::metadata::AsciiMetadataValue;
use watertable_wire::rpc::continues_cluster;

/// A client's cluster.
#[derive(Default)]
pub(super) struct Binding {
    cluster: Option<AsciiMetadataValue>,
    /// Whether any node has answered. What stands between it and the client may name no cluster.
    has_answer: bool,
    /// The addresses that have answered for other clusters since this one last answered.
    strangers: BTreeSet<String>,
    /// Whether the client has had a cluster before.
    had_cluster: bool,
}

impl Binding {
    /// The cluster that calls are meant for.
    pub(super) fn cluster(&self) -> Option<&AsciiMetadataValue> {
        self.cluster.as_ref()
    }

    /// Whether calls may be spread over the nodes. Before that, they could reach two clusters at once.
    pub(super) fn is_settled(&self) -> bool {
        self.has_answer
    }

    /// Whether the client has left its cluster, and has no other yet. Only a given address may then name one: any cluster may
    /// listen at an address that the former cluster has named.
    pub(super) fn has_left(&self) -> bool {
        self.had_cluster && !self.has_answer
    }

    /// Takes note of an answer. Errors: it is of another cluster; says so to people.
    pub(super) fn admit(&mut self, address: &str, named: Option<&str>) -> Result<(), String> {
        self.has_answer = true;
        let Some(named) = named else { return Ok(()) };
        match self.cluster.as_ref().and_then(|known| known.to_str().ok()) {
            Some(known) if known == named => {}
            Some(known) if !continues_cluster(named, known) => {
                self.strangers.insert(address.to_owned());
                return Err(format!(
                    "{address} belongs to cluster {named}, and this client to cluster {known}"
                ));
            }
            _ => self.cluster = named.parse().ok(),
        }
        self.strangers.clear();
        Ok(())
    }

    /// Leaves the cluster if all these addresses have answered for others.
    pub(super) fn leave_if_gone<'a>(&mut self, mut addresses: impl Iterator<Item = &'a str>) {
        if addresses.all(|address| self.strangers.contains(address)) {
            *self = Self { had_cluster: true, ..Self::default() };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether answers, each an address and a cluster, are taken by a client of the addresses a and b.
    fn taken<const N: usize>(answers: [(&str, &str); N]) -> [bool; N] {
        let mut binding = Binding::default();
        answers.map(|(address, cluster)| {
            let is_taken = binding.admit(address, Some(cluster).filter(|it| !it.is_empty())).is_ok();
            binding.leave_if_gone(["a", "b"].into_iter());
            is_taken
        })
    }

    #[test]
    fn a_client_stays_with_its_first_cluster_while_that_is_silent() {
        assert_eq!(taken([("a", "x"), ("b", "y"), ("b", "y"), ("a", "x")]), [true, false, false, true]);
    }

    #[test]
    fn it_stays_when_one_node_has_founded_another_cluster() {
        let answers = [("a", "x"), ("a", "y"), ("b", "x"), ("a", "y")];
        assert_eq!(taken(answers), [true, false, true, false]);
    }

    #[test]
    fn it_follows_a_recovery_and_never_goes_back() {
        assert_eq!(taken([("a", "x"), ("b", "x.1"), ("a", "x")]), [true, true, false]);
    }

    #[test]
    fn it_takes_another_cluster_once_all_endpoints_have_changed() {
        assert_eq!(taken([("a", "x"), ("a", "y"), ("b", "y"), ("a", "y")]), [true, false, false, true]);
    }

    #[test]
    fn a_node_that_names_no_cluster_is_taken() {
        assert_eq!(taken([("a", "x"), ("b", "")]), [true, true]);
    }
}
