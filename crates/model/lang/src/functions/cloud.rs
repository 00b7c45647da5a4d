use icefield_infra::{Cloud, CloudMachine, Settings};

use super::terraform::{identifier, settings, text};
use super::{Function, Outcome};
use crate::call::Call;
use crate::component::Component;
use crate::docs::{FunctionDoc, ParameterDoc, optional, positional, required};

const IMAGE: ParameterDoc = optional(
    "image",
    "\"12345\"",
    "None",
    "The cloud image ID; defaults to the image named CLUSTER-POOL. Existing machines keep their image.",
);
const DISK: ParameterDoc = optional("disk", "\"80GiB\"", "\"40GiB\"", "The size of the disk.");
const SETTINGS: ParameterDoc = optional(
    "settings",
    "{}",
    "{}",
    "Extra arguments for the machine's Terraform resource. They override the generated ones.",
);
const SUBNET: ParameterDoc =
    optional("subnet", "\"subnet-1\"", "None", "The id of the subnet, instead of the default one.");

pub(crate) static HETZNER: Function = Function {
    doc: FunctionDoc {
        name: "hetzner",
        summary: "Provisions a pool as Hetzner Cloud servers.",
        parameters: &[
            required("type", "\"cx32\"", "The server type."),
            required("location", "\"fsn1\"", "The provider's region or data center."),
            IMAGE,
            SETTINGS,
        ],
        example: "pool(\"web\", count = 3, machine = hetzner(type = \"cx32\", location = \"fsn1\"))",
    },
    call: |call| {
        let cloud = Cloud::Hetzner { kind: required_string(call, "type"), location: required_string(call, "location") };
        machine(call, cloud)
    },
};

pub(crate) static AWS: Function = Function {
    doc: FunctionDoc {
        name: "aws",
        summary: "Provisions a pool as Amazon EC2 instances, in the region of provider(\"aws\").",
        parameters: &[required("type", "\"m7i.large\"", "The instance type."), SUBNET, IMAGE, DISK, SETTINGS],
        example: "pool(\"web\", count = 3, machine = aws(type = \"m7i.large\"))",
    },
    call: |call| {
        let cloud = Cloud::Aws { kind: required_string(call, "type"), subnet: call.field("subnet", text) };
        machine(call, cloud)
    },
};

pub(crate) static GCP: Function = Function {
    doc: FunctionDoc {
        name: "gcp",
        summary: "Provisions a pool as Google Compute Engine instances, in the project of provider(\"google\").",
        parameters: &[
            required("type", "\"n2-standard-4\"", "The machine type."),
            required("zone", "\"europe-west3-a\"", "The zone."),
            SUBNET,
            IMAGE,
            DISK,
            SETTINGS,
        ],
        example: "pool(\"web\", count = 3, machine = gcp(type = \"n2-standard-4\", zone = \"europe-west3-a\"))",
    },
    call: |call| {
        let cloud = Cloud::Gcp {
            kind: required_string(call, "type"),
            zone: required_string(call, "zone"),
            subnet: call.field("subnet", text),
        };
        machine(call, cloud)
    },
};

pub(crate) static AZURE: Function = Function {
    doc: FunctionDoc {
        name: "azure",
        summary: "Provisions a pool as Azure VMs, each with a network interface.",
        parameters: &[
            required("type", "\"Standard_D4s_v5\"", "The Azure VM size."),
            required("location", "\"westeurope\"", "The provider's region or data center."),
            required("resource_group", "\"shop\"", "The name of the resource group."),
            required("subnet", "\"/subscriptions/…\"", "The id of the subnet."),
            required("ssh_key", "\"ssh-ed25519 AAAA…\"", "An SSH public key, which Azure requires."),
            IMAGE,
            DISK,
            SETTINGS,
        ],
        example: "pool(\"web\", machine = azure(type = \"Standard_D4s_v5\", location = \"westeurope\", resource_group = \"shop\",\n    \
                  subnet = \"/subscriptions/…\", ssh_key = \"ssh-ed25519 AAAA…\"))",
    },
    call: |call| {
        let [kind, location, resource_group, subnet, ssh_key] =
            ["type", "location", "resource_group", "subnet", "ssh_key"].map(|name| required_string(call, name));
        machine(call, Cloud::Azure { kind, location, resource_group, subnet, ssh_key })
    },
};

pub(crate) static PROXMOX: Function = Function {
    doc: FunctionDoc {
        name: "proxmox",
        summary: "Provisions a pool as VMs on a Proxmox VE host.",
        parameters: &[
            required("host", "\"pve\"", "The name of the Proxmox node."),
            required("cores", "4", "The number of cores."),
            required("memory", "\"8GiB\"", "The memory of each VM."),
            optional("datastore", "\"ceph\"", "\"local-lvm\"", "The storage for disks."),
            optional(
                "snippets",
                "\"nfs\"",
                "\"local\"",
                "The Proxmox storage for cloud-init data and images. It must allow snippets and imports.",
            ),
            optional("bridge", "\"vmbr1\"", "\"vmbr0\"", "The network bridge."),
            IMAGE,
            DISK,
            SETTINGS,
        ],
        example: "pool(\"web\", count = 3, machine = proxmox(host = \"pve\", cores = 4, memory = \"8GiB\"))",
    },
    call: |call| {
        let cloud = Cloud::Proxmox {
            host: required_string(call, "host"),
            cores: call.field_or("cores", 1, |arg| arg.integer(1, 1_024)),
            memory_mib: call.field_or("memory", 0, |arg| Some(arg.bytes()?.get().div_ceil(1 << 20))),
            datastore: call.field_or("datastore", "local-lvm".into(), text),
            snippets: call.field_or("snippets", "local".into(), text),
            bridge: call.field_or("bridge", "vmbr0".into(), text),
        };
        machine(call, cloud)
    },
};

pub(crate) static TERRAFORM_MACHINE: Function = Function {
    doc: FunctionDoc {
        name: "terraform_machine",
        summary: "Provisions a pool with any other Terraform provider.",
        parameters: &[
            positional("type", "\"digitalocean_droplet\"", "The type of the resource."),
            positional(
                "settings",
                "{\"user_data\": each_machine(\"web\").user_data}",
                "The resource's arguments. One of them must pass the machine's user data.",
            ),
        ],
        example: "provider(\"digitalocean\", source = \"digitalocean/digitalocean\")\n\
                  own = each_machine(\"web\")\n\
                  pool(\"web\", cpu = 2, memory = \"3GiB\", machine = terraform_machine(\"digitalocean_droplet\",\n    \
                  {\"name\": own.node, \"size\": \"s-2vcpu-4gb\", \"image\": \"12345\", \"user_data\": own.user_data}))",
    },
    call: |call| {
        let resource = call.field_or("type", String::new(), identifier);
        machine(call, Cloud::Other { resource })
    },
};

/// Reads a required string. If it is missing, the call is marked invalid and its result is discarded.
fn required_string(call: &mut Call<'_, '_>, name: &'static str) -> String {
    call.field_or(name, String::new(), text)
}

fn machine<'v>(call: &mut Call<'_, 'v>, cloud: Cloud) -> Outcome<'v> {
    let machine = CloudMachine {
        cloud,
        image: call.field("image", text),
        disk_gib: call.field_or("disk", 40, |arg| Some(arg.size()?.get().div_ceil(1 << 30))),
        settings: call.field_or("settings", Settings::new(), settings),
    };
    Outcome::component(call.broken.is_empty().then(|| Component::Cloud(Box::new(machine))))
}
