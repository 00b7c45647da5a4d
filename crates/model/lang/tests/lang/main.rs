//! Tests of the language, evaluated in this process.

mod common;
mod documentation;
mod language;
mod mistakes;
mod properties;
mod scale;
