use icefield_spec::{Autoscale, Health, Name, Route, Service, Unit, Update};

use super::route::service_route;
use super::rule::rules;
use super::unit::unit;
use super::volume::{STANDBY_PARAMETER, VolumeSettings, named_volume, standby};
use super::{Function, Outcome, network, objective, rule, steering, unit};
use crate::arg::Arg;
use crate::call::Call;
use crate::component::Component;
use crate::declarations::Declared;
use crate::docs::{FunctionDoc, optional, positional, required};
use crate::report::Report;

pub(crate) static SERVICE: Function = Function {
    doc: FunctionDoc {
        name: "service",
        summary: "Declares a long-running, replicated workload.",
        parameters: &[
            positional("name", "\"web\"", "The service name: a-z, 0-9 and '-'."),
            required(
                "run",
                "exec([\"program\", \"argument\"])",
                "The program: exec(), nix(), nixos(), container() or microvm().",
            ),
            optional("replicas", "3", "1", "The number of replicas, or auto(); 0 switches it off."),
            optional(
                "daemon",
                "True",
                "False",
                "True to run one replica on every node that fits, instead of a fixed number.",
            ),
            unit::USER,
            unit::PROCESS,
            unit::CPU,
            unit::MEMORY,
            unit::MEMORY_LIMIT,
            unit::RESOURCES,
            unit::VOLUMES,
            unit::PORTS,
            optional(
                "public",
                "[\"http\"]",
                "[]",
                "Ports to expose publicly. On nodes with a public address, all other ports only accept connections from cluster \
                 nodes. A container's port is published under its own number.",
            ),
            optional(
                "routes",
                "[route(\"/*\"), route(\"shop.example.com\")]",
                "None",
                "HTTP routes on the shared gateway. If a team's stack declares none, its service web gets route(\"/*\"); [] prevents that.",
            ),
            optional(
                "backup",
                "False",
                "True",
                "False to leave its volumes out of the cluster's backups, including those of its image, unless they declare a backup.",
            ),
            STANDBY_PARAMETER,
            network::ALIASES,
            network::HEADLESS,
            network::ROUTE_UNREADY,
            network::VIRTUAL_PORTS,
            unit::ENV,
            unit::ENV_SECRETS,
            unit::FILES,
            unit::USES,
            rule::REQUIRE,
            rule::PREFERENCES,
            optional("spread", "[spread(\"zone\")]", "[]", "Labels to spread the replicas over."),
            rule::AFFINITY,
            rule::ANTI_AFFINITY,
            rule::TALKS_TO,
            rule::TOLERATE,
            optional(
                "layout",
                "\"packed\"",
                "\"balanced\"",
                "\"balanced\" spreads load evenly; \"packed\" bin-packs nodes; \"any\" has no preference.",
            ),
            optional(
                "move_cost",
                "5",
                "None",
                "Soft: the cost of moving a running replica, from 0 to 10000 points; by default a hundredth of a point.",
            ),
            optional(
                "gang",
                "True",
                "False",
                "Hard: gang scheduling; all replicas are placed at once or not at all. Add the service to its own affinity to \
                 co-locate them.",
            ),
            steering::PRIORITY,
            steering::NAMESPACE,
            optional(
                "health",
                "http(\"/\", port = \"http\")",
                "None",
                "The readiness check: http(), grpc(), tcp() or command(). A replica that fails it gets no traffic, and is not \
                 restarted. Without one, a running process is healthy.",
            ),
            optional(
                "liveness",
                "tcp(\"http\")",
                "None",
                "The liveness check: http(), grpc(), tcp() or command(). A replica that fails it is restarted.",
            ),
            optional(
                "active",
                "http(\"/primary\", port = \"http\")",
                "None",
                "A check that selects the healthy replicas that get traffic, such as the primary of a database. The others are \
                 standbys, and stay healthy.",
            ),
            optional(
                "store",
                "store(replicas = [3])",
                "None",
                "A store(), if all replicas hold copies of the same data. They then share their backups, and join and leave one at a time.",
            ),
            optional(
                "singleton",
                "True",
                "False",
                "True to run each replica at most once at any time, even if the network fails: a node that cannot \
                 renew its lease kills the replica before another node starts it.",
            ),
            optional(
                "restart",
                "\"never\"",
                "\"always\"",
                "The restart policy for replicas that exit or fail their liveness check: \"always\", \"on-failure\", \"never\", or restart() for a \
                 custom backoff and attempt limit.",
            ),
            optional(
                "update",
                "rolling(max_unavailable = 1)",
                "rolling()",
                "The strategy for rolling out changes: rolling(), canary() or blue_green().",
            ),
            optional(
                "drain",
                "\"2s\"",
                "\"2s\"",
                "The drain period: how long a replica with ports keeps running between leaving service discovery and SIGTERM. \
                 Clients may cache DNS answers for a second.",
            ),
            steering::AFTER,
            unit::STOP,
            unit::STOP_GRACE,
            objective::METRICS,
            objective::REQUEST_METRIC,
            objective::DEADLINE,
            objective::DEADLINE_FROM,
        ],
        example: "service(\"web\",\n    run = exec([\"python3\", \"-m\", \"http.server\", \"$PORT_HTTP\"]),\n    replicas = 3,\n    ports = {\"http\": dynamic()},\n    health = http(\"/\", port = \"http\"),\n)",
    },
    call: |call| {
        let name = call.field("name", |arg| arg.name());
        let (mut unit, VolumeSettings { named, backups, standbys }) = unit(call);
        let daemon = call.field_or("daemon", false, |arg| arg.flag());
        let update = update_strategy(call, &unit);
        let (replicas, autoscale) = replicas(call, daemon);
        if autoscale.as_ref().is_some_and(|auto| auto.idle.is_some()) && unit.health.is_none() {
            unit.health = wake_check(&unit);
        }
        let routes = call.field("routes", |arg| arg.items(|item| service_route(item, name.as_ref()?)));
        unit.route_check =
            name.as_ref().zip(routes.as_deref()).and_then(|(name, routes)| route_check(name, &unit, routes));
        let service = Service {
            autoscale,
            daemon,
            namespace: steering::namespace(call),
            priority: steering::priority(call),
            rules: rules(call),
            update,
            after: steering::dependencies(call),
            backups,
            skips_backups: !call.field_or("backup", true, |arg| arg.flag()),
            standby: standbys.into_values().chain(standby(call)).reduce(icefield_spec::StandbyPolicy::and),
            named_volume: named_volume(call, named),
            metrics: objective::metrics(call),
            deadline: call.field("deadline", |arg| arg.millis()),
            deadline_from: call.field("deadline_from", |arg| arg.service_name()),
            routes,
            dns: network::service_dns(call),
            ..Service::new(replicas, unit)
        };
        call.session.declarations.borrow_mut().insert(call, name, Declared::Service(Box::new(service)));
        Outcome::Nothing
    },
};

/// Returns a check of the first port of the service `name` that one of its `routes` leads to, unless `health` checks that port.
fn route_check(name: &Name, unit: &Unit, routes: &[Route]) -> Option<Health> {
    let mut own = routes.iter().flat_map(Route::backends).filter(|backend| backend.service.name() == name.as_str());
    let port = own.find_map(|backend| backend.port_name(&unit.ports))?;
    // A standby need not listen.
    let is_covered = unit.health.as_ref().is_some_and(|own| own.probe.port() == Some(port) || unit.active.is_some());
    (!is_covered).then(|| Health::new(icefield_spec::Probe::Tcp { port: port.clone() }))
}

/// Reads the number of replicas. Reports a number that is given for a daemon, which has none.
fn replicas(call: &mut Call<'_, '_>, daemon: bool) -> (u32, Option<Autoscale>) {
    let given = call.field("replicas", |arg| match arg.is_component() {
        true => super::auto::replicas(arg).map(|auto| (auto.min, Some(auto))),
        false => Some((arg.integer(0, i64::from(Service::MAX_REPLICAS))?, None)),
    });
    if !daemon {
        return given.unwrap_or((1, None));
    }
    if given.is_some() {
        let step = call.step("replicas");
        let message = "a daemon runs once on every eligible node, so it cannot set replicas";
        call.session.report(Report::new(call.location(step), message).help("remove one of the two".to_owned()));
    }
    (0, None)
}

/// Returns the default health check of a service that scales to zero. Without one, each wake would wait for the minimum uptime.
fn wake_check(unit: &Unit) -> Option<Health> {
    // An image may bring its own check.
    if unit.run.is_sandboxed() {
        return None;
    }
    let (port, _) = unit.ports.get_key_value("http")?;
    Some(Health::new(icefield_spec::Probe::Tcp { port: port.clone() }))
}

/// Reads the update strategy of a service. A deadline that is not declared follows from the times that `unit` needs.
fn update_strategy(call: &mut Call<'_, '_>, unit: &Unit) -> Update {
    let (update, has_deadline) =
        call.field_or("update", (Update { prefer_surge: true, ..Update::default() }, false), update);
    if !has_deadline {
        return Update { deadline: update.deadline_for(unit), ..update };
    }
    let grace = unit.startup_grace();
    // The default grace says nothing about the service.
    if grace > update.deadline && grace != Health::default_grace() {
        let message = format!(
            "the update's deadline ({}) is shorter than the health check's grace ({grace}), so a slow start would fail",
            update.deadline
        );
        let help =
            "set deadline longer than the health check's grace, or omit deadline to have it computed automatically"
                .to_owned();
        call.session.report(Report::new(call.location(call.step("update")), message).help(help));
    }
    update
}

/// Reads an update strategy. The second value is true if its deadline was declared.
pub(super) fn update(arg: &Arg<'_, '_>) -> Option<(Update, bool)> {
    arg.component("a call to rolling(), canary() or blue_green()", |component| match component {
        Component::Update { update, has_deadline } => Some((update, has_deadline)),
        _ => None,
    })
}
