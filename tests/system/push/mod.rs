//! Deploys by `git push` and GitOps, with the real git, ssh and bubblewrap.

mod builds;
mod compose;
mod deploys;
mod gitops;
mod hostile;
mod lost_packs;
mod repositories;
mod teams;

use crate::common::assert_has;

/// Returns a config with one service that prints `version` and is healthy immediately. It is replaced in place, so its log comes from one
/// replica.
fn declaring(version: &str) -> String {
    format!(
        "service(\"web\", run = exec([\"sh\", \"-c\", \"echo {version}; exec sleep 1000\"]), cpu = \"10m\", memory = \"16MiB\",\n    \
         update = rolling(max_unavailable = 1, healthy_for = \"0s\"))\n"
    )
}

/// Returns the address at the end of a push's output.
fn address(said: &str) -> String {
    let start = said.rfind("http://").unwrap_or_else(|| panic!("no address in {said}"));
    said[start..].split_whitespace().next().unwrap().to_owned()
}
