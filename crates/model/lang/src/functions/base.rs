use icefield_spec::{Base, RebootPolicy, StorePath, Update};
use serde_json::Map;

use super::module::nix_module;
use super::service::update;
use super::unit::health;
use super::{Function, Outcome};
use crate::component::Component;
use crate::declarations::Declared;
use crate::docs::{FunctionDoc, optional, positional};

pub(crate) static BASE: Function = Function {
    doc: FunctionDoc {
        name: "base",
        summary: "Declares a configuration that nodes are built from: packages, time, NixOS options and modules.",
        parameters: &[
            positional("name", "\"std\"", "The name of the base. Nodes and pools select it with their base argument."),
            optional("packages", "[\"htop\"]", "[]", "Packages of nixpkgs by attribute path."),
            optional(
                "time",
                "ntp([\"0.pool.ntp.org\"])",
                "None",
                "The source of the nodes' time: ntp(), ptp() or gps().",
            ),
            optional(
                "nixos",
                "{\"boot.tmp.useTmpfs\": True}",
                "{}",
                "NixOS options by dotted path. Names with dots are in quotes: services.nginx.virtualHosts.\"example.com\".root.",
            ),
            optional("modules", "[nix_file(\"base.nix\")]", "[]", "NixOS modules, from nix_file() or nix_text()."),
            optional("nixpkgs", "\"github:NixOS/nixpkgs/nixos-26.05\"", "None", "The nixpkgs to use."),
            optional(
                "flake",
                "\".#web\"",
                "None",
                "A NixOS configuration in a flake to start from, written as for `nixos-rebuild --flake`; `icefield import` writes these.",
            ),
            optional(
                "root",
                "\"debian.tar\"",
                "None",
                "A non-NixOS root file system (tar archive or directory) to build images from. Cannot be combined with any setting \
                 except time.",
            ),
            optional(
                "image",
                "\"qcow2\"",
                "None",
                "The format of the NixOS image that its nodes boot from, which gives them file systems and a boot loader.",
            ),
            optional(
                "unmanaged",
                "True",
                "False",
                "True if another tool manages the nodes' OS, so `icefield apply` does not touch it.",
            ),
            optional(
                "system",
                "\"/nix/store/s5zyn9lmv8cd1ag8hsh3iqfd6vjxfk2q-nixos-system\"",
                "None",
                "The store path of a NixOS system that was built elsewhere. It must include the module services.icefield.",
            ),
            optional(
                "update",
                "rolling(max_unavailable = 2)",
                "None",
                "The node update strategy, applied zone by zone: rolling() or canary(). Defaults to one canary node, then one node \
                 at a time; each must be healthy for 30s within 10m.",
            ),
            optional(
                "health",
                "command([\"systemctl\", \"is-system-running\"])",
                "None",
                "A command that checks a node after it has switched to a new system.",
            ),
            optional(
                "reboot",
                "\"never\"",
                "\"auto\"",
                "When nodes reboot into a new system: \"auto\" for a new kernel or initrd, \"always\", or \"never\".",
            ),
        ],
        example: "base(\"std\", packages = [\"htop\"], nixos = {\"networking.firewall.allowedTCPPorts\": [22]})",
    },
    call: |call| {
        let name = call.field("name", |arg| arg.name());
        let nixos = call.field_or("nixos", Vec::new(), |arg| arg.entries(|_, value| value.json()));
        let base = Base {
            packages: call.field_or("packages", Vec::new(), |arg| arg.items(|item| item.text())),
            time: call.field("time", |arg| {
                arg.component("a time source, like ntp([\"0.pool.ntp.org\"])", |component| match component {
                    Component::Time(time) => Some(time),
                    _ => None,
                })
            }),
            nixos: nixos.into_iter().collect::<Map<_, _>>(),
            modules: call.field_or("modules", Vec::new(), |arg| arg.items(nix_module)),
            nixpkgs: call.field("nixpkgs", |arg| arg.text()),
            flake: call.field("flake", |arg| arg.text()),
            root: call.field("root", |arg| arg.text()),
            image: call.field("image", |arg| arg.text()),
            unmanaged: call.field_or("unmanaged", false, |arg| arg.flag()),
            system: call.field("system", |arg| {
                StorePath::new(&arg.text()?).map_err(|error| arg.reject::<()>(error.to_string(), None)).ok()
            }),
            update: call.field("update", update).map(|(update, has_deadline)| match has_deadline {
                true => update,
                false => Update { deadline: Base::default().update().deadline, ..update },
            }),
            health: call.field("health", health),
            reboot: call.field_or("reboot", RebootPolicy::Auto, |arg| {
                arg.choice(&[
                    ("auto", RebootPolicy::Auto),
                    ("always", RebootPolicy::Always),
                    ("never", RebootPolicy::Never),
                ])
            }),
            drivers: Vec::new(),
        };
        call.session.declarations.borrow_mut().insert(call, name, Declared::Base(Box::new(base)));
        Outcome::Nothing
    },
};
