use std::net::IpAddr;

use icefield_spec::FloatingIp;

use super::secret::secret_entries;
use super::{Function, Outcome};
use crate::arg::Arg;
use crate::component::Component;
use crate::docs::{FunctionDoc, optional, positional};

pub(crate) static FLOATING_IP: Function = Function {
    doc: FunctionDoc {
        name: "floating_ip",
        summary: "An address that follows a healthy replica of a gateway, by VRRP. The gateway's nodes need keepalived.",
        parameters: &[
            positional("address", "\"203.0.113.10\"", "An IPv4 or IPv6 address that no machine has."),
            optional(
                "interface",
                "\"eth1\"",
                "None",
                "The interface that gets the address, if not the one with the node's own address.",
            ),
            optional(
                "hook",
                "[\"assign-address\"]",
                "[]",
                "An idempotent command that tells a cloud to route $ICEFIELD_FLOATING_IP to $ICEFIELD_NODE. The holder runs it \
                 when it takes over, and then periodically.",
            ),
            optional("env", "{\"TOKEN\": secret(\"cloud\")}", "{}", "The hook's environment: strings or secret()."),
        ],
        example: "gateway(\"public\",\n    routes = [route(\"shop.example.com\", to = \"front\")],\n    floating_ip = floating_ip(\"203.0.113.10\", interface = \"eth1\"),\n)",
    },
    call: |call| {
        let address = call.field("address", address);
        let interface = call.field("interface", |arg| arg.text());
        let hook = call.field_or("hook", Vec::new(), |arg| arg.items(|item| item.text()));
        let (env, secret_env) = call.field("env", secret_entries).unwrap_or_default();
        let floating = call.if_valid(address).map(|address| FloatingIp { address, interface, hook, env, secret_env });
        Outcome::component(floating.map(Component::FloatingIp))
    },
};

/// Reads the argument `floating_ip` of a gateway.
pub(super) fn floating_ip(arg: &Arg<'_, '_>) -> Option<FloatingIp> {
    if arg.value().unpack_str().is_some() {
        return address(arg).map(FloatingIp::new);
    }
    arg.component("an IP address or a call to floating_ip()", |component| match component {
        Component::FloatingIp(floating) => Some(floating),
        _ => None,
    })
}

fn address(arg: &Arg<'_, '_>) -> Option<IpAddr> {
    let text = arg.text()?;
    let help = "write it like \"203.0.113.10\", without a prefix length";
    text.parse().ok().or_else(|| arg.reject(format!("{text:?} is not an IP address"), help.to_owned()))
}
