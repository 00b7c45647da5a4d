use std::net::IpAddr;

use super::Check;
use crate::{FloatingIp, Service, ServiceName, is_env_name};

impl Check<'_> {
    /// Checks the floating IP of the gateway `name`.
    pub(super) fn floating_ip(&mut self, at: &str, name: &ServiceName, service: &Service, floating: &FloatingIp) {
        let address = floating.address;
        if name.namespace().is_some() || service.namespace.is_some() {
            self.report(at, "a gateway in a namespace cannot have a floating IP").help =
                Some("declare routes on a gateway of the fleet instead".into());
            return;
        }
        if !is_routable(address) {
            self.report(at, format!("{address} cannot be a floating IP")).help =
                Some("use a free unicast address that clients can reach".into());
        }
        let earlier = self.spec.gateways().take_while(|(other, _)| *other != name);
        for (other, gateway) in earlier {
            if gateway.floating_ip.as_ref().is_some_and(|theirs| theirs.router_id() == floating.router_id()) {
                self.report(at, format!("{address} has the same VRRP router ID as the floating IP of {other}")).help =
                    Some("use addresses that differ in their last byte".into());
            }
        }
        // The name becomes part of keepalived's config.
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        if let Some(interface) = &floating.interface
            && !((1..=15).contains(&interface.len()) && interface.bytes().all(is_allowed))
        {
            self.report(at, format!("{interface:?} is not an interface name like \"eth0\""));
        }
        for variable in floating.env.keys().chain(floating.secret_env.keys()) {
            if floating.hook.is_empty() {
                self.report(at, format!("env sets {variable:?}, but there is no hook"));
            } else if !is_env_name(variable) {
                self.report(at, format!("invalid variable name {variable:?}"));
            }
        }
    }
}

const fn is_routable(address: IpAddr) -> bool {
    let is_special = match address {
        IpAddr::V4(v4) => v4.is_broadcast() || v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_unicast_link_local() || v6.to_ipv4_mapped().is_some(),
    };
    !(is_special || address.is_unspecified() || address.is_loopback() || address.is_multicast())
}
