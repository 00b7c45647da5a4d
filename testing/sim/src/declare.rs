use icefield_spec::{
    Base, Bytes, Condition, Cpu, Dependency, Job, Machine, Millis, Name, Node, Port, RebootPolicy, Revision, Rules,
    Run, SecretVersion, Service, Share, Spec, Spread, StandbyPolicy, StorePath, Strategy, Unit, Update, Volume, Wait,
};

use crate::rng::Rng;

/// The service that is a singleton.
const SINGLETON: &str = "only";

/// The service with a standby.
pub(crate) const LEDGER: &str = "ledger";
/// Its `max_loss`, in milliseconds. It is so low that about half of all failovers must wait.
pub(crate) const MAX_LOSS: u64 = 5_000;

/// The secrets that services use.
pub(crate) const SECRETS: [&str; 2] = ["api-key", "store-key"];

/// The bases. Nodes of the first are switched a few at a time, after one canary; nodes of the second are restarted.
pub(crate) const BASES: [&str; 2] = ["std", "edge"];

/// The parts of a spec that change during a run. No change makes an existing placement wrong, so every placement must
/// be right at any time.
#[derive(Debug, Clone)]
pub(crate) struct SpecVariant {
    /// A number that no other spec of the run has.
    number: u64,
    replicas: [u32; 3],
    versions: [String; 6],
    /// The versions of the bases' systems.
    systems: [String; 2],
    /// True if canaries wait for a confirmation.
    promotes: bool,
    /// The versions of the secrets that two of the services use, once the secrets are set.
    secrets: Option<[SecretVersion; 2]>,
}

impl SpecVariant {
    /// Returns the first variant of a run.
    pub(crate) fn first() -> Self {
        let versions = std::array::from_fn(|_| "v0".to_owned());
        let systems = std::array::from_fn(|_| "v0".to_owned());
        Self { number: 0, replicas: [2, 1, 2], versions, systems, promotes: false, secrets: None }
    }

    /// Makes a random change, and takes a new number.
    pub(crate) fn change(&mut self, number: u64, nodes: usize, rng: &mut Rng) {
        self.number = number;
        match rng.below(8) {
            0 => self.replicas[0] = rng.within(1..nodes as u64 + 1) as u32,
            1 => self.replicas[1 + rng.below(2)] = rng.within(0..3) as u32,
            2..4 => {
                let bad = ["", "", "", "", "crash", "never"][rng.below(6)];
                let service = rng.below(self.versions.len());
                self.versions[service] = format!("v{number}{bad}");
            }
            4 => self.promotes = rng.chance(500),
            5..7 => {
                let bad = ["", "", "", "bad", "stuck", "gone"][rng.below(6)];
                self.systems[rng.below(BASES.len())] = format!("v{number}{bad}");
            }
            _ => {}
        }
    }

    /// Records versions of the secrets that a client has seen. From the first call on, specs use the secrets.
    pub(crate) fn name_secrets(&mut self, versions: [SecretVersion; 2]) {
        let known = self.secrets.unwrap_or_default();
        self.secrets = Some(std::array::from_fn(|at| known[at].max(versions[at])));
    }

    /// Makes every service and system healthy. The service that may have only one replica on each node gets fewer
    /// replicas than there are nodes, because otherwise no node could be drained.
    pub(crate) fn settle(&mut self, number: u64, nodes: usize) {
        self.number = number;
        self.replicas[0] = self.replicas[0].min(nodes as u32 - 1);
        self.versions = std::array::from_fn(|_| format!("v{number}"));
        self.systems = std::array::from_fn(|_| format!("v{number}"));
        self.promotes = false;
    }

    /// Returns the spec for a cluster with this many nodes.
    pub(crate) fn spec(&self, nodes: usize) -> Spec {
        let node = |at: usize| {
            let mut machine = Machine::new(Cpu::from_millis(4_000), Bytes::new(8 << 30));
            machine.labels.insert("disk".into(), if at.is_multiple_of(2) { "ssd" } else { "hdd" }.into());
            machine.labels.insert("number".into(), self.number.to_string());
            machine.labels.insert("zone".into(), if at.is_multiple_of(2) { "a" } else { "b" }.into());
            machine.base = Some(name(BASES[usize::from(at % 3 == 2)]));
            (node_name(at), Node { address: None, machine })
        };
        let [web, api, cart] = self.replicas;
        let mut services = [
            ("web", service(web, unit(&self.versions[0], 500))),
            ("api", service(api, unit(&self.versions[1], 600))),
            (SINGLETON, service(1, unit(&self.versions[2], 500))),
            ("store", service(1, unit(&self.versions[3], 500))),
            ("cart", service(cart, unit(&self.versions[4], 100))),
            (LEDGER, service(1, unit(&self.versions[3], 100))),
        ];
        // Each service is updated in a different way, so that the invariants check the limits of every strategy.
        services[0].1.update.max_unavailable = 0;
        services[0].1.update.max_surge = 1;
        let hold = Wait::Hold(Millis::new(400));
        services[1].1.update.kind = Strategy::BlueGreen { wait: hold, keep: Millis::new(600) };
        let wait = if self.promotes { Wait::Promotion } else { hold };
        services[4].1.update.kind = Strategy::Canary { share: Share::Count(1), wait };
        services[4].1.after = vec![Dependency::Service(name("store"))];
        services[0].1.rules.spread = vec![Spread { max: Some(1), ..Spread::over("node") }];
        services[0].1.unit.ports.insert(name("http"), Port::Dynamic);
        services[1].1.rules.require.insert("disk".into(), Condition::one_of(["ssd"]));
        // These two must never get an extra replica, although the language would request one.
        services[2].1.update.prefer_surge = true;
        services[3].1.update.prefer_surge = true;
        services[2].1.unit.singleton = true;
        services[3].1.unit.volumes.insert(name("data"), Volume::default());
        services[5].1.unit.volumes.extend(["data", "log"].map(|key| (name(key), Volume::default())));
        services[5].1.unit.singleton = true;
        services[5].1.standby = Some(StandbyPolicy { max_loss: Some(Millis::new(MAX_LOSS)) });
        // An attempt that is lost with its node counts as a retry, and nodes are lost often here.
        let mut job = Job { retries: 50, backoff: Millis::new(200), ..Job::new(unit(&self.versions[5], 500)) };
        if let Some(versions) = self.secrets {
            for ((secret, service), version) in SECRETS.iter().zip([1, 3]).zip(versions) {
                let unit = &mut services[service].1.unit;
                unit.secret_env.insert("SECRET".into(), icefield_spec::SecretVariable::Plain(name(secret)));
                // The servers fill in the same versions, so the applied spec equals the proposed one.
                unit.secrets.insert(name(secret), version);
            }
            job.unit.secret_env.insert("SECRET".into(), icefield_spec::SecretVariable::Plain(name(SECRETS[0])));
            job.unit.secrets.insert(name(SECRETS[0]), versions[0]);
        }
        Spec {
            bases: std::iter::zip(BASES, self.bases()).map(|(text, base)| (name(text), base)).collect(),
            jobs: [(name("move"), job)].into(),
            nodes: (0..nodes).map(node).collect(),
            services: services.into_iter().map(|(text, service)| (name(text), service)).collect(),
            ..Spec::empty(name("simulated"))
        }
    }
}

impl SpecVariant {
    fn bases(&self) -> [Base; 2] {
        let hold = Wait::Hold(Millis::new(300));
        // Rollouts of services restart replicas meanwhile, and a node can become ready only between those restarts.
        let update = Update { healthy_for: Millis::new(400), deadline: Millis::new(6_000), ..Base::default().update() };
        let tried = Strategy::Canary { share: Share::Count(1), wait: hold };
        let switched = Update { kind: tried, max_unavailable: 2, ..update.clone() };
        // Replicas leave a node only after the rollouts of their services, so this takes longer.
        let restarted = Update { kind: Strategy::default(), deadline: Millis::new(10_000), ..update };
        let base = |at: usize, update, reboot| Base {
            system: Some(system(&self.systems[at])),
            update: Some(update),
            reboot,
            ..Base::default()
        };
        [base(0, switched, RebootPolicy::Auto), base(1, restarted, RebootPolicy::Always)]
    }
}

/// The names of the services.
pub(crate) const SERVICES: [&str; 6] = ["web", "api", SINGLETON, "store", "cart", LEDGER];

/// Returns the name of a node.
pub(crate) fn node_name(at: usize) -> Name {
    name(&format!("n{}", at + 1))
}

/// Returns the store path of a system with this version.
pub(crate) fn system(version: &str) -> StorePath {
    let digits: String = version.chars().filter(char::is_ascii_digit).collect();
    let path = format!("/nix/store/{digits:0>32}-nixos-system-{version}");
    StorePath::new(&path).expect("hard-coded paths are valid")
}

/// Returns the revision of a spec without the versions of its secrets, which servers fill in.
pub(crate) fn skeleton(spec: &Spec) -> Revision {
    let mut spec = spec.clone();
    let jobs = spec.jobs.values_mut().map(|job| &mut job.unit);
    spec.services.values_mut().map(|service| &mut service.unit).chain(jobs).for_each(|unit| unit.secrets.clear());
    spec.revision()
}

/// Returns the spec with other versions of the secrets that it uses.
pub(crate) fn with_versions(spec: &Spec, versions: [SecretVersion; 2]) -> Spec {
    let mut spec = spec.clone();
    let jobs = spec.jobs.values_mut().map(|job| &mut job.unit);
    for unit in spec.services.values_mut().map(|service| &mut service.unit).chain(jobs) {
        for (secret, version) in SECRETS.iter().zip(versions) {
            unit.secrets.entry(name(secret)).and_modify(|number| *number = version);
        }
    }
    spec
}

/// Converts a constant of this crate to a name.
pub(crate) fn name<N: std::str::FromStr<Err = icefield_spec::InvalidName>>(text: &str) -> N {
    text.parse().expect("hard-coded names are valid")
}

pub(crate) fn unit(version: &str, cpu: u64) -> Unit {
    let run = Run::Exec { command: vec!["serve".into(), version.into()] };
    Unit::new(run, Cpu::from_millis(cpu), Bytes::new(64 << 20))
}

pub(crate) fn service(replicas: u32, unit: Unit) -> Service {
    let update = Update::with_timing(Millis::new(500), Millis::new(20_000));
    Service { rules: Rules::default(), update, ..Service::new(replicas, unit) }
}
