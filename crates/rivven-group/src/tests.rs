//! Tests of the pure cores.

mod assignor;
mod formats;
mod model;
mod rules;
