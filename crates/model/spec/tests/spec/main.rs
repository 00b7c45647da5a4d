//! Tests of reading and validating specs.

mod any_input;
mod schema;
mod validate;
