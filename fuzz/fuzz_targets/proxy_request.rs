//! The path, host and headers of a request to a gateway.

#![cfg_attr(fuzzing, no_main)]

fn check(data: &[u8]) {
    icefield_proxy::fuzz::request(&String::from_utf8_lossy(data));
}

icefield_fuzz::target!(check);
