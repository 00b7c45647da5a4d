//! Two teams behind one shared gateway.

use std::fs;
use std::process::Command;

use serde_json::json;

use super::Fleet;
use crate::common::secure::wait_for;
use crate::common::{Outcome, assert_has};

const GATEWAY: &str = r#"
gateway("public", domain = "apps.test", http = 8080, routes = [route("ops.test", to = "bank/web")])
slo("uptime", service = "bank/web", objective = 99)
trusted("bank", domains = ["bank.test"])
"#;

/// Declares a container `web` that responds with `text`.
fn site(text: &str, routes: &str) -> String {
    format!(
        r#"boxed("web", "echo {text} > /tmp/index.html; busybox httpd -p 80 -h /tmp", ports = {{"http": 80}},
    health = tcp("http"), drain = "0s", routes = {routes})"#
    )
}

/// Waits until the gateway's response for `[USER:PASSWORD@]HOST`, which is its body and then its status, ends with `expected`.
fn until_responds(authority: &str, expected: &str) {
    wait_for(&format!("{expected:?} from {authority}"), || {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--noproxy", "*", "--max-time", "5", "--write-out", "%{http_code}", "--connect-to"]);
        curl.arg(format!("::{}:8080", Fleet::node())).arg(format!("http://{authority}/"));
        Outcome::from(curl.output().unwrap()).stdout.ends_with(expected)
    });
}

fn set_users(fleet: &Fleet, team: &str, users: &str) {
    let environment = &fleet.cluster.environment;
    let users = fs::File::open(environment.write("users", users)).unwrap();
    let set = environment.command().args(["secret", "set", "users", "--namespace", team]).stdin(users).output();
    assert!(set.unwrap().status.success());
}

#[test]
fn teams_share_a_gateway_and_cannot_take_each_others_host_names() {
    let fleet = Fleet::start(&format!("{GATEWAY}trusted(\"shop\", domains = ['shop.test'], ports = [25])"));
    let admin = &fleet.cluster.environment;
    until_responds("ops.test", "503");
    assert_has(&admin.ok(["status"]), &["a route of public has no backend", "the fleet has an SLO for bank/web"]);

    let routes = |team| format!("[route('/*'), route('{team}.test', auth = basic_auth(secret('users')))]");
    set_users(&fleet, "bank", "bob:bank\n");
    fleet.assert_rejected(&site("shop", &routes("shop")), "users");
    set_users(&fleet, "shop", "sam:shop\n");
    fleet.submit(&site("shop", &routes("shop")));
    admin.write("branch.star", &(super::PRELUDE.to_owned() + &site("staging", "[route('shop.test')]")));
    let plan = fleet.ok("shop", &["apply", "-s", "shop@staging", "branch.star", "--yes", "--no-wait"]);
    assert_has(&plan, &["route shop-staging.apps.test/*"]);
    fleet.apply("bank", &site("bank", &routes("bank")));
    for (authority, expected) in [
        ("shop.apps.test", "shop\n200"),
        ("shop-staging.apps.test", "staging\n200"),
        ("ops.test", "bank\n200"),
        ("sam:shop@shop.test", "shop\n200"),
        ("bob:bank@bank.test", "bank\n200"),
        ("sam:shop@bank.test", "401"),
    ] {
        until_responds(authority, expected);
    }
    assert!(fleet.spec("bank")["services"]["bank/web"]["objectives"]["uptime"].is_object());
    set_users(&fleet, "shop", "sam:new\n");
    until_responds("sam:new@shop.test", "shop\n200");

    let listed = fleet.ok("shop", &["route", "list"]);
    assert_has(&listed, &["http://shop.test:8080/", "http://shop-staging.apps.test:8080/"]);
    assert!(!listed.contains("bank"), "{listed}");
    assert!(!fleet.spec("shop").to_string().contains("bank.test"));
    attack(&fleet);

    fleet.ok("shop", &["stack", "remove", "shop@staging", "--yes"]);
    until_responds("shop-staging.apps.test", "404");
    fleet.declare(GATEWAY);
    until_responds("sam:new@shop.test", "404");
    fleet.until_status_has("shop", "route-rejected");
    until_responds("bank.apps.test", "bank\n200");
    fleet.ok("bank", &["stack", "remove", "bank", "--yes"]);
    until_responds("ops.test", "503");
    until_responds("shop.apps.test", "shop\n200");
}

fn attack(fleet: &Fleet) {
    let with_routes = |routes: &str| format!("program('web', ports = {{'http': dynamic()}}, routes = {routes})");
    for host in ["bank.test/login", "bank.apps.test", "ops.test", "*.test"] {
        fleet.assert_rejected(&with_routes(&format!("[route('{host}')]")), "not granted");
    }
    fleet.assert_rejected(&with_routes("[route('/*', to = 'bank/web')]"), "outside the namespace");
    fleet.assert_rejected(&with_routes("[route('/%d' % n) for n in range(501)]"), "the limit is 500");
    fleet.assert_rejected(&with_routes("[route('/*', to = page('x' * 300000))]"), "bytes of routes");
    fleet.assert_rejected("gateway('own', domain = 'apps.test', http = 9000)", "without a namespace");
    fleet.assert_rejected("gateway('own', routes = [route('bank.test', to = page('x'))])", "namespace(ports = [80])");
    fleet.assert_rejected("boxed('web', ports = {'tls': 443}, public = ['tls'])", "namespace(ports = [443])");
    fleet.assert_rejected("program('web', ports = {'http': 8080})", "namespace(ports = [8080])");
    let mail = super::PRELUDE.to_owned() + "program('mail', ports = {'smtp': 25}, replicas = 0)";
    fleet.cluster.environment.write("mail.star", &mail);
    fleet.ok("shop", &["apply", "-s", "shop/mail", "mail.star", "--yes", "--no-wait"]);

    let forged = json!({"routes": [{"service": "shop/web", "host": "bank.test", "path": "/*"}]});
    let request = json!({"spec": {"schema": 1, "cluster": "c", "ingress": forged}, "stack": {"name": "shop"}});
    assert_has(&fleet.request("shop", "/v1/apply", Some(&request)).1, &["may declare only services"]);
}
