use std::collections::BTreeMap;

use icefield_spec::template::{Peer, Reference, STRING_VARIABLES};
use icefield_spec::{Name, ReplicaIndex};

use super::nesting::{MAX_TAG_TOKENS, check_nesting};
use super::*;

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

fn peer(index: u32, address: &str) -> Peer {
    Peer {
        index: ReplicaIndex::new(index),
        node: name("n1"),
        address: address.into(),
        ports: BTreeMap::from([(name("raft-rpc"), 7000)]),
    }
}

fn data() -> TemplateData {
    TemplateData {
        texts: STRING_VARIABLES.iter().map(|text| ((*text).to_owned(), format!("<{text}>"))).collect(),
        index: ReplicaIndex::new(3),
        ports: BTreeMap::from([(name("raft-rpc"), 7001)]),
        volumes: BTreeMap::from([(name("data"), "/v/data".into())]),
        env: BTreeMap::from([("MODE".into(), "fast".into())]),
        secrets: BTreeMap::from([("db-password".parse().unwrap(), "hunter2".into())]),
        secret_versions: BTreeMap::from([(
            "key".parse().unwrap(),
            [(9, "old"), (10, "new")]
                .map(|(number, text)| (icefield_spec::SecretVersion::new(number), text.into()))
                .into(),
        )]),
        endpoints: BTreeMap::from([
            (name("api").into(), vec![peer(0, "10.0.0.1"), peer(1, "::1")]),
            (name("db").into(), vec![]),
        ]),
    }
}

#[test]
fn renders_all_that_a_replica_has() {
    let template = "{{ cluster }} {{ service }}/{{ index }} {{ address }}:{{ ports.raft_rpc }} {{ volumes.data }} \
                    {{ env.MODE }} {{ secrets.db_password }}\n\
                    {% for peer in endpoints.api.raft_rpc -%}\n\
                    server {{ peer }} # {{ peer.index }} {{ peer.address }} {{ peer.port }} {{ peer.node }}\n\
                    {% endfor %}{{ endpoints.db.pg | join(\",\") }}{{ endpoints.api.raft_rpc | join(\",\") }}\n";
    let text = render(template, &data()).unwrap();
    assert_eq!(
        text,
        "<cluster> <service>/3 <address>:7001 /v/data fast hunter2\n\
         server 10.0.0.1:7000 # 0 10.0.0.1 7000 n1\nserver [::1]:7000 # 1 ::1 7000 n1\n\
         10.0.0.1:7000,[::1]:7000\n"
    );
    assert_eq!(references(template).unwrap().len(), 6);
}

#[test]
fn the_versions_of_a_secret_are_listed_oldest_first() {
    let template = "{{ secret_versions.key | tojson }}";
    assert_eq!(
        render(template, &data()).unwrap(),
        r#"[{"version": 9, "value": "old"}, {"version": 10, "value": "new"}]"#
    );
    assert_eq!(references(template).unwrap(), [Reference::SecretVersions("key".parse().unwrap())]);
}

#[test]
fn an_endpoint_of_the_replica_itself_fits_every_kind_of_address() {
    let mut data = data();
    for (address, expected) in
        [("10.0.0.1", "listen 10.0.0.1:7001;"), ("fd00::1", "listen [fd00::1]:7001;"), ("db1", "listen db1:7001;")]
    {
        data.texts.insert("address".into(), address.into());
        assert_eq!(render("listen {{ endpoint.raft_rpc }};", &data).unwrap(), expected);
    }
    assert_eq!(references("{{ endpoint.raft_rpc }}").unwrap(), [Reference::Port(name("raft-rpc"))]);
    let help = references("{{ endpoint.api.http }}").unwrap_err().help.unwrap();
    assert!(help.contains("write endpoints.api.http"), "{help}");
}

#[test]
fn services_of_other_namespaces_are_below_the_name_of_the_namespace() {
    let mut data = data();
    data.endpoints.insert("api/order-log".parse().unwrap(), vec![peer(0, "10.0.0.7")]);
    let template = "{{ endpoints.api.raft_rpc | first }} {{ endpoints.api.order_log.raft_rpc | first }}";
    assert_eq!(render(template, &data).unwrap(), "10.0.0.1:7000 10.0.0.7:7000");
    let port = name("raft-rpc");
    let service = |text: &str| Reference::Endpoints { service: text.parse().unwrap(), port: port.clone() };
    assert_eq!(references(template).unwrap(), [service("api"), service("api/order-log")]);
    let both = references("{{ endpoints.api.db }} {{ endpoints.api.db.http }}").unwrap_err();
    assert_eq!(both.message, "\"endpoints.api.db\" would be a port and also the service api/db");
}

#[test]
fn references_are_found_statically_even_in_dead_branches() {
    let template = "{% if index > 100 %}{{ secrets.key }}{% else %}{{ ports.http }}{% endif %}{% set a = 1 %}{{ a }}";
    let found = references(template).unwrap();
    assert_eq!(found, [Reference::Port(name("http")), Reference::Secret("key".parse().unwrap())]);
}

#[test]
fn errors_report_their_line() {
    let error = |template: &str| references(template).unwrap_err();
    assert_eq!(error("a\n{{ seckrets.key }}").to_string(), "line 2: unknown template variable \"seckrets\"");
    assert_eq!(error("{{ seckrets.key }}").help.unwrap(), "did you mean \"secrets\"?");
    assert!(error("{{ endpoints.api }}").to_string().contains("write it like endpoints.api.http"));
    assert!(error("{{ secrets[\"key\"] }}").to_string().contains("write it like secrets.db_password"));
    assert!(error("{% for x in %}").to_string().starts_with("line 1: "));
    assert!(error("{{ secrets.a.b }}").to_string().contains("is incomplete"));
}

#[test]
fn steps_and_output_are_bounded() {
    let loops = "{% for a in range(100000) %}{% for b in range(100000) %}{% endfor %}{% endfor %}";
    assert!(render(loops, &data()).unwrap_err().message.contains("steps"));
    let long = "{% for a in range(2000) %}".to_owned() + &"x".repeat(1000) + "{% endfor %}";
    assert!(render(&long, &data()).unwrap_err().message.contains("bytes"));
}

#[test]
fn what_would_overflow_the_stack_is_refused_unread() {
    let long = 100_000;
    for link in ["+1", ".a", "|e", " and a", "[0]", "()", " is odd", " if 1 else a"] {
        let error = references(&format!("\n{{{{ a{} }}}}", link.repeat(long))).unwrap_err();
        assert!(error.to_string().starts_with("line 2: more than 2000 tokens"), "{error}");
    }
    let branches = format!("{{% if a %}}{}{{% endif %}}", "{% elif a %}".repeat(long));
    assert!(check_nesting(&branches).unwrap_err().message.contains("200 elif"));
    check_nesting(&"{{ a.b.c }} + text - ".repeat(long)).unwrap();
    // The longest allowed chain must fit on the stack of a small thread.
    let most = format!("{{{{ a{} }}}}", "-1".repeat(MAX_TAG_TOKENS / 2 - 1));
    check_nesting(&most).unwrap();
    let read = move || references(&most).map_err(|error| error.message);
    let thread = std::thread::Builder::new().stack_size(2 << 20).spawn(read).unwrap();
    assert!(thread.join().unwrap().unwrap_err().contains("unknown template variable \"a\""));
}

#[test]
fn errors_never_leak_secrets() {
    for template in ["{{ secrets.db_password | int }}", "{{ secrets.db_password.x }}", "{{ secrets.db_password() }}"] {
        let error = format!("{:?}", render(template, &data()).unwrap_err());
        assert!(!error.contains("hunter2"), "{error}");
    }
    assert!(render("{{ debug() }}", &data()).is_err());
}
