use crate::narinfo::NarInfo;

/// The maximum number of signatures that a path can collect.
const MAX_SIGNATURES: usize = 64;

/// Returns the new narinfo of a published path that is uploaded again: it has the new file, all signatures, and
/// everything else as it was. Returns `None` if the upload has other contents or references, because the existing
/// signatures would not cover them.
pub(super) fn republish(published: &NarInfo, upload: NarInfo) -> Option<NarInfo> {
    if published.fingerprint() != upload.fingerprint() {
        return None;
    }
    let mut signatures = published.signatures.clone();
    for signature in upload.signatures {
        if signatures.len() < MAX_SIGNATURES && !signatures.contains(&signature) {
            signatures.push(signature);
        }
    }
    Some(NarInfo {
        url: upload.url,
        compression: upload.compression,
        file_hash: upload.file_hash,
        file_size: upload.file_size,
        signatures,
        ..published.clone()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hash::Hash;
    use crate::signature::SecretKey;

    fn info() -> NarInfo {
        "\
StorePath: /nix/store/a14dyi2ck3gzgnlk5718pn8bcrwavq2k-top
URL: nar/x.nar.xz
Compression: xz
NarHash: sha256:1392rgxszyfgnskk4mk2f81hi9xgp99z7qw582zkq7xmf9nih945
NarSize: 208
References: kmmkrxlfw7rbwdnaj9js21xg9m42q8kw-a
CA: text:sha256:1md7nfiwhigx1741y6n0cf0gcznbhhh2d6i5mkrmjhyp6f8389my
"
        .parse()
        .unwrap()
    }

    #[test]
    fn signatures_are_added_and_nothing_else_changes() {
        let [old, new] = ["old", "new"].map(|name| SecretKey::generate(name).unwrap());
        let mut published = info();
        let mut upload = info();
        published.sign(&old);
        upload.sign(&new);
        upload.url = "nar/y.nar.xz".into();
        upload.ca = None;
        let again = republish(&published, upload.clone()).unwrap();
        assert!(again.is_signed_by(&[old.public()]) && again.is_signed_by(&[new.public()]));
        assert_eq!((&again.ca, again.url.as_str()), (&published.ca, "nar/y.nar.xz"));
        assert_eq!(republish(&again, upload.clone()).unwrap(), again);
        for number in 0..MAX_SIGNATURES {
            upload.sign(&SecretKey::generate(&format!("k{number}")).unwrap());
        }
        let full = republish(&published, upload).unwrap();
        assert!(full.signatures.len() == MAX_SIGNATURES && full.is_signed_by(&[old.public()]));
    }

    #[test]
    fn signed_fields_are_immutable() {
        for change in [
            |info: &mut NarInfo| info.nar_hash = Hash::of(b""),
            |info: &mut NarInfo| info.nar_size += 1,
            |info: &mut NarInfo| info.references.clear(),
        ] {
            let mut upload = info();
            change(&mut upload);
            assert_eq!(republish(&info(), upload), None);
        }
    }
}
