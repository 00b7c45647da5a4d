use super::hosts::label;
use super::*;
use crate::{Bytes, ClusterNetwork, Cpu, IpRange, IpRules, Objective, Port, Quota, Run, Service, StreamRoute, Unit};

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

fn route(pattern: &str, to: &str) -> Route {
    Route::new(pattern, RouteAction::Forward(vec![Backend::of(to.parse().unwrap())]))
}

fn http_unit(run: Run) -> Unit {
    Unit { ports: [(name("http"), Port::Dynamic)].into(), ..Unit::new(run, Cpu::from_millis(1), Bytes::new(64 << 20)) }
}

/// Returns a fleet with a gateway for `apps.test`, and with grants as pairs of a namespace and a host name.
fn fleet(routes: Vec<Route>, grants: &[(&str, &str)]) -> Spec {
    let mut spec = Spec::empty(name("c"));
    let gateway = Some(Arc::new(Gateway { routes, domain: Some("apps.test".into()), ..Gateway::default() }));
    spec.services.insert("public".parse().unwrap(), Service { gateway, ..Service::new(0, http_unit(Run::Gateway {})) });
    for (namespace, host) in grants {
        let quota: &mut Quota = spec.namespaces.entry(name(namespace)).or_default();
        quota.domains.insert((*host).to_owned());
    }
    spec
}

fn push(spec: Spec, stack: &str, services: &[(&str, Option<Vec<Route>>)]) -> Spec {
    let mut own = Spec::empty(name("c"));
    for (service, routes) in services {
        let service: ServiceName = service.parse().unwrap();
        let namespace = service.namespace().map(name);
        let unit = http_unit(Run::Exec { command: vec!["serve".into()] });
        own.services.insert(service, Service { namespace, routes: routes.clone(), ..Service::new(1, unit) });
    }
    spec.with_stack(Some(&stack.parse().unwrap()), own).resolve().into_spec()
}

/// Returns the pattern and the target of each effective route of the shared gateway.
fn served(spec: &Spec) -> Vec<String> {
    let line = |route: &Route| match &route.to {
        RouteAction::Forward(to) => format!("{} {}", route.pattern(), to[0].service),
        RouteAction::Page(Page { status, .. }) | RouteAction::Redirect { status, .. } => {
            format!("{} {status}", route.pattern())
        }
    };
    spec.gateway(spec.shared_gateway().unwrap()).unwrap().routes.iter().map(line).collect()
}

fn error_count(spec: &Spec, before: &Spec, stack: Option<&str>) -> usize {
    spec.newly_rejected_routes(Some(before), stack.map(|stack| stack.parse().unwrap()).as_ref()).count()
}

#[test]
fn each_stack_has_a_host_name_until_it_is_removed() {
    let stacks = [
        ("shop", "shop/web", "shop"),
        ("shop@staging", "shop-staging/web", "shop-staging"),
        ("shop/blog", "shop/blog", "shop--blog"),
        ("shop/blog@staging", "shop-staging/blog", "shop-staging--blog"),
        ("shop@eu", "shop/web", "shop--eu"),
    ];
    for (stack, service, host) in stacks {
        let spec = push(fleet(vec![], &[]), stack, &[(service, None)]);
        assert_eq!(served(&spec), [format!("{host}.apps.test/* {service}")]);
        assert_eq!(spec.clone().resolve().into_spec(), spec);
        assert_eq!(spec.clone().into_stack(None), fleet(vec![], &[]));
        assert_eq!(push(spec, stack, &[]), fleet(vec![], &[]));
    }
}

#[test]
fn labels_are_valid_and_cannot_be_spelled_by_others() {
    let long = "a".repeat(62);
    let hashed = label(&["a--b"]);
    let names = ["a", "b", "xn", "a-b", "a--b", "a---b", &long, &format!("{long}b"), &hashed];
    let pairs = names.iter().flat_map(|first| names.map(|second| vec![*first, second]));
    let mut seen = BTreeSet::new();
    for parts in pairs.chain(names.map(|only| vec![only])) {
        let label = label(&parts);
        assert!(Name::new(&label).is_ok() && label.get(2..4) != Some("--"), "{label}");
        assert!(seen.insert(label), "{parts:?}");
    }
}

#[test]
fn a_route_admits_the_gateway_unless_a_rule_restricts_it() {
    let gateway: ServiceName = "public".parse().unwrap();
    let web: ServiceName = "shop/web".parse().unwrap();
    let reads = Allow { methods: vec!["GET".into()], ..Allow::everything(gateway.clone()) };
    for (rule, expected) in [(Allow::everything(web.clone()), Permission::Everything), (reads, Permission::PerRequest)]
    {
        let mut spec = push(fleet(vec![], &[]), "shop", &[("shop/web", Some(vec![route("/*", "web")]))]);
        spec.services.get_mut(&web).unwrap().allow = vec![rule];
        let spec = spec.resolve().into_spec();
        assert_eq!(served(&spec), ["shop.apps.test/* shop/web"]);
        let permission = |port| Allow::permission(&spec.services[&web].allow, &gateway, &web, &name(port));
        assert_eq!(permission("http"), expected);
        assert_ne!(permission("admin"), Permission::Everything);
    }
}

#[test]
fn nothing_else_is_published_implicitly() {
    let intranet =
        Route { auth: Some(RouteAuth::Basic { secret: "staff".parse().unwrap() }), ..route("intranet.test", "hr/web") };
    let spec = push(fleet(vec![intranet], &[]), "hr", &[("hr/web", None)]);
    let spec = push(spec, "hr@x", &[("hr-x/web", None)]);
    let spec = push(spec, "shop", &[("shop/web", None), ("shop/api", Some(vec![]))]);
    let spec = push(spec, "bank", &[("bank/admin", None)]);
    assert_eq!(served(&spec), ["intranet.test/* hr/web"]);
}

#[test]
fn any_allowlist_of_the_fleet_keeps_the_branches_of_its_backend_private() {
    let clients = IpRules { allow: Some(vec!["10.0.0.0/8".parse().unwrap()]), deny: vec![] };
    let mut spec = fleet(vec![], &[]);
    let stream = StreamRoute { to: vec![Backend::of("bank/web".parse().unwrap())], clients: clients.clone() };
    let gateway = spec.services.values_mut().find_map(|service| service.gateway.as_mut()).unwrap();
    Arc::make_mut(gateway).streams.insert(name("tcp-8000"), stream);
    let routes = Some(vec![Route { clients, ..route("intranet.test", "hr/web") }]);
    let unit = http_unit(Run::Exec { command: vec!["serve".into()] });
    spec.services.insert("portal".parse().unwrap(), Service { routes, ..Service::new(1, unit) });

    let spec = push(spec, "hr", &[("hr/web", None)]);
    let spec = push(spec, "hr@x", &[("hr-x/web", None)]);
    let spec = push(spec, "bank@x", &[("bank-x/web", None)]);
    assert_eq!(served(&spec), ["intranet.test/* hr/web"]);
}

#[test]
fn a_team_gets_only_its_own_host_names() {
    use RouteRejection::{HostTaken, NotGranted};
    let grants =
        [("shop", "*.shop.test"), ("shop", "*.both.test"), ("shop", "*.apps.test"), ("bank", "bank.both.test")];
    let before = fleet(vec![route("ops.both.test/admin/*", "shop/web")], &grants);
    for (pattern, expected) in [
        ("www.shop.test", None),
        ("*.shop.test", None),
        ("shop.both.test", None),
        ("shop.apps.test", None),
        ("shop.test", Some(NotGranted)),
        ("a.b.shop.test", Some(NotGranted)),
        ("*.test", Some(NotGranted)),
        ("bank.both.test/login", Some(HostTaken)),
        ("ops.both.test/admin/x", Some(HostTaken)),
        ("*.both.test", Some(HostTaken)),
        ("bank.apps.test", Some(HostTaken)),
        ("*.apps.test", Some(HostTaken)),
    ] {
        let spec = push(before.clone(), "shop", &[("shop/web", Some(vec![route(pattern, "web")]))]);
        assert_eq!(spec.ingress.routes[0].rejection, expected, "{pattern}");
        assert_eq!(served(&spec).len(), 1 + usize::from(expected.is_none()), "{pattern}");
        assert_eq!(error_count(&spec, &before, Some("shop")), usize::from(expected.is_some()), "{pattern}");
    }
}

#[test]
fn a_branch_serves_the_routes_of_production_on_its_own_host_names() {
    let www = Route::new("www.shop.test", RouteAction::Redirect { url: "https://shop.test".into(), status: 308 });
    let services = [
        ("shop-x/web", Some(vec![route("shop.test", "web"), route("shop.example", "web"), www])),
        ("shop-x/api", Some(vec![route("api.shop.test", "api"), route("api.shop.test/admin/*", "api")])),
    ];
    let spec = push(fleet(vec![], &[("shop", "shop.test"), ("shop", "*.shop.test")]), "shop@x", &services);
    let expected = [
        "shop-x.apps.test/* shop-x/web",
        "shop-x--api-shop-test.apps.test/* shop-x/api",
        "shop-x--api-shop-test.apps.test/admin/* shop-x/api",
    ];
    assert_eq!(served(&spec), expected);
    assert!(spec.ingress.routes.iter().all(|route| route.rejection.is_none()));
}

#[test]
fn a_route_without_its_backend_or_login_fails_closed() {
    let login = RouteAuth::Forward { to: Backend::of("login".parse().unwrap()), path: "/".into(), headers: vec![] };
    let routes = vec![route("/*", "web"), Route { auth: Some(login), ..route("/a/*", "web") }, route("/b", "bank/db")];
    let spec = push(fleet(vec![route("old.test", "old/web")], &[]), "bank", &[("bank/db", None)]);
    let spec = push(spec, "shop", &[("shop/web", Some(routes))]);
    let expected = ["old.test/* 503", "shop.apps.test/* shop/web", "shop.apps.test/a/* 503", "shop.apps.test/b 503"];
    assert_eq!(served(&spec), expected);
}

#[test]
fn a_conflict_blocks_the_later_stack_and_a_revoked_grant_blocks_nobody() {
    let blog = [("shop/blog", Some(vec![route("shop.test", "blog")]))];
    let before = push(fleet(vec![], &[("shop", "shop.test")]), "shop/blog", &blog);
    let displaced = push(before.clone(), "shop", &[("shop/web", Some(vec![route("shop.test", "web")]))]);
    assert_eq!(error_count(&displaced, &before, Some("shop")), 1);

    let revoked = before.clone().with_stack(None, fleet(vec![], &[])).resolve().into_spec();
    assert!(served(&revoked).is_empty());
    assert_eq!(error_count(&revoked, &before, None), 0);
    assert_eq!(error_count(&revoked, &revoked, Some("shop/blog")), 0);
}

#[test]
fn an_application_deploys_without_a_shared_gateway() {
    let before = Spec::empty(name("c"));
    let spec = push(before.clone(), "shop", &[("shop/web", Some(vec![route("shop.test", "web")]))]);
    assert_eq!(spec.ingress.routes[0].rejection, Some(RouteRejection::NoGateway));
    assert_eq!(error_count(&spec, &before, Some("shop")), 0);
}

#[test]
fn an_slo_of_the_fleet_follows_a_pushed_service() {
    let objective = 99.0_f64.try_into().unwrap();
    let slo = Objective { objective, latency: None, window: Objective::MAX_WINDOW, inherited: false };
    let mut with_slo = fleet(vec![], &[]);
    with_slo.stack_objectives.insert("shop/web".parse().unwrap(), [(name("up"), slo)].into());
    let spec = push(with_slo, "shop", &[("shop/web", None)]);
    assert!(spec.services["shop/web"].objectives.contains_key("up"));
    assert!(spec.with_stack(None, fleet(vec![], &[])).resolve().services["shop/web"].objectives.is_empty());
}

#[test]
fn only_a_range_within_the_cluster_network_admits_its_addresses() {
    let clients = [
        "10.0.0.1",
        "10.63.255.255",
        "10.64.0.0",
        "10.70.1.2",
        "10.79.255.255",
        "10.80.0.0",
        "10.255.0.1",
        "2001:db8::1",
    ];
    for (range, written, expected) in [
        (None, &["10.0.0.0/8"][..], "yy---yy-"),
        (None, &["10.70.1.2/8"], "yy---yy-"),
        (None, &["0.0.0.0/0", "::/0"], "yy---yyy"),
        (None, &["10.64.0.0/11"], "-----y--"),
        (None, &["10.0.0.0/8", "10.64.0.0/12"], "yyyyyyy-"),
        (None, &["10.0.0.0/8", "10.70.1.0/24"], "yy-y-yy-"),
        (Some("10.0.0.0/16"), &["10.0.0.0/8"], "-yyyyyy-"),
        (Some("172.24.0.0/14"), &["10.0.0.0/8"], "yyyyyyy-"),
    ] {
        let ranges: Vec<IpRange> = written.iter().map(|range| range.parse().unwrap()).collect();
        let rules = IpRules { allow: Some(ranges.clone()), deny: Vec::new() };
        let restricted = |pattern| vec![Route { clients: rules.clone(), ..route(pattern, "shop/admin") }];
        let mut spec = fleet(restricted("own.test"), &[]);
        spec.network = range.map(|range| ClusterNetwork { range: range.parse().unwrap(), ..ClusterNetwork::default() });
        let gateway = Arc::make_mut(spec.services.get_mut("public").unwrap().gateway.as_mut().unwrap());
        gateway.streams.insert(name("tcp-5432"), StreamRoute { to: Vec::new(), clients: rules.clone() });
        gateway.trusted_proxies = ranges;

        let spec = push(spec, "shop", &[("shop/admin", Some(restricted("/*")))]);
        let gateway = spec.gateway(spec.shared_gateway().unwrap()).unwrap();
        let proxies = IpRules { allow: Some(gateway.trusted_proxies.clone()), deny: Vec::new() };
        for rules in
            [&gateway.routes[0].clients, &gateway.routes[1].clients, &gateway.streams["tcp-5432"].clients, &proxies]
        {
            let admitted = clients.map(|client| if rules.admit(client.parse().unwrap()) { "y" } else { "-" });
            assert_eq!(admitted.concat(), expected, "{written:?} with {range:?}");
        }
    }
}
