use std::time::Duration;

use domain::base::iana::{Rcode, Rtype};
use icefield_spec::ReplicaIndex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;
use crate::ServiceRecords;
use crate::answer::refuse;
use crate::answer::tests::{endpoint, query, response};

const CALLER: &str = "shop/web";

/// Returns a table in which service number N has the virtual address 10.79.0.N, a ready replica at 10.64.N.10, and one that
/// is not ready at 10.64.N.11.
fn table() -> NameTable {
    let services: [(&str, &[&str]); 8] = [
        (CALLER, &[]),
        ("shop/db", &["Job_Queue", "queue.example.test", "store"]),
        ("shop/app", &["store"]),
        ("db", &["store", "registry.example.test"]),
        ("bank/vault", &["store", "safe", "example.org", "db.shop", "x.shop.svc", "safe.bank.svc.cluster.local"]),
        ("team-a/api", &["rest.team-a"]),
        ("shop/hidden", &["secret"]),
        ("com/example", &[]),
    ];
    let services = services.into_iter().zip(0..).map(|((name, aliases), number)| {
        let records = ServiceRecords {
            virtual_address: Some([10, 79, 0, number].into()),
            translates_ports: false,
            aliases: aliases.iter().map(|alias| (*alias).to_owned()).collect(),
            endpoints: vec![endpoint(0, &format!("10.64.{number}.10"))],
            replicas: ReplicaIndex::first(2).zip([10, 11].map(|last| Ipv4Addr::new(10, 64, number, last))).collect(),
            callers: [if name == "shop/hidden" { "shop/db" } else { CALLER }.parse().unwrap()].into(),
        };
        (name.parse().unwrap(), records)
    });
    NameTable {
        cluster: "prod".parse().unwrap(),
        node_address: [10, 64, 0, 1].into(),
        range: "10.64.0.0/12".parse().unwrap(),
        forward: Forward::To(Vec::new()),
        agent: None,
        services: services.collect(),
    }
}

struct TestServer {
    directory: tempfile::TempDir,
    udp: SocketAddr,
    tcp: SocketAddr,
}

impl TestServer {
    fn start() -> Self {
        let udp = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let tcp = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let directory = tempfile::tempdir().unwrap();
        let names = directory.path().join("names.json");
        let server = Self { directory, udp: udp.local_addr().unwrap(), tcp: tcp.local_addr().unwrap() };
        let replica = ReplicaResolver { names, service: CALLER.parse().unwrap(), address: [10, 64, 0, 10].into() };
        serve_replica(udp, tcp, replica).unwrap();
        server
    }

    fn publish(&self, table: &impl Serialize) {
        let next = self.directory.path().join("next");
        fs::write(&next, serde_json::to_vec(table).unwrap()).unwrap();
        fs::rename(next, self.directory.path().join("names.json")).unwrap();
    }

    /// Checks the answers over UDP and TCP. They are the sorted records, or the response code if there are none.
    async fn expect(&self, rtype: Rtype, cases: &[(&str, &str)]) {
        for (name, expected) in cases {
            let query = query(name, rtype, None);
            for answer in tokio::time::timeout(Duration::from_secs(60), self.ask(&query)).await.unwrap().unwrap() {
                let (rcode, mut records) = response(&answer);
                records.sort();
                let found = if records.is_empty() { rcode.to_string() } else { records.join(" ") };
                assert_eq!(found, *expected, "{name} {rtype}");
            }
        }
    }

    async fn ask(&self, query: &[u8]) -> io::Result<[Vec<u8>; 2]> {
        let socket = UdpSocket::bind("127.0.0.1:0").await?;
        socket.send_to(query, self.udp).await?;
        let mut over_udp = Vec::with_capacity(512);
        socket.recv_buf(&mut over_udp).await?;
        let mut stream = tokio::net::TcpStream::connect(self.tcp).await?;
        stream.write_u16(query.len().try_into().unwrap()).await?;
        stream.write_all(query).await?;
        let mut over_tcp = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut over_tcp).await?;
        Ok([over_udp, over_tcp])
    }
}

/// Starts a resolver that responds to everything with `rcode`.
fn upstream(rcode: Rcode) -> SocketAddr {
    let (udp, tcp) = crate::server::bind(([127, 0, 0, 1], 0).into()).unwrap();
    let udp = UdpSocket::from_std(udp).unwrap();
    let tcp = TcpListener::from_std(tcp).unwrap();
    let address = udp.local_addr().unwrap();
    tokio::spawn(async move {
        let mut query = [0; 512];
        let mut out = Vec::new();
        loop {
            tokio::select! {
                Ok((length, from)) = udp.recv_from(&mut query) => {
                    refuse(&query[..length], rcode, true, &mut out);
                    udp.send_to(&out, from).await.unwrap();
                }
                Ok((mut stream, _)) = tcp.accept() => {
                    refuse(&crate::tcp::read_query(&mut stream).await.unwrap(), rcode, true, &mut out);
                    stream.write_u16(out.len().try_into().unwrap()).await.unwrap();
                    stream.write_all(&out).await.unwrap();
                }
            }
        }
    });
    address
}

#[tokio::test]
async fn resolves_services_aliases_and_replicas() {
    let server = TestServer::start();
    server.publish(&table());
    let addresses = [
        ("db", "10.79.0.1"),
        ("db.shop", "10.79.0.1"),
        ("db.icefield", "10.79.0.1"),
        ("db.shop.prod.icefield", "10.79.0.1"),
        ("db.prod.icefield", "10.79.0.3"),
        ("job_QUEUE", "10.79.0.1"),
        ("queue.example.test", "10.79.0.1"),
        ("registry.example.test", "10.79.0.3"),
        ("store", "10.79.0.1 10.79.0.2"),
        ("db-1", "10.64.1.11"),
        ("1.db", "10.64.1.11"),
        ("db-1.db", "10.64.1.11"),
        ("db-1.store", "10.64.1.11"),
        ("app-1.store", "10.64.2.11"),
        ("db-2", "NXDOMAIN"),
        ("db-01", "NXDOMAIN"),
        ("host.docker.internal", "10.64.0.1"),
        ("host.containers.internal", "10.64.0.1"),
    ];
    server.expect(Rtype::A, &addresses).await;
    server.expect(Rtype::AAAA, &[("db", "NOERROR"), ("db-1", "NOERROR"), ("nope", "NXDOMAIN")]).await;
    server.expect(Rtype::SRV, &[("_http._tcp.job_queue", "0 1 8000 0.db.shop.prod.icefield")]).await;
    let pointers = [
        ("11.1.64.10.in-addr.arpa", "1.db.shop.prod.icefield."),
        ("1.0.79.10.in-addr.arpa", "db.shop.prod.icefield."),
        ("10.6.64.10.in-addr.arpa", "NXDOMAIN"),
        ("1.2.0.192.in-addr.arpa", "REFUSED"),
    ];
    server.expect(Rtype::PTR, &pointers).await;
}

#[tokio::test]
async fn other_namespaces_cannot_take_over_names() {
    /// The response of an upstream that has every name.
    const PUBLIC: &str = "NOERROR";
    let server = TestServer::start();
    let agent = upstream(Rcode::NOTIMP);
    let forward = Forward::To(vec![agent, upstream(Rcode::NOERROR)]);
    server.publish(&NameTable { forward, agent: Some(agent), ..table() });
    let addresses = [
        ("hidden", "NXDOMAIN"),
        ("secret", "NXDOMAIN"),
        ("hidden.shop.icefield", "NXDOMAIN"),
        ("safe", "NXDOMAIN"),
        ("safe.icefield", "NXDOMAIN"),
        ("vault", "NXDOMAIN"),
        ("example.org", PUBLIC),
        ("example.com", PUBLIC),
        ("example.app", PUBLIC),
        ("x.shop.svc", PUBLIC),
        ("vault.bank", PUBLIC),
        ("vault.bank.icefield", "10.79.0.4"),
        ("vault-1.safe.bank.svc.cluster.local", "10.64.4.11"),
        ("api.team-a", "10.79.0.5"),
        ("rest.team-a", "10.79.0.5"),
    ];
    server.expect(Rtype::A, &addresses).await;
    server.publish(&NameTable { forward: Forward::To(vec![upstream(Rcode::NXDOMAIN)]), ..table() });
    server.expect(Rtype::A, &[("vault.bank", "10.79.0.4"), ("example.org", "NXDOMAIN")]).await;
    server.publish(&NameTable { forward: Forward::To(vec![upstream(Rcode::SERVFAIL)]), ..table() });
    server.expect(Rtype::A, &[("example.com", "SERVFAIL")]).await;
}

#[tokio::test]
async fn follows_the_file_and_keeps_the_last_good_table() {
    let server = TestServer::start();
    server.expect(Rtype::A, &[("db", "SERVFAIL"), ("db.icefield", "SERVFAIL")]).await;
    let mut table = table();
    server.publish(&table);
    server.expect(Rtype::A, &[("web", "10.79.0.0"), ("db", "10.79.0.1")]).await;

    table.services.get_mut(CALLER).unwrap().replicas.pop_last();
    table.services.get_mut("shop/db").unwrap().virtual_address = None;
    table.services.get_mut("shop/app").unwrap().endpoints.clear();
    let changed = [("web", "10.64.0.10"), ("db", "10.64.1.10"), ("app", "10.79.0.2"), ("store", "10.64.1.10")];
    server.publish(&table);
    server.expect(Rtype::A, &changed).await;
    server.publish(&"not a table");
    server.expect(Rtype::A, &changed).await;
    fs::remove_file(server.directory.path().join("names.json")).unwrap();
    server.expect(Rtype::A, &changed).await;

    table.services.get_mut(CALLER).unwrap().translates_ports = true;
    server.publish(&table);
    server.expect(Rtype::A, &[("web", "10.79.0.0")]).await;
}
