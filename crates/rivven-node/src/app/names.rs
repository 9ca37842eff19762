//! [`Names`]: finds the parts that a node would refuse for their names, without a node.

use std::collections::BTreeSet;

use rivven_cluster::{calls::CallSpec, locks, topics::TopicName};
use rivven_types::{Explanation, codes};

/// Check of the calls of a type of entity. It runs after the setup, which adds them.
pub(super) type CheckCalls = Box<dyn Fn() -> Result<(), String> + Send>;

/// Named parts of a program, in the order in which it has added them.
#[derive(Default)]
pub(super) struct Names(Vec<Part>);

pub(super) enum Part {
    Call(CallSpec),
    Entities(&'static str, CheckCalls),
    Singleton(String),
    State(String),
}

impl Names {
    pub(super) fn add(&mut self, part: Part) {
        self.0.push(part);
    }

    /// Refuses the first part that is not valid, or that is added twice.
    pub(super) fn check(&self) -> Result<(), Explanation> {
        let mut seen = BTreeSet::new();
        for part in &self.0 {
            let (kind, name) = part.title();
            if let Err(cause) = part.check() {
                let cause = format!("the {kind} {name:?} is not valid: {cause}");
                return Err(
                    Explanation::new(codes::SERVICE_INVALID, cause).with_remedy("correct the program")
                );
            }
            if !seen.insert((kind, name)) {
                let cause = format!("the {kind} {name:?} is added twice");
                let remedy = "add it once, or give each its own name";
                return Err(Explanation::new(codes::SERVICE_INVALID, cause).with_remedy(remedy));
            }
        }
        Ok(())
    }
}

impl Part {
    /// Kind and name of the part.
    fn title(&self) -> (&'static str, &str) {
        match self {
            Self::Call(spec) => ("call", spec.name),
            Self::Entities(name, _) => ("entity type", *name),
            Self::Singleton(name) => ("singleton", name.as_str()),
            Self::State(name) => ("state", name.as_str()),
        }
    }

    fn check(&self) -> Result<(), String> {
        match self {
            Self::Call(spec) => spec.check_name(),
            Self::Entities(name, check_calls) => {
                TopicName::new(name).map_err(|error| error.to_string())?;
                check_calls()
            }
            Self::Singleton(name) => locks::check_name(name).map_err(|error| error.to_string()),
            Self::State(name) => rivven_state::check_name(name),
        }
    }
}
