//! Section 2: the confinement and listen addresses of this machine's daemons.

use std::net::SocketAddr;

use super::program::Role;
use super::{Daemon, Finding, Outcome};

/// Checks how `programs` run.
pub(crate) fn check(programs: &[Daemon]) -> Vec<Finding> {
    if programs.is_empty() {
        let reason = "no Icefield server or agent found on this machine; run this as root on each server and node";
        return vec![Finding::skipped("2", "Icefield's daemons on this machine are confined", reason)];
    }
    let servers = || programs.iter().filter(|program| program.role != Role::Agent);
    let named = |wrong: Vec<&Daemon>, what: &str| {
        wrong.into_iter().map(|program| format!("{} {what}", program.name())).collect::<Vec<String>>()
    };
    vec![
        Finding::new(
            "2.1",
            "Servers and git listeners run unprivileged",
            Outcome::Warn,
            named(servers().filter(|program| program.privileged).collect(), "has privileges"),
            "CapabilityBoundingSet= in its unit, or User= if the data directory belongs to that user",
        ),
        Finding::new(
            "2.2",
            "Core dumps, which contain keys, are disabled",
            Outcome::Fail,
            named(programs.iter().filter(|program| program.dumps_core).collect(), "may dump core"),
            "LimitCORE=0 in its unit",
        ),
        Finding::new(
            "2.3",
            "Servers and git listeners run in a sandbox",
            Outcome::Warn,
            named(
                servers().filter(|program| !(program.no_new_privileges && program.system_is_read_only)).collect(),
                "has system directories mounted read-write, or could gain privileges",
            ),
            "NoNewPrivileges=yes, ProtectSystem=strict and ReadWritePaths=DIRECTORY in its unit, as in nix/module.nix",
        ),
        listeners(programs),
        Finding::new(
            "2.5",
            "No service may run as root on this node",
            Outcome::Warn,
            named(programs.iter().filter(|program| allows_root(program)).collect(), "allows services to run as root"),
            "remove --allow-user root, or allow another user",
        ),
        Finding::new(
            "2.6",
            "Servers forward the audit log to an external sink",
            Outcome::Warn,
            named(
                programs
                    .iter()
                    .filter(|one| one.role == Role::Server && one.option("--audit-to").next().is_none())
                    .collect(),
                "only stores the audit log locally",
            ),
            "icefield server … --audit-to SINK",
        ),
        unknown_servers(programs),
    ]
}

/// The scheduler knows a server's node only by its name.
fn unknown_servers(programs: &[Daemon]) -> Finding {
    let names =
        |role, option| programs.iter().filter(move |one| one.role == role).flat_map(move |one| one.option(option));
    let servers: Vec<&str> = names(Role::Server, "--name").collect();
    let unknown = names(Role::Agent, "--node").filter(|node| !servers.is_empty() && !servers.contains(node));
    Finding::new(
        "2.7",
        "A node on a server has the server's name",
        Outcome::Warn,
        unknown.map(|node| format!("namespaces with isolation = \"vm\" can run on {node}, beside a server")).collect(),
        "give both one name, or the node a taint",
    )
}

fn allows_root(program: &Daemon) -> bool {
    program.role == Role::Agent && program.option("--allow-user").any(|user| matches!(user, "root" | "0"))
}

fn listeners(programs: &[Daemon]) -> Finding {
    let is_everywhere = |address: &&SocketAddr| address.ip().is_unspecified();
    let line = |program: &Daemon, address: &SocketAddr| format!("{} listens on {address}", program.name());
    let details = programs
        .iter()
        .flat_map(|program| program.listens.iter().filter(is_everywhere).map(move |address| line(program, address)));
    Finding::new(
        "2.4",
        "Servers and agents listen on one address, not on every interface",
        Outcome::Warn,
        details.collect(),
        "pass a specific address to --listen",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_weakness_names_its_daemon() {
        let good = Daemon::sample(Role::Server, &["server", "--audit-to", "syslog"]);
        assert!(check(std::slice::from_ref(&good)).iter().all(|one| one.outcome == Outcome::Pass));
        let bare = Daemon {
            privileged: true,
            dumps_core: true,
            no_new_privileges: false,
            listens: ["0.0.0.0:7700".parse().unwrap()].into(),
            arguments: ["server", "--name", "s1"].map(Into::into).into(),
            ..good.clone()
        };
        let open =
            Daemon::sample(Role::Agent, &["agent", "--node", "n1", "--allow-user", "postgres", "--allow-user=root"]);
        let findings = check(&[good.clone(), bare.clone(), open]);
        assert!(findings.iter().all(|one| one.outcome != Outcome::Pass && one.details.len() == 1), "{findings:?}");
        let agent = Daemon {
            role: Role::Agent,
            arguments: vec!["agent".into()],
            dumps_core: false,
            listens: Default::default(),
            ..bare
        };
        assert!(check(&[agent]).iter().all(|one| one.outcome == Outcome::Pass), "an agent has to be root");
        assert_eq!(check(&[])[0].outcome, Outcome::Skipped);
    }
}
