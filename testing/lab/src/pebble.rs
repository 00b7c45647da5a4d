use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::{Child, Command};
use std::thread::sleep;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::{require, reserve_port};

const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Pebble, the test CA of Let's Encrypt, which really validates all challenges. All methods panic on failure.
#[derive(Debug)]
pub struct Pebble {
    namespace: Option<PathBuf>,
    api: SocketAddr,
    files: TempDir,
    processes: Vec<Child>,
}

/// The validation and issuance settings of a [`Pebble`].
#[derive(Debug, Clone, Copy)]
pub struct PebbleOptions {
    /// The port for HTTP-01.
    pub http: u16,
    /// The port for TLS-ALPN-01.
    pub https: u16,
    /// The DNS server that it asks. Without one, all names resolve to [`Self::target`].
    pub resolver: Option<SocketAddr>,
    /// The address of the gateway.
    pub target: Ipv4Addr,
    /// The lifetime of certificates.
    pub lifetime: Duration,
}

impl Default for PebbleOptions {
    fn default() -> Self {
        let lifetime = Duration::from_secs(90 * 24 * 3_600);
        Self { http: 80, https: 443, resolver: None, target: Ipv4Addr::LOCALHOST, lifetime }
    }
}

impl Pebble {
    /// Starts a CA on the loopback interface.
    pub fn start(options: PebbleOptions) -> Self {
        Self::create(None, Ipv4Addr::LOCALHOST, [(); 4].map(|()| reserve_port().unwrap().port()), options)
    }

    /// Starts the only CA of a network namespace, at `address`. It resolves all names to `target`. Needs root.
    pub fn start_in(namespace: impl Into<PathBuf>, address: Ipv4Addr, target: Ipv4Addr) -> Self {
        let options = PebbleOptions { target, ..PebbleOptions::default() };
        Self::create(Some(namespace.into()), address, [14_000, 14_001, 14_002, 14_003], options)
    }

    fn create(namespace: Option<PathBuf>, address: Ipv4Addr, ports: [u16; 4], options: PebbleOptions) -> Self {
        require::programs(&["pebble", "curl", "openssl"]);
        let [api, management, dns, dns_management] = ports.map(|port| SocketAddr::from((address, port)));
        let mut pebble = Self { namespace, api, files: TempDir::new().unwrap(), processes: Vec::new() };
        let openssl = format!(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=pebble \
             -addext subjectAltName=IP:{address} -addext basicConstraints=CA:FALSE -out api.crt -keyout api.key"
        );
        assert!(pebble.command(&openssl).status().unwrap().success(), "{}", pebble.log());
        let config = serde_json::json!({"pebble": {
            "listenAddress": api, "managementListenAddress": management, "certificate": "api.crt", "privateKey": "api.key",
            "httpPort": options.http, "tlsPort": options.https, "certificateValidityPeriod": options.lifetime.as_secs(),
        }});
        fs::write(pebble.files.path().join("config.json"), config.to_string()).unwrap();
        if options.resolver.is_none() {
            pebble.spawn(&format!(
                "pebble-challtestsrv -dns01={dns} -management={dns_management} -defaultIPv4={} -defaultIPv6= \
                 -http01= -https01= -tlsalpn01=",
                options.target
            ));
        }
        pebble.spawn(&format!(
            "env PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 pebble -config=config.json -dnsserver={}",
            options.resolver.unwrap_or(dns)
        ));
        let curl = format!("curl -qsf --cacert api.crt -o root.crt https://{management}/roots/0");
        let start = Instant::now();
        while !pebble.command(&curl).status().unwrap().success() {
            assert!(start.elapsed() < START_TIMEOUT, "{}", pebble.log());
            sleep(Duration::from_millis(100));
        }
        pebble
    }

    /// Returns the URL of the ACME directory.
    pub fn directory(&self) -> String {
        format!("https://{}/dir", self.api)
    }

    /// Returns the PEM file that ACME clients must trust.
    pub fn api_root(&self) -> PathBuf {
        self.files.path().join("api.crt")
    }

    /// Returns the PEM file with the root of the issued certificates.
    pub fn root(&self) -> PathBuf {
        self.files.path().join("root.crt")
    }

    /// Returns the number of certificates issued so far.
    pub fn issued(&self) -> usize {
        self.log().matches("Issued certificate serial").count()
    }

    fn log(&self) -> String {
        fs::read_to_string(self.files.path().join("log")).unwrap()
    }

    fn spawn(&mut self, line: &str) {
        self.processes.push(self.command(line).spawn().unwrap());
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]).current_dir(&self.files);
        if let Some(namespace) = &self.namespace {
            command.arg("nsenter").arg(format!("--net={}", namespace.display()));
        }
        // Proxy variables would divert the validation.
        command.args(line.split(' ')).env_clear().env("PATH", std::env::var_os("PATH").unwrap());
        let log = File::options().create(true).append(true).open(self.files.path().join("log")).unwrap();
        command.stdout(log.try_clone().unwrap()).stderr(log);
        command
    }
}

impl Drop for Pebble {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}
