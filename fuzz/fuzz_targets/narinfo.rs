//! A narinfo keeps its URL and all that is signed when the cache writes it again.

#![cfg_attr(fuzzing, no_main)]

use icefield_cache::NarInfo;

fn check(data: &[u8]) {
    let Ok(info) = String::from_utf8_lossy(data).parse::<NarInfo>() else { return };
    assert!(info.file_name().is_none_or(|name| !name.contains('/') && name != ".."));
    let served: NarInfo = info.to_string().parse().unwrap();
    assert_eq!(served.url, info.url);
    assert_eq!(served.fingerprint(), info.fingerprint());
    assert_eq!(served.signatures, info.signatures);
}

icefield_fuzz::target!(check);
