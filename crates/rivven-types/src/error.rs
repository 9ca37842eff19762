//! The model of errors: a [`Code`](code::Code) is a row of one table, its [`ErrorClass`](class::ErrorClass) decides how
//! callers react, and an [`Explanation`](explanation::Explanation) is one error with its code, cause and remedy.

pub(crate) mod class;
pub(crate) mod code;
pub mod codes;
mod explain;
pub(crate) mod explanation;
#[cfg(test)]
mod tests;
