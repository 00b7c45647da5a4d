//! Any spec that parses can be stored, and validated without a panic.

#![cfg_attr(fuzzing, no_main)]

use icefield_spec::Spec;

fn check(data: &[u8]) {
    if let Some(spec) = icefield_fuzz::json_round_trip::<Spec>(data) {
        let _ = spec.validate();
    }
}

icefield_fuzz::target!(check);
