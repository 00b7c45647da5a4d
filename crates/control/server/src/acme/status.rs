//! The status of the certificates of a gateway, for the API.

use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{CertificateState, CertificateStatus, Line};
use icefield_cluster::State;
use icefield_pki::{SiteCertificate, covering_names};
use icefield_spec::{Acme, Gateway, GatewayTls, ServiceName, Timestamp};

use super::plan::certificate_names;
use super::record;
use crate::context::{Context, secret_certificates};

/// Returns the status of the `requested` host names of a gateway. It is empty without TLS, or if this server cannot decrypt secrets.
pub(crate) fn certificate_statuses(
    context: &Context,
    state: &State,
    name: &ServiceName,
    gateway: &Gateway,
    requested: &BTreeSet<String>,
) -> BTreeMap<String, CertificateStatus> {
    let hosts = gateway.hosts().into_iter().filter(|host| requested.contains(*host));
    match &gateway.tls {
        None => BTreeMap::new(),
        Some(GatewayTls::SelfSigned {}) => {
            hosts.map(|host| (host.into(), CertificateState::SelfSigned.into())).collect()
        }
        Some(GatewayTls::Secrets { .. }) => {
            let Ok(Some(key)) = context.vault.cluster_key(state) else { return BTreeMap::new() };
            let secrets = secret_certificates(state, &key, name, gateway);
            let sites: Vec<_> = secrets.iter().filter_map(|(_, pem)| SiteCertificate::from_pem(pem).ok()).collect();
            hosts.map(|host| (host.into(), from_secrets(&sites, host, context.clock.now()))).collect()
        }
        Some(GatewayTls::Acme(_)) => from_records(context, state, name, gateway, requested),
    }
}

fn from_secrets(sites: &[SiteCertificate], host: &str, now: Timestamp) -> CertificateStatus {
    let covering = sites.iter().filter(|site| site.covers(host));
    let Some(site) = covering.max_by_key(|site| (site.check(now).is_ok(), site.not_after)) else {
        let error = Some(format!("no certificate of the gateway covers {host}"));
        return CertificateStatus { error, ..CertificateStatus::from(CertificateState::Failed) };
    };
    let error = site.check(now).err().map(|error| error.to_string());
    let state = if error.is_none() { CertificateState::Valid } else { CertificateState::Failed };
    CertificateStatus {
        state,
        issuer: Some(Line::from(site.issuer.as_str()).into()),
        expires: Some(site.not_after),
        error,
    }
}

fn from_records(
    context: &Context,
    state: &State,
    name: &ServiceName,
    gateway: &Gateway,
    requested: &BTreeSet<String>,
) -> BTreeMap<String, CertificateStatus> {
    let names = requested.iter().map(String::as_str).flat_map(covering_names);
    let secrets = names.map(|host| Acme::secret_name(name, &host)).collect();
    let Some(records) = record::load(context, state, secrets) else { return BTreeMap::new() };
    let record = |host: &str| records.get(&Acme::secret_name(name, host));
    let now = context.clock.now();
    let status = |(host, wanted): (String, String)| {
        let covering = covering_names(&host).into_iter().filter_map(|name| record(&name)?.issued.as_ref());
        let served = covering.max_by_key(|issued| issued.expires);
        let error = record(&wanted).and_then(|record| record.failure.as_ref()).map(|failure| failure.error.to_string());
        let state = match served {
            Some(issued) if issued.expires >= now => CertificateState::Valid,
            _ if error.is_some() => CertificateState::Failed,
            _ => CertificateState::Pending,
        };
        let issuer = served.map(|served| Line::from(served.issuer.as_str()).into());
        (host, CertificateStatus { state, issuer, expires: served.map(|served| served.expires), error })
    };
    certificate_names(gateway).into_iter().filter(|(host, _)| requested.contains(host)).map(status).collect()
}
