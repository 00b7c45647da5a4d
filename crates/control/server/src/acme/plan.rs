//! The comparison of the routes with the stored certificates. It has no side effects.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{Condition, ConditionKind, Severity};
use icefield_cluster::state::SecretId;
use icefield_cluster::{State, view};
use icefield_pki::covering_names;
use icefield_spec::{Acme, Gateway, Revision, RouteRejection, SecretName, ServiceName, ServiceRoute, Timestamp};

use super::record::CertificateRecord;

/// The number of certificates that are kept without a route. A branch may come back, and CAs limit how often they issue the same one.
const MAX_UNUSED: usize = 100;

pub(super) struct CertificatePlan {
    /// The certificates that the routes need, in the order in which they are due.
    pub(super) wanted: Vec<WantedCertificate>,
    /// The secrets to delete.
    pub(super) obsolete: Vec<SecretName>,
}

/// A certificate that a gateway needs.
pub(super) struct WantedCertificate {
    pub(super) gateway: ServiceName,
    pub(super) acme: Acme,
    pub(super) secret: SecretName,
    pub(super) record: CertificateRecord,
    /// The team whose route has exactly this name; `None` for the operator.
    pub(super) team: Option<String>,
    /// The services whose routes it covers.
    owners: BTreeSet<ServiceName>,
    /// The hash of the ACME settings, the versions of their secrets, and the release of the team's service.
    pub(super) inputs: Revision,
}

impl CertificatePlan {
    /// Returns `None` without a spec, and for a standby, whose failed orders would use up the original's rate limits.
    pub(super) fn of(state: &State, records: &BTreeMap<SecretName, CertificateRecord>, now: Timestamp) -> Option<Self> {
        let spec = state.spec_unless_standby()?;
        let mut wanted = Vec::new();
        let mut used = BTreeSet::new();
        for (name, gateway) in spec.gateways() {
            let Some(acme) = gateway.acme() else { continue };
            let version = |secret: &SecretName| {
                Some(state.secrets.newest(&SecretId { namespace: None, name: secret.clone() })?.0)
            };
            let credentials: Vec<_> = gateway.dns_secrets().map(version).collect();
            let service_routes = if spec.shared_gateway() == Some(name) { spec.ingress.routes.as_slice() } else { &[] };
            for (host, routes) in routes_by_certificate(gateway, service_routes) {
                let secret = Acme::secret_name(name, &host);
                let owner = routes.iter().find(|(routed, _)| *routed == host).map(|(_, service)| *service);
                let release = owner.and_then(|owner| state.releases.of(spec.declared_by.get(owner)?).first());
                let release = release.map(|release| release.entry.version);
                let mut record = records.get(&secret).cloned().unwrap_or_default();
                record.host.name = host;
                used.insert(secret.clone());
                wanted.push(WantedCertificate {
                    gateway: name.clone(),
                    acme: acme.clone(),
                    secret,
                    record,
                    team: owner.and_then(ServiceName::namespace).map(|namespace| spec.team_of(namespace).to_owned()),
                    owners: routes.into_iter().map(|(_, service)| service.clone()).collect(),
                    inputs: Revision::of(&(acme, &credentials, release)),
                });
            }
            // After a switch to or from a wildcard, the previous certificates serve until the new ones arrive.
            let covering = gateway.hosts().into_iter().flat_map(covering_names);
            used.extend(covering.map(|host| Acme::secret_name(name, &host)));
        }
        wanted.sort_by_key(WantedCertificate::due);
        let unused = records.iter().filter(|(secret, _)| !used.contains(*secret));
        let expiries = unused.map(|(secret, record)| (secret, record.issued.as_ref().map(|issued| issued.expires)));
        Some(Self { wanted, obsolete: obsolete(expiries.collect(), now) })
    }
}

/// Returns the unused secrets that are not worth keeping, given the expiry times of their certificates.
fn obsolete(mut unused: Vec<(&SecretName, Option<Timestamp>)>, now: Timestamp) -> Vec<SecretName> {
    unused.sort_by_key(|(_, expires)| Reverse(*expires));
    let valid = unused.partition_point(|(_, expires)| *expires > Some(now));
    unused.into_iter().skip(valid.min(MAX_UNUSED)).map(|(secret, _)| secret.clone()).collect()
}

/// Returns the name of the certificate for each host name of a gateway: a wildcard if DNS-01 provides one, and otherwise its own.
pub(super) fn certificate_names(gateway: &Gateway) -> BTreeMap<String, String> {
    let has_dns = gateway.acme().and_then(Acme::dns).is_some();
    let mut hosts: BTreeSet<String> = gateway.hosts().into_iter().map(Into::into).collect();
    if has_dns && let Some(domain) = &gateway.domain {
        hosts.insert(format!("*.{domain}"));
    }
    let widest = |host: &String| covering_names(host).into_iter().rfind(|name| hosts.contains(name));
    hosts.iter().filter_map(|host| Some((host.clone(), widest(host)?))).collect()
}

/// Returns the names of a gateway's certificates, each with the host names and services of the application routes that it covers.
fn routes_by_certificate<'a>(
    gateway: &Gateway,
    service_routes: &'a [ServiceRoute],
) -> BTreeMap<String, Vec<(&'a str, &'a ServiceName)>> {
    let names = certificate_names(gateway);
    let mut all: BTreeMap<String, Vec<_>> = names.values().map(|name| (name.clone(), Vec::new())).collect();
    for route in service_routes.iter().filter(|route| is_on_gateway(route)) {
        if let Some(routes) = names.get(&route.host).and_then(|name| all.get_mut(name)) {
            routes.push((route.host.as_str(), &route.service));
        }
    }
    all
}

/// True if the gateway has the route, if only to respond with 503. A host name without such a route counts as the operator's.
const fn is_on_gateway(route: &ServiceRoute) -> bool {
    match &route.rejection {
        None | Some(RouteRejection::NoBackend(_) | RouteRejection::Denied { .. }) => true,
        Some(
            RouteRejection::NoGateway
            | RouteRejection::NotGranted
            | RouteRejection::HostTaken
            | RouteRejection::NoWildcardCertificate
            | RouteRejection::Conflict(_),
        ) => false,
    }
}

impl WantedCertificate {
    pub(super) fn name(&self) -> &str {
        &self.record.host.name
    }

    /// Returns the time of the next order.
    pub(super) fn due(&self) -> Timestamp {
        let issued = self.record.issued.as_ref().filter(|issued| issued.directory == self.acme.directory);
        match &self.record.failure {
            Some(failure) if failure.inputs == self.inputs => failure.at + failure.backoff(),
            Some(failure) => failure.at,
            None => issued.map_or(Timestamp::EPOCH, |issued| issued.renew),
        }
    }

    pub(super) const fn is_routine_renewal(&self) -> bool {
        self.record.issued.is_some() && self.record.failure.is_none()
    }

    /// Returns the conditions of a failed order or an expired certificate, for the operator and for the owners of the routes.
    pub(super) fn conditions(&self, now: Timestamp) -> Vec<Condition> {
        let name = self.name();
        let failure = self.record.failure.as_ref();
        let (kind, severity, mut message) = match &self.record.issued {
            Some(issued) if issued.expires < now => {
                (ConditionKind::CertificateInvalid, Severity::Page, format!("the certificate for {name} has expired"))
            }
            _ if failure.is_none() => return Vec::new(),
            Some(issued) => {
                let message =
                    format!("cannot renew the certificate for {name}, which {}", view::expiry(issued.expires, now));
                (ConditionKind::CertificateExpiring, Severity::Ticket, message)
            }
            None => {
                (ConditionKind::CertificateInvalid, Severity::Ticket, format!("cannot obtain a certificate for {name}"))
            }
        };
        let mut details = format!("gateway {}: {message}", self.gateway);
        if let Some(failure) = failure {
            details = format!("{details}: {}", failure.details());
            message = format!("{message}: {}", failure.error);
        }
        let mut conditions = self.owner_conditions(kind, severity, &message);
        if self.team.is_none() {
            conditions.push(Condition::new(kind, severity, format!("service/{}", self.gateway), details));
        }
        conditions
    }

    pub(super) fn owner_conditions(&self, kind: ConditionKind, severity: Severity, message: &str) -> Vec<Condition> {
        let hint = if self.team.is_some() {
            "check that the name's DNS records point to the gateway; a push retries the order"
        } else {
            "an operator sees the details with `icefield events --kind trust`"
        };
        let condition =
            |owner| Condition::new(kind, severity, format!("service/{owner}"), message.to_owned()).hint(hint);
        self.owners.iter().map(condition).collect()
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::{Route, RouteAction};

    use super::*;

    #[test]
    fn a_broken_route_keeps_its_certificate_with_its_team() {
        let routes = vec![Route::new("shop.test/*", RouteAction::Forward(Vec::new()))];
        let gateway = Gateway { routes, ..Gateway::default() };
        let route = |service: &str, rejection| ServiceRoute {
            service: service.parse().unwrap(),
            host: "shop.test".into(),
            path: "/*".into(),
            rejection: Some(rejection),
        };
        let declared = [
            route("blog/web", RouteRejection::NotGranted),
            route("shop/web", RouteRejection::NoBackend("shop/api".parse().unwrap())),
        ];
        assert_eq!(routes_by_certificate(&gateway, &declared)["shop.test"], [("shop.test", &declared[1].service)]);
    }

    #[test]
    fn only_the_newest_valid_certificates_are_kept_without_a_route() {
        let names: Vec<SecretName> = (0..103).map(|index| SecretName::new(&format!("s{index}")).unwrap()).collect();
        let expiries = std::iter::once(None).chain((1..103).map(|at| Some(Timestamp::from_millis(at))));
        let unused: Vec<_> = names.iter().zip(expiries).collect();
        assert_eq!(obsolete(unused.clone(), Timestamp::EPOCH), [2, 1, 0].map(|index| names[index].clone()));
        assert_eq!(obsolete(unused, Timestamp::from_millis(50)).len(), 51);
    }
}
