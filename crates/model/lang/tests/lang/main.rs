//! Tests of the language, evaluated in this process.

mod common;
mod documentation;
mod language;
mod errors;
mod properties;
mod scale;
