//! Which cluster the proxy serves, if its endpoints belong to several.
//!
//! It chooses the cluster of the most endpoints, or of the first among equals. It stays with that even while none of its
//! nodes answers. A recovered cluster replaces the one that it came from, whose nodes may come back by mistake.
//! It chooses anew when all endpoints answer for other clusters, or when most of them answer for another one, and never
//! have for this.

use std::cmp::Reverse;

use watertable_wire::rpc::continues_cluster;

/// What an endpoint has last answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// The first attempt to reach it is under way.
    Awaited,
    /// It cannot be reached, or is no node.
    Silent,
    /// It belongs to this cluster.
    Of(String),
}

/// The endpoints' answers, and the cluster that follows from them.
pub(super) struct Choice {
    answers: Vec<Answer>,
    cluster: Option<String>,
    /// Whether most endpoints have ever answered for it at the same time.
    is_confirmed: bool,
}

impl Choice {
    pub(super) fn new(endpoints: usize) -> Self {
        Self { answers: vec![Answer::Awaited; endpoints], cluster: None, is_confirmed: false }
    }

    pub(super) fn cluster(&self) -> Option<&str> {
        self.cluster.as_deref()
    }

    /// Returns whether the answer is news.
    pub(super) fn record(&mut self, at: usize, answer: Answer) -> bool {
        if self.answers[at] == answer {
            return false;
        }
        self.answers[at] = answer;
        let chosen = self.choose().map(str::to_owned);
        let is_same =
            chosen.as_deref().zip(self.cluster()).is_some_and(|(new, old)| continues_cluster(new, old));
        self.is_confirmed =
            (is_same && self.is_confirmed) || chosen.as_deref().is_some_and(|id| self.has_majority(id));
        self.cluster = chosen;
        true
    }

    /// Whether requests may go to an endpoint.
    pub(super) fn allows(&self, at: usize) -> bool {
        match &self.answers[at] {
            Answer::Awaited | Answer::Silent => false,
            Answer::Of(id) => self.cluster() == Some(id),
        }
    }

    /// The cluster of an endpoint, if it is not the chosen one.
    pub(super) fn other_cluster_at(&self, at: usize) -> Option<&str> {
        match &self.answers[at] {
            Answer::Of(id) if self.cluster().is_some_and(|chosen| chosen != id) => Some(id),
            _ => None,
        }
    }

    fn named(&self) -> impl Iterator<Item = &str> {
        self.answers.iter().filter_map(|answer| if let Answer::Of(id) = answer { Some(&**id) } else { None })
    }

    fn count(&self, id: &str) -> usize {
        self.named().filter(|other| *other == id).count()
    }

    fn has_majority(&self, id: &str) -> bool {
        2 * self.count(id) > self.answers.len()
    }

    fn choose(&self) -> Option<&str> {
        let Some(largest) = self.named().min_by_key(|id| Reverse(self.count(id))) else {
            return self.cluster();
        };
        let chosen = match self.cluster() {
            None if self.answers.contains(&Answer::Awaited) => return None,
            None => largest,
            Some(chosen)
                if !self.is_confirmed
                    && self.has_majority(largest)
                    && !continues_cluster(chosen, largest) =>
            {
                largest
            }
            Some(chosen) if self.named().count() < self.answers.len() => chosen,
            Some(chosen) if self.named().any(|id| continues_cluster(id, chosen)) => chosen,
            Some(_) => largest,
        };
        self.named().filter(|id| continues_cluster(id, chosen)).max_by_key(|id| id.len()).or(Some(chosen))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cluster after each answer of three endpoints. "-" stands for silence, and for no cluster.
    fn chosen(answers: &[(usize, &str)]) -> String {
        let mut choice = Choice::new(3);
        let after_each = answers.iter().map(|(at, id)| {
            choice.record(*at, if *id == "-" { Answer::Silent } else { Answer::Of((*id).to_owned()) });
            choice.cluster().unwrap_or("-").to_owned()
        });
        after_each.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn most_endpoints_decide_and_then_their_order() {
        assert_eq!(chosen(&[(0, "y"), (1, "x"), (2, "x")]), "- - x");
        assert_eq!(chosen(&[(2, "y"), (1, "x"), (0, "-")]), "- - x");
    }

    #[test]
    fn silence_changes_nothing_but_all_endpoints_together_do() {
        assert_eq!(chosen(&[(0, "x"), (1, "x"), (2, "y"), (0, "-"), (1, "y"), (0, "y")]), "- - x x x y");
    }

    #[test]
    fn a_majority_corrects_a_choice_that_never_had_one() {
        assert_eq!(chosen(&[(1, "-"), (2, "-"), (0, "y"), (1, "x"), (2, "x")]), "- - y y x");
    }

    #[test]
    fn a_recovered_cluster_replaces_its_ancestor_unless_that_has_all_endpoints() {
        assert_eq!(
            chosen(&[(0, "x"), (1, "x"), (2, "x"), (2, "x.1"), (2, "-"), (2, "x")]),
            "- - x x.1 x.1 x"
        );
        assert_eq!(chosen(&[(0, "x"), (1, "x"), (2, "x.1")]), "- - x.1");
    }

    #[test]
    fn only_the_chosen_cluster_gets_requests() {
        let mut choice = Choice::new(3);
        choice.record(0, Answer::Of("x".to_owned()));
        choice.record(1, Answer::Of("y".to_owned()));
        choice.record(2, Answer::Silent);
        assert_eq!([0, 1, 2].map(|at| choice.allows(at)), [true, false, false]);
        assert_eq!([0, 1, 2].map(|at| choice.other_cluster_at(at)), [None, Some("y"), None]);
    }
}
