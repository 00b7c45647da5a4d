//! Custom resources, validated by a real API server against their upstream schemas and CEL rules.
//!
//! Those are not part of this repository. `ICEFIELD_CRDS` names a directory with them; see CONTRIBUTING.md.

use super::{KubernetesLab, assert_has};

#[test]
#[ignore = "needs the published CRDs in ICEFIELD_CRDS"]
fn custom_resources_pass_their_own_schemas() {
    let mut lab = KubernetesLab::start(&[]);
    lab.environment.write("icefield.star", include_str!("../../../addons/platforms/tests/everything.star"));
    lab.environment.write("app/run", "");
    for secret in ["KEY", "REGISTRY", "SITE"] {
        lab.environment.set(&format!("ICEFIELD_SECRET_{secret}"), "{}");
    }
    assert_has(&lab.expect(1, "plan --istio sidecar"), &["are Istio and the Gateway API installed"]);
    lab.install_crds();
    assert_has(&lab.expect(1, "plan"), &["--istio sidecar, ambient or off"]);
    for mode in ["sidecar", "ambient"] {
        for variant in ["-Dmtls=strict", "-Dmtls=permissive -Dtls=acme", "-Dreport=True -Dtls=self-signed"] {
            let applied = lab.expect(0, &format!("apply --yes --no-wait --istio {mode} {variant}"));
            assert!(!applied.contains("Route is SKIPPED"), "{applied}");
        }
    }
    lab.expect(0, "apply --yes --no-wait --istio off --gateway-class other");
    assert!(lab.api.list("/apis/security.istio.io/v1/authorizationpolicies").is_empty());
    let joining = lab.expect(1, "plan --istio ambient");
    assert_has(&joining, &["runs without an Istio sidecar", "permissive"]);
}
