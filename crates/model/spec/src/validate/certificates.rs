use std::net::{IpAddr, SocketAddr};

use super::Check;
use crate::{DnsProvider, Gateway, GatewayTls, HttpEndpoint, Name, ServiceName};

/// The maximum number of secrets in a gateway's `tls`.
const MAX_CERTIFICATE_SECRETS: usize = 100;

impl Check<'_> {
    pub(super) fn gateway_tls(&mut self, at: &str, name: &ServiceName, gateway: &Gateway, tls: &GatewayTls) {
        let acme = match tls {
            GatewayTls::Secrets { secrets } if !(1..=MAX_CERTIFICATE_SECRETS).contains(&secrets.len()) => {
                self.report(at, format!("{} certificates; must be from 1 to {MAX_CERTIFICATE_SECRETS}", secrets.len()));
                return;
            }
            GatewayTls::Secrets { .. } | GatewayTls::SelfSigned {} => return,
            GatewayTls::Acme(acme) => acme,
        };
        // The leader calls the CA and runs lego, and a certificate speaks for the whole cluster.
        if name.namespace().is_some() || self.spec.services.get(name).is_some_and(|own| own.namespace.is_some()) {
            self.report(at, "acme() is not available to namespaced gateways").help =
                Some("give it a certificate: tls = secret(\"certificate\")".into());
        }
        let is_email = acme.email.split_once('@').is_some_and(|(user, host)| !user.is_empty() && host.contains('.'));
        // lego names a directory after the address.
        if !is_email || !acme.email.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'/') {
            self.report(at, format!("{:?} is not an e-mail address", acme.email));
        }
        let (headers, secret_headers) = Default::default();
        self.endpoint(at, &HttpEndpoint { url: acme.directory.clone(), headers, secret_headers });
        let hosts = gateway.hosts();
        if let Some(dns) = acme.dns() {
            self.dns_provider(at, dns);
        } else if let Some(host) = hosts.iter().find(|host| host.starts_with('*')) {
            self.report(at, format!("a certificate for {host} requires the DNS-01 challenge")).help =
                Some("write acme(…, challenge = dns(\"PROVIDER\"))".into());
        }
    }

    /// Checks the input of lego, which runs on a server. Write access to the spec must not allow running or reading files there.
    fn dns_provider(&mut self, at: &str, dns: &DnsProvider) {
        let code = dns.provider.as_str();
        if Name::new(code).is_err() || matches!(code, "exec" | "manual") {
            self.report(at, format!("unsupported DNS provider {code:?}")).help =
                Some("`lego dnshelp` lists the providers; for a hook of your own, use \"httpreq\"".into());
        }
        for variable in dns.env.keys().chain(dns.secret_env.keys()) {
            if !is_provider_variable(variable) {
                self.report(at, format!("dns() cannot set the variable {variable:?}")).help =
                    Some("use the provider's own variables, and pass credentials as secret(), not as files".into());
            }
        }
        for resolver in &dns.resolvers {
            if resolver.parse::<IpAddr>().is_err() && resolver.parse::<SocketAddr>().is_err() {
                self.report(at, format!("the resolver {resolver:?} is not an IP address with an optional port"));
            }
        }
    }
}

/// True if a variable has the form `PROVIDER_SETTING`, names no file, and configures neither lego itself nor the C library.
fn is_provider_variable(variable: &str) -> bool {
    const RESERVED_PREFIXES: [&str; 8] = ["LEGO", "LD", "GLIBC", "MALLOC", "RESOLV", "OPENSSL", "KRB5", "XDG"];
    const FILE_SUFFIXES: [&str; 8] =
        ["FILE", "PATH", "DIR", "CONFIG", "LOCATION", "EDGERC", "BUNDLE", "APPLICATION_CREDENTIALS"];
    let Some((prefix, setting)) = variable.split_once('_') else { return false };
    variable.bytes().all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b'_')
        && !RESERVED_PREFIXES.contains(&prefix)
        && !FILE_SUFFIXES.iter().any(|suffix| setting.ends_with(suffix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lego_gets_no_variable_that_runs_or_reads_a_file() {
        for variable in ["RFC2136_TSIG_SECRET", "CF_DNS_API_TOKEN", "AWS_SECRET_ACCESS_KEY", "GCE_SERVICE_ACCOUNT"] {
            assert!(is_provider_variable(variable), "{variable}");
        }
        for variable in
            ["", "PATH", "LD_PRELOAD", "GCONV_PATH", "LEGO_DEPLOY_HOOK", "HTTPREQ_PASSWORD_FILE", "A_FILE=/X"]
        {
            assert!(!is_provider_variable(variable), "{variable}");
        }
    }
}
