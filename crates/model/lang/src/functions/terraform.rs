use std::cell::Cell;

use icefield_infra::{Address, Backend, Output, Provider, Reference, Resource, Settings, Subject, Target};

use super::secret::secret;
use super::{Function, Outcome};
use crate::arg::Arg;
use crate::call::Call;
use crate::call_site::Location;
use crate::component::Component;
use crate::docs::{FunctionDoc, optional, optional_positional, positional};
use crate::reference::ReferenceValue;
use crate::report::Report;

pub(crate) static TERRAFORM: Function = Function {
    doc: FunctionDoc {
        name: "terraform",
        summary: "Declares a Terraform resource, such as a network or a bucket, and returns a reference to it. References expose the \
         resource's attributes and can be concatenated with strings.",
        parameters: &[
            positional("type", "\"aws_vpc\"", "The resource's type."),
            positional("name", "\"main\"", "The name of the Terraform block."),
            optional_positional(
                "settings",
                "{\"cidr_block\": \"10.0.0.0/16\"}",
                "None",
                "The resource's arguments and blocks, which may contain references and secret(). If omitted, the call only refers \
                 to the resource.",
            ),
        ],
        example: "net = terraform(\"aws_vpc\", \"main\", {\"cidr_block\": \"10.0.0.0/16\"})\n\
                  terraform(\"aws_subnet\", \"a\", {\"vpc_id\": net.id, \"cidr_block\": \"10.0.1.0/24\"})",
    },
    call: |call| declare(call, false),
};

pub(crate) static TERRAFORM_DATA: Function = Function {
    doc: FunctionDoc {
        name: "terraform_data",
        summary: "Declares a Terraform data source and returns a reference to it.",
        parameters: &[
            positional("type", "\"aws_route53_zone\"", "The data source's type."),
            positional("name", "\"shop\"", "The name of the Terraform block."),
            optional_positional(
                "settings",
                "{\"name\": \"example.com\"}",
                "None",
                "The data source's arguments, as for terraform().",
            ),
        ],
        example: "zone = terraform_data(\"aws_route53_zone\", \"shop\", {\"name\": \"example.com\"})",
    },
    call: |call| declare(call, true),
};

fn declare<'v>(call: &mut Call<'_, 'v>, is_data: bool) -> Outcome<'v> {
    let kind = call.field("type", identifier);
    let name = call.field("name", identifier);
    let settings = call.has("settings").then(|| call.field_or("settings", Settings::new(), settings));
    let (Some(kind), Some(name)) = (kind, name) else { return Outcome::Invalid };
    let address = Address { is_data, kind, name };
    let mut declarations = call.session.declarations.borrow_mut();
    if let Some(settings) = settings
        && declarations.count(call)
    {
        let declared = &mut declarations.infrastructure;
        declared.note(Subject::Resource(declared.all.resources.len()), call);
        declared.all.resources.push(Resource { address: address.clone(), settings });
    }
    Outcome::Reference(Reference::to(Target::Resource(address)))
}

pub(crate) static TERRAFORM_OUTPUT: Function = Function {
    doc: FunctionDoc {
        name: "terraform_output",
        summary: "Passes a Terraform output to services. `icefield machine apply` stores it as a cluster secret; use the result anywhere \
         secret() is accepted.",
        parameters: &[
            positional("name", "\"uploads\"", "The secret's name."),
            positional("value", "\"s3://uploads\"", "A reference, or a string containing references."),
            optional("namespace", "\"team-a\"", "None", "The namespace of the services that use it."),
        ],
        example: "env = {\"BUCKET\": terraform_output(\"uploads\", terraform(\"aws_s3_bucket\", \"uploads\", {}).id)}",
    },
    call: |call| {
        let name = call.field("name", |arg| arg.name());
        let value = call.field("value", text);
        let namespace = call.field("namespace", |arg| arg.name());
        let (Some(name), Some(value)) = (name, value) else { return Outcome::Invalid };
        let mut declarations = call.session.declarations.borrow_mut();
        if declarations.count(call) {
            let declared = &mut declarations.infrastructure;
            declared.note(Subject::Output(declared.all.outputs.len()), call);
            declared.all.outputs.push(Output { name: name.clone(), namespace, value });
        }
        Outcome::Component(Component::Secret(name.into()))
    },
};

pub(crate) static TERRAFORM_BACKEND: Function = Function {
    doc: FunctionDoc {
        name: "terraform_backend",
        summary: "Stores Terraform state in a remote backend instead of locally.",
        parameters: &[
            positional("type", "\"s3\"", "The backend's type."),
            positional(
                "settings",
                "{\"bucket\": \"states\", \"key\": \"shop/{state}\"}",
                "The backend's arguments. {state} expands to the name of each Terraform state.",
            ),
        ],
        example: "terraform_backend(\"s3\", {\"bucket\": \"states\", \"key\": \"shop/{state}\", \"use_lockfile\": True})",
    },
    call: |call| {
        let kind = call.field("type", identifier);
        let settings = call.field("settings", settings);
        let declared = &mut call.session.declarations.borrow_mut().infrastructure;
        if declared.all.backend.is_some() {
            call.session.report(Report::new(Location::callee(&call.site), "terraform_backend() was already called"));
        } else if let Some((kind, settings)) = kind.zip(settings) {
            declared.note(Subject::Backend, call);
            declared.all.backend = Some(Backend { kind, settings });
        }
        Outcome::Nothing
    },
};

pub(crate) static PROVIDER: Function = Function {
    doc: FunctionDoc {
        name: "provider",
        summary: "Configures a Terraform provider. Optional for aws, azurerm, google, hcloud and proxmox, which read their own environment \
         variables.",
        parameters: &[
            positional("name", "\"hcloud\"", "The provider's local name, which prefixes its resource types."),
            optional_positional(
                "settings",
                "{\"token\": secret(\"hcloud-token\")}",
                "{}",
                "The provider's arguments. Credentials must be secret().",
            ),
            optional(
                "source",
                "\"hetznercloud/hcloud\"",
                "None",
                "The provider's source address in the Terraform registry.",
            ),
            optional("version", "\"~> 1.52\"", "None", "The version constraint."),
        ],
        example: "provider(\"aws\", {\"region\": \"eu-central-1\"})",
    },
    call: |call| {
        let name = call.field("name", identifier);
        let settings = call.field_or("settings", Settings::new(), settings);
        let source = call.field("source", |arg| arg.text());
        let version = call.field("version", |arg| arg.text());
        let mut declarations = call.session.declarations.borrow_mut();
        if let Some(name) = name
            && declarations.count(call)
        {
            let declared = &mut declarations.infrastructure;
            declared.note(Subject::Provider(declared.all.providers.len()), call);
            declared.all.providers.push(Provider { name, source, version, settings });
        }
        Outcome::Nothing
    },
};

pub(crate) static EACH_MACHINE: Function = Function {
    doc: FunctionDoc {
        name: "each_machine",
        summary: "Refers to one machine of a pool, so that the resource with this reference exists once for each. Besides the \
                  cloud's attributes it has node (its name), number, and for terraform_machine() user_data or user_data_base64.",
        parameters: &[positional("pool", "\"web\"", "The name of the node pool.")],
        example: "address = each_machine(\"web\").private_ip",
    },
    call: |call| reference(call.field("pool", |arg| arg.name()).map(Target::EachMachine)),
};

pub(crate) static MACHINES: Function = Function {
    doc: FunctionDoc {
        name: "machines",
        summary: "Refers to all machines of a pool that has at most 500. Each of its attributes is a list.",
        parameters: &[positional("pool", "\"web\"", "The name of the node pool.")],
        example: "addresses = machines(\"web\").public_ip",
    },
    call: |call| reference(call.field("pool", |arg| arg.name()).map(Target::AllMachines)),
};

pub(crate) static PORT_OF: Function = Function {
    doc: FunctionDoc {
        name: "port_of",
        summary: "Refers to the number of a fixed port, for a firewall or a load balancer in terraform().",
        parameters: &[
            positional("service", "\"web\"", "The service or the gateway."),
            positional("port", "\"http\"", "The port's name."),
        ],
        example: "number = port_of(\"web\", \"http\")",
    },
    call: |call| {
        let service = call.field("service", |arg| arg.service_name());
        let port = call.field("port", |arg| arg.name());
        reference(service.zip(port).map(|(service, port)| Target::Port(service, port)))
    },
};

fn reference<'v>(target: Option<Target>) -> Outcome<'v> {
    target.map_or(Outcome::Invalid, |target| Outcome::Reference(Reference::to(target)))
}

pub(super) fn identifier(arg: &Arg<'_, '_>) -> Option<String> {
    let text = arg.text()?;
    if Address::is_identifier(&text) {
        return Some(text);
    }
    arg.reject("invalid Terraform identifier", "use letters, digits, '_' and '-', and begin with a letter".to_owned())
}

/// Reads a string or a reference.
pub(super) fn text(arg: &Arg<'_, '_>) -> Option<String> {
    ReferenceValue::text_of(arg.value()).map(str::to_owned).or_else(|| arg.text())
}

/// Reads a dictionary of JSON values, references and secrets.
pub(super) fn settings(arg: &Arg<'_, '_>) -> Option<Settings> {
    // Nested lists that share elements expand exponentially in JSON ("billion laughs").
    const MAX_VALUES: usize = 100_000;
    let values = Cell::new(0);
    let special = |value: &Arg<'_, '_>| {
        values.set(values.get() + 1);
        if values.get() > MAX_VALUES {
            return Some(arg.reject(format!("these settings have more than {MAX_VALUES} values"), None));
        }
        if value.is_component() {
            let name = value.component("a plain value, a reference or secret()", secret);
            return Some(name.map(|name| Reference::to(Target::Secret(name)).to_string()));
        }
        ReferenceValue::from_value(value.value()).map(|reference| Some(reference.text.clone()))
    };
    arg.entries(|_, value| value.json_with(&special)).map(Settings::from_iter)
}
