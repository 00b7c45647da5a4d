use std::collections::BTreeMap;

use domain::base::message_builder::MessageBuilder as Builder;
use domain::base::name::Name as Domain;
use domain::rdata::AllRecordData;
use icefield_plan::Endpoint;
use icefield_spec::Name as Label;
use icefield_spec::ReplicaIndex;
use proptest::prelude::*;

use super::*;

fn label(text: &str) -> Label {
    Label::new(text).unwrap()
}

pub(crate) fn endpoint(index: u32, address: &str) -> Endpoint {
    let ports = BTreeMap::from([(label("http"), 8000 + u16::try_from(index).unwrap())]);
    Endpoint {
        index: ReplicaIndex::new(index),
        node: label("n1"),
        address: address.into(),
        ports,
        protocols: BTreeMap::new(),
        zone: None,
        weight: None,
    }
}

fn zone(replicas: u32) -> Zone {
    let mut zone = Zone::new();
    zone.set_cluster(&label("shop"));
    let all: Vec<Endpoint> = (0..replicas).map(|n| endpoint(n, &format!("10.0.{}.{}", n / 256, n % 256))).collect();
    zone.set(&"web".parse().unwrap(), &all);
    zone.set(&"six".parse().unwrap(), &[endpoint(0, "fd00::1"), endpoint(1, "10.9.9.9"), endpoint(2, "10.9.9.9")]);
    zone.set(&"idle".parse().unwrap(), &[]);
    zone.set(&"named".parse().unwrap(), &[endpoint(0, "some-host")]);
    zone.set(&"shop".parse().unwrap(), &[endpoint(0, "10.7.7.7")]);
    zone
}

pub(crate) fn query(name: &str, rtype: Rtype, size: Option<u16>) -> Vec<u8> {
    let mut builder = Builder::new_vec();
    builder.header_mut().set_id(7);
    builder.header_mut().set_rd(true);
    let mut question = builder.question();
    question.push((Domain::<Vec<u8>>::from_chars(name.chars()).unwrap(), rtype)).unwrap();
    let mut additional = question.additional();
    if let Some(size) = size {
        additional
            .opt(|opt| {
                opt.set_udp_payload_size(size);
                Ok(())
            })
            .unwrap();
    }
    additional.finish()
}

const CONTEXT: QueryContext =
    QueryContext { transport: Transport::Udp, rotation: 0, recursive: false, not_public: true, client: Client::Local };

fn answer_to(zone: &Zone, query: &[u8], context: QueryContext) -> Vec<u8> {
    let mut out = Vec::new();
    assert_eq!(answer(zone, query, context, &mut out), Verdict::Answered);
    out
}

/// Returns the response code of an answer, and its records as text.
pub(crate) fn response(bytes: &[u8]) -> (Rcode, Vec<String>) {
    let message = Message::from_octets(bytes).unwrap();
    let records = message.answer().unwrap().limit_to::<AllRecordData<_, _>>();
    (message.header().rcode(), records.map(|record| record.unwrap().data().to_string()).collect())
}

fn find(name: &str, rtype: Rtype) -> (Rcode, Vec<String>) {
    response(&answer_to(&zone(3), &query(name, rtype, None), CONTEXT))
}

fn authority(bytes: &[u8]) -> usize {
    Message::from_octets(bytes).unwrap().authority().unwrap().limit_to::<Soa<_>>().filter(Result::is_ok).count()
}

#[test]
fn resolves_service_and_replica_names() {
    let all = vec!["10.0.0.0".to_owned(), "10.0.0.1".into(), "10.0.0.2".into()];
    for name in ["web.shop.icefield", "web.icefield", "WEB.Shop.iceField"] {
        assert_eq!(find(name, Rtype::A), (Rcode::NOERROR, all.clone()), "{name}");
    }
    for name in ["2.web.shop.icefield", "2.web.icefield"] {
        assert_eq!(find(name, Rtype::A), (Rcode::NOERROR, vec!["10.0.0.2".into()]), "{name}");
    }
    assert_eq!(find("six.icefield", Rtype::A).1, ["10.9.9.9"], "an address that two replicas share is told once");
    assert_eq!(find("six.icefield", Rtype::AAAA).1, ["fd00::1"]);
    assert_eq!(find("shop.icefield", Rtype::A).1, ["10.7.7.7"], "a service may be called like the cluster");
    assert_eq!(find("0.shop.icefield", Rtype::A).1, ["10.7.7.7"]);
    let negative_answer = (Rcode::NOERROR, Vec::new());
    for (name, rtype) in [
        ("web.icefield", Rtype::AAAA),
        ("web.icefield", Rtype::TXT),
        ("idle.icefield", Rtype::A),
        ("_tcp.web.icefield", Rtype::SRV),
        ("_http._tcp.idle.icefield", Rtype::SRV),
        ("icefield", Rtype::A),
    ] {
        assert_eq!(find(name, rtype), negative_answer, "{name} {rtype}");
    }
    for name in [
        "nope.icefield",
        "web.other.icefield",
        "3.web.icefield",
        "02.web.icefield",
        "a.b.web.shop.icefield",
        "a.b.c.d.e.f.web.shop.icefield",
        "_smtp._tcp.web.icefield",
        "_http._sctp.web.icefield",
    ] {
        assert_eq!(find(name, Rtype::A), (Rcode::NXDOMAIN, Vec::new()), "{name}");
    }
}

#[test]
fn network_records_win_until_they_are_replaced() {
    let records = |address: &str, aliases: &[&str]| crate::ServiceRecords {
        virtual_address: address.parse().ok(),
        aliases: aliases.iter().map(|alias| (*alias).to_owned()).collect(),
        replicas: [(ReplicaIndex::new(4), [10, 64, 1, 4].into())].into(),
        ..Default::default()
    };
    let find = |zone: &Zone, name| response(&answer_to(zone, &query(name, Rtype::A, None), CONTEXT)).1;
    let mut zone = zone(1);
    zone.set_records(BTreeMap::from([
        ("web".parse().unwrap(), records("10.79.0.1", &["Front_End"])),
        ("bank/db".parse().unwrap(), records("10.79.0.2", &["sql.example.test", "ledger"])),
    ]));
    zone.set(&"bank/db".parse().unwrap(), &[endpoint(0, "10.1.0.0")]);
    for (name, address) in [
        ("web.icefield", "10.79.0.1"),
        ("front_end.shop.icefield", "10.79.0.1"),
        ("db.icefield", "10.79.0.2"),
        ("sql.example.test.bank.icefield", "10.79.0.2"),
        ("4.web.icefield", "10.64.1.4"),
        ("web-4.icefield", "10.64.1.4"),
        ("db-4.db.icefield", "10.64.1.4"),
        ("db-4.ledger.bank.icefield", "10.64.1.4"),
    ] {
        assert_eq!(find(&zone, name), [address], "{name}");
    }
    assert!(find(&zone, "ledger.icefield").is_empty(), "an alias stays in its namespace");
    assert_eq!(zone.take_queried().len(), 2);
    zone.set_records(BTreeMap::new());
    assert_eq!(find(&zone, "web.icefield"), ["10.0.0.0"]);
    assert_eq!(find(&zone, "db.icefield"), ["10.1.0.0"]);
    assert!(find(&zone, "front_end.icefield").is_empty());
}

#[test]
fn resolves_namespaced_services() {
    let mut zone = zone(1);
    for (number, service) in ["bank/web", "bank/vault", "bank/db", "shop/db", "shop/api"].into_iter().enumerate() {
        zone.set(&service.parse().unwrap(), &[endpoint(0, &format!("10.1.0.{number}"))]);
    }
    let find = |name: &str, rtype| response(&answer_to(&zone, &query(name, rtype, Some(1232)), CONTEXT));
    for (name, address) in [
        ("web.bank.shop.icefield", "10.1.0.0"),
        ("web.bank.icefield", "10.1.0.0"),
        ("0.web.bank.icefield", "10.1.0.0"),
        ("web.icefield", "10.0.0.0"),
        ("vault.icefield", "10.1.0.1"),
        ("0.vault.shop.icefield", "10.1.0.1"),
        ("db.bank.icefield", "10.1.0.2"),
        // The cluster has the same name as a namespace.
        ("web.shop.icefield", "10.0.0.0"),
        ("db.shop.shop.icefield", "10.1.0.3"),
        ("db.shop.icefield", "10.1.0.3"),
        ("api.shop.icefield", "10.1.0.4"),
    ] {
        assert_eq!(find(name, Rtype::A), (Rcode::NOERROR, vec![address.to_owned()]), "{name}");
    }
    assert_eq!(find("_http._tcp.db.bank.shop.icefield", Rtype::SRV).1, ["0 1 8000 0.db.bank.shop.icefield"]);
    for name in ["bank.icefield", "bank.shop.icefield"] {
        assert_eq!(find(name, Rtype::A), (Rcode::NOERROR, Vec::new()), "there are names below {name}");
    }
    for name in ["db.icefield", "api.bank.icefield", "1.web.bank.icefield", "web.other.icefield"] {
        assert_eq!(find(name, Rtype::A).0, Rcode::NXDOMAIN, "{name}");
    }
    zone.remove(&"shop/db".parse().unwrap());
    let found = response(&answer_to(&zone, &query("db.icefield", Rtype::A, None), CONTEXT));
    assert_eq!(found.1, ["10.1.0.2"], "it is the only one now");
}

#[test]
fn negative_answers_have_the_same_ttl() {
    for name in ["web.icefield", "nope.icefield"] {
        let bytes = answer_to(&zone(3), &query(name, Rtype::TXT, None), CONTEXT);
        let message = Message::from_octets(&bytes[..]).unwrap();
        let soa = message.authority().unwrap().limit_to::<Soa<_>>().next().unwrap().unwrap();
        assert_eq!((soa.owner().to_string().as_str(), soa.ttl().as_secs()), (DOMAIN, TTL));
        assert_eq!(soa.data().minimum().as_secs(), TTL);
        assert!(message.header().aa());
    }
    assert_eq!(authority(&answer_to(&zone(3), &query("web.icefield", Rtype::A, None), CONTEXT)), 0);
}

#[test]
fn srv_answers_include_host_addresses() {
    let bytes = answer_to(&zone(2), &query("_http._tcp.web.shop.icefield", Rtype::SRV, None), CONTEXT);
    assert_eq!(response(&bytes).1, ["0 1 8000 0.web.shop.icefield", "0 1 8001 1.web.shop.icefield"]);
    let message = Message::from_octets(&bytes[..]).unwrap();
    let hosts = message.additional().unwrap().limit_to::<A>().map(|record| {
        let record = record.unwrap();
        format!("{} {}", record.owner(), record.data())
    });
    assert_eq!(hosts.collect::<Vec<_>>(), ["0.web.shop.icefield 10.0.0.0", "1.web.shop.icefield 10.0.0.1"]);
}

#[test]
fn the_question_is_echoed_verbatim() {
    let asked_for = query("wEb.SHOP.icefield", Rtype::A, None);
    let bytes = answer_to(&zone(1), &asked_for, CONTEXT);
    assert_eq!(&bytes[12..asked_for.len()], &asked_for[12..]);
    assert_eq!(&bytes[..2], &asked_for[..2]);
}

#[test]
fn records_are_rotated() {
    let first = |rotation| {
        response(&answer_to(&zone(3), &query("web.icefield", Rtype::A, None), QueryContext { rotation, ..CONTEXT }))
            .1
            .remove(0)
    };
    assert_eq!([first(0), first(1), first(2), first(u64::MAX)], ["10.0.0.0", "10.0.0.1", "10.0.0.2", "10.0.0.0"]);
}

#[test]
fn oversized_udp_answers_are_truncated() {
    let zone = zone(1_000);
    for (size, max_length) in [(None, 512), (Some(100), 512), (Some(1_232), 1_232), (Some(65_535), 1_232)] {
        let bytes = answer_to(&zone, &query("web.icefield", Rtype::A, size), CONTEXT);
        let message = Message::from_octets(&bytes[..]).unwrap();
        assert!(message.header().tc() && bytes.len() <= max_length, "{size:?}");
        assert_eq!(message.header_counts().ancount(), 0);
        assert_eq!(message.opt().is_some(), size.is_some());
    }
    let tcp = QueryContext { transport: Transport::Tcp, ..CONTEXT };
    let bytes = answer_to(&zone, &query("web.icefield", Rtype::A, None), tcp);
    assert_eq!(response(&bytes).1.len(), 1_000);
    let bytes = answer_to(&self::zone(10_000), &query("web.icefield", Rtype::A, Some(1_232)), tcp);
    let message = Message::from_octets(&bytes[..]).unwrap();
    assert!(bytes.len() <= 65_535 && message.header_counts().ancount() > 4_000 && message.opt().is_some());
    let bytes = answer_to(&self::zone(28), &query("web.icefield", Rtype::A, Some(512)), CONTEXT);
    assert!(bytes.len() <= 512 && response(&bytes).1.len() == 28);
}

#[test]
fn remote_clients_get_long_answers_only_over_tcp() {
    let remote_client = QueryContext { client: Client::Remote, ..CONTEXT };
    let question = query("web.icefield", Rtype::A, Some(1_232));
    assert_eq!(response(&answer_to(&zone(3), &question, remote_client)).1.len(), 3);
    let cut = answer_to(&zone(40), &question, remote_client);
    assert!(Message::from_octets(&cut[..]).unwrap().header().tc() && cut.len() <= question.len());
    let whole = answer_to(&zone(40), &question, QueryContext { transport: Transport::Tcp, ..remote_client });
    assert_eq!(response(&whole).1.len(), 40);
}

#[test]
fn invalid_queries_get_error_codes() {
    let rcode = |query: &[u8]| response(&answer_to(&zone(1), query, CONTEXT)).0;
    assert_eq!(rcode(&query("icefield", Rtype::AXFR, None)), Rcode::REFUSED);
    let mut update = query("web.icefield", Rtype::A, None);
    update[2] = 5 << 3;
    assert_eq!(rcode(&update), Rcode::NOTIMP);
    let mut two = query("web.icefield", Rtype::A, None);
    two[5] = 2;
    let refused = answer_to(&zone(1), &two, CONTEXT);
    assert_eq!((response(&refused).0, refused.len()), (Rcode::FORMERR, 12));
    let mut out = Vec::new();
    assert_eq!(answer(&zone(1), &query("example.org", Rtype::A, None), CONTEXT, &mut out), Verdict::Outside);
    let mut reply = query("web.icefield", Rtype::A, None);
    reply[2] |= 0x80;
    assert_eq!(answer(&zone(1), &reply, CONTEXT, &mut out), Verdict::Drop);
    assert_eq!(answer(&zone(1), &reply[..11], CONTEXT, &mut out), Verdict::Drop);
    let bytes = answer_to(&Zone::new(), &query("web.icefield", Rtype::A, None), CONTEXT);
    assert_eq!(response(&bytes).0, Rcode::SERVFAIL, "who knows nothing does not say that there is nothing");
    let mut newer = query("web.icefield", Rtype::A, Some(1_232));
    let version = newer.len() - 5;
    newer[version] = 1;
    let bytes = answer_to(&zone(1), &newer, CONTEXT);
    let opt_rcode = Message::from_octets(&bytes[..]).unwrap().opt_rcode();
    assert_eq!(opt_rcode, OptRcode::BADVERS);
}

fn packets() -> impl Strategy<Value = Vec<u8>> {
    let spoiled = (any::<prop::sample::Index>(), any::<u8>());
    let names = prop::sample::select(vec!["web.shop.icefield", "_http._tcp.web.icefield", "x.example.org", "icefield"]);
    let known = (names, any::<u16>(), prop::option::of(any::<u16>()), prop::collection::vec(spoiled, 0..4));
    let known = known.prop_map(|(name, rtype, size, spoiled)| {
        let mut packet = query(name, Rtype::from_int(rtype), size);
        for (at, byte) in spoiled {
            let at = at.index(packet.len());
            packet[at] = byte;
        }
        packet
    });
    prop_oneof![prop::collection::vec(any::<u8>(), 0..600), known]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn any_packet_is_survived_and_none_is_answered_at_length(packet in packets(), rotation in any::<u64>()) {
        let zone = zone(40);
        let mut out = Vec::new();
        let verdict = answer(&zone, &packet, QueryContext { rotation, ..CONTEXT }, &mut out);
        if verdict == Verdict::Answered {
            prop_assert!(out.len() >= 12 && out.len() <= usize::from(MAX_UDP_ANSWER), "{} bytes", out.len());
            prop_assert!(Message::from_octets(&out[..]).unwrap().header().qr());
            prop_assert_eq!(&out[..2], &packet[..2]);
        }
        let remote_client = QueryContext { rotation, client: Client::Remote, ..CONTEXT };
        if answer(&zone, &packet, remote_client, &mut out) == Verdict::Answered {
            prop_assert!(out.len() <= 3 * packet.len(), "{} bytes for {}", out.len(), packet.len());
        }
        refuse(&packet, Rcode::SERVFAIL, true, &mut out);
        truncated(&packet, &mut out);
        prop_assert!(out.len() <= 12 + 255 + 4 && max_udp_length(&packet, Client::Local) >= 512);
    }
}

#[test]
fn node_host_names_use_their_resolved_addresses() {
    let mut zone = zone(1);
    let mixed = [endpoint(0, "some-host"), endpoint(1, "10.0.0.1"), endpoint(2, "other-host")];
    zone.set(&"mixed".parse().unwrap(), &mixed);
    let find = |zone: &Zone, name: &str, rtype| response(&answer_to(zone, &query(name, rtype, Some(1232)), CONTEXT));
    let unknown = (Rcode::SERVFAIL, Vec::new());
    for (name, rtype) in [
        ("named.icefield", Rtype::A),
        ("0.named.icefield", Rtype::A),
        ("_http._tcp.named.icefield", Rtype::SRV),
        ("0.mixed.icefield", Rtype::A),
    ] {
        assert_eq!(find(&zone, name, rtype), unknown, "nobody may take it for nowhere: {name}");
    }
    assert_eq!(find(&zone, "mixed.icefield", Rtype::A).1, ["10.0.0.1"]);
    assert_eq!(find(&zone, "_http._tcp.mixed.icefield", Rtype::SRV).1.len(), 1, "whoever follows it must arrive");
    let serial = zone.serial;
    zone.set_host("some-host", vec!["10.0.0.9".parse().unwrap(), "fd00::9".parse().unwrap()]);
    assert_ne!(zone.serial, serial);
    assert_eq!(find(&zone, "named.icefield", Rtype::A), (Rcode::NOERROR, vec!["10.0.0.9".into()]));
    assert_eq!(find(&zone, "0.named.icefield", Rtype::AAAA).1, ["fd00::9"]);
    assert_eq!(find(&zone, "mixed.icefield", Rtype::A).1.len(), 2);
    assert_eq!(find(&zone, "_http._tcp.mixed.icefield", Rtype::SRV).1.len(), 2);
    zone.set_host("some-host", Vec::new());
    assert_eq!(find(&zone, "named.icefield", Rtype::A), unknown);
}

#[tokio::test]
async fn a_query_for_a_listed_service_has_its_endpoints_fetched_and_waits_for_them() {
    let web = "web".parse().unwrap();
    let mut listed = Zone::new();
    listed.set_cluster(&label("prod"));
    listed.list(&web);
    let cache_miss = listed.cache_miss();
    let zone = std::sync::Arc::new(parking_lot::RwLock::new(listed));
    let forward = crate::Forward::To(Vec::new());
    let resolver = crate::resolver::Resolver::new(zone.clone(), &forward, ([127, 0, 0, 1], 53).into(), 1);
    let mut query = Builder::new_vec().question();
    query.push((Domain::<Vec<u8>>::from_chars("web.icefield".chars()).unwrap(), Rtype::A)).unwrap();
    let query = query.finish();
    let mut out = Vec::new();
    let fetch = async {
        cache_miss.notified().await;
        let mut zone = zone.write();
        assert_eq!(zone.take_queried(), std::slice::from_ref(&web));
        zone.set(&web, &[endpoint(0, "10.0.0.1")]);
    };
    tokio::join!(resolver.answer(&query, Transport::Udp, Client::Local, &mut out), fetch);
    let answer = Message::from_slice(&out).unwrap();
    assert_eq!((answer.header().rcode(), answer.header_counts().ancount()), (Rcode::NOERROR, 1));
}
