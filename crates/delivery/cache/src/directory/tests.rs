use super::*;

#[test]
fn a_path_whose_nar_is_gone_is_not_published() {
    let temp_dir = tempfile::tempdir().unwrap();
    let directory = Directory::open(temp_dir.path(), None).unwrap();
    let info: NarInfo = "\
StorePath: /nix/store/a14dyi2ck3gzgnlk5718pn8bcrwavq2k-top
URL: nar/199gnwhsrbwq93lv16fixrdfz5xgbsk4diha6ds17l1vqr2yfjmh.nar.xz
Compression: xz
NarHash: sha256:1392rgxszyfgnskk4mk2f81hi9xgp99z7qw582zkq7xmf9nih945
NarSize: 208
"
    .parse()
    .unwrap();
    let hash = info.path.hash();
    let waiting = directory.incoming_path("x");
    for nar in [None, Some(waiting.clone())] {
        let missing = directory.publish(&info, nar, None, &|_| true).unwrap().unwrap_err();
        assert!(missing.to_string().ends_with("upload it again"), "{missing}");
        assert!(!directory.has(hash));
    }
    fs::write(&waiting, "").unwrap();
    // If two clients send the same NAR, the second finds it in its place.
    for nar in [Some(waiting.clone()), Some(waiting), None] {
        directory.publish(&info, nar, Some(directory.incoming_path("x.ls")), &|_| true).unwrap().unwrap();
        assert!(directory.has(hash));
    }
}
