//! [`Problems`]: problems that operations of this node ran into, until they are resolved.

use std::{collections::BTreeMap, sync::Mutex};

use rivven_types::{Explain, NodeId, internal::lock};

use crate::{Problem, ProblemKind};

/// Number of problems with the same code that a status lists, so that it fits into one message.
const MAX_OF_CODE: usize = 16;

/// Problems that an operator must fix, by code or by another key.
#[derive(Debug)]
pub struct Problems<K = String> {
    node_id: NodeId,
    known: Mutex<BTreeMap<K, Problem>>,
}

impl<K: Ord> Problems<K> {
    /// Creates an empty set for the node `node_id`.
    pub const fn new(node_id: NodeId) -> Self {
        let known = Mutex::new(BTreeMap::new());
        Self { node_id, known }
    }

    /// Records or clears a problem; logs a new one.
    pub fn set(&self, key: K, problem: Option<Problem>) {
        let mut known = lock(&self.known);
        let Some(problem) = problem else {
            known.remove(&key);
            return;
        };
        if known.get(&key) != Some(&problem) {
            let Problem { code, message, .. } = &problem;
            tracing::error!(
                node_id = self.node_id,
                code,
                problem = message,
                "a problem needs an operator"
            );
            known.insert(key, problem);
        }
    }

    /// The problems, up to [`MAX_OF_CODE`] of each code.
    pub(crate) fn list(&self) -> Vec<Problem> {
        let known = lock(&self.known);
        let mut counts = BTreeMap::<&str, usize>::new();
        let mut listed = Vec::new();
        for problem in known.values() {
            let count = counts.entry(&problem.code).or_default();
            *count += 1;
            if *count <= MAX_OF_CODE {
                listed.push(problem.clone());
            }
        }
        listed
    }
}

impl Problems {
    /// Records the problem `kind` with a message that names cause and remedy, or clears it.
    pub fn note(&self, kind: ProblemKind, message: Option<String>) {
        self.set(
            kind.code().to_owned(),
            message.map(|message| Problem::new(kind, message)),
        );
    }

    /// Records an error that keeps the node from taking part, under the code of that error.
    pub fn note_error(&self, error: &impl Explain) {
        let problem = Problem::from(error.explain());
        self.set(problem.code.clone(), Some(problem));
    }

    /// Whether a problem of `kind` is recorded.
    pub fn has(&self, kind: ProblemKind) -> bool {
        lock(&self.known).contains_key(kind.code())
    }

    /// Message of the problem of `kind`, if one is recorded.
    pub fn message(&self, kind: ProblemKind) -> Option<String> {
        Some(lock(&self.known).get(kind.code())?.message.clone())
    }

    /// Whether a recorded problem explains one of `kind`.
    pub(crate) fn explains(&self, kind: ProblemKind) -> bool {
        let known = lock(&self.known);
        let mut kinds = known.values().filter_map(Problem::kind);
        kinds.any(|cause| cause.explains(kind))
    }
}
