//! Tests of the language, evaluated in this process.

mod acme;
mod common;
mod documentation;
mod errors;
mod floating_ip;
mod language;
mod library;
mod properties;
mod scale;
