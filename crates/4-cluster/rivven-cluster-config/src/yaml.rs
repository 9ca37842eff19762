//! Values of a YAML document, with their positions, and the remedies for values of the wrong type.

pub(super) mod document;
mod remedies;
mod syntax;
mod types;
pub(super) mod value;
