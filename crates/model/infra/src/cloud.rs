//! The Terraform resources for one machine of a pool.

use icefield_spec::Name;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::reference::references;
use crate::{Address, MachineSize, Reference, Resource, Role, Settings, Target, UnknownMachineType};

/// The machine template of a cloud pool.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CloudMachine {
    /// The cloud provider and its specific settings.
    pub cloud: Cloud,
    /// The cloud's name for the pool's image; `None` for the one that is named after the cluster and the pool.
    pub image: Option<String>,
    /// The size of the disk, in GiB.
    pub disk_gib: u64,
    /// Extra arguments for the machine's resource. They override the generated ones; null removes one.
    pub settings: Settings,
}

/// A cloud or a hypervisor. Strings may hold references.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields are the parameters of the language's functions, which describe them")]
pub enum Cloud {
    Hetzner {
        kind: String,
        location: String,
    },
    Aws {
        kind: String,
        subnet: Option<String>,
    },
    Gcp {
        kind: String,
        zone: String,
        subnet: Option<String>,
    },
    Azure {
        kind: String,
        location: String,
        resource_group: String,
        subnet: String,
        ssh_key: String,
    },
    Proxmox {
        host: String,
        cores: u32,
        memory_mib: u64,
        datastore: String,
        snippets: String,
        bridge: String,
    },
    /// Any other resource of this type.
    Other {
        resource: String,
    },
}

/// The inputs for naming a pool's resources.
struct PoolNames<'a> {
    cluster: &'a Name,
    pool: &'a Name,
    /// The name of the machine's resource, without its group.
    resource: String,
}

impl PoolNames<'_> {
    fn each(&self, path: &str) -> String {
        Reference { target: Target::EachMachine(self.pool.clone()), path: path.into() }.to_string()
    }

    fn image(&self) -> String {
        format!("{}-{}", self.cluster, self.pool)
    }

    /// Returns the labels that identify the machines on the cloud bill.
    fn labels(&self) -> Value {
        json!({"icefield-cluster": self.cluster, "icefield-pool": self.pool})
    }
}

/// The resources of a pool.
#[derive(Debug, Default)]
pub(crate) struct PoolResources {
    /// The resources that each machine has, beginning with the machine itself.
    pub(crate) parts: Vec<Resource>,
    /// The data source that finds the image.
    pub(crate) image: Option<Resource>,
}

impl PoolResources {
    /// Adds a per-machine auxiliary resource, and returns a reference to its ID.
    fn add(&mut self, kind: &str, name: String, settings: Value) -> String {
        self.parts.push(resource(Address::of_resource(kind, name), settings));
        self.parts.last().map(id).unwrap_or_default()
    }

    /// Adds the data source of the image, and returns the reference to its id.
    fn find_image(&mut self, kind: &str, names: &PoolNames<'_>, query: Value) -> String {
        let address = Address { is_data: true, kind: kind.into(), name: names.resource.clone() };
        id(self.image.insert(resource(address, query)))
    }
}

fn resource(address: Address, settings: Value) -> Resource {
    let Value::Object(settings) = settings else { unreachable!("settings are written as objects") };
    Resource { address, settings }
}

fn id(resource: &Resource) -> String {
    Reference { target: Target::Resource(resource.address.clone()), path: ".id".into() }.to_string()
}

impl CloudMachine {
    /// Returns the hardware; `None` for a resource that Icefield does not know.
    pub fn size(&self) -> Option<Result<MachineSize, UnknownMachineType>> {
        Some(match &self.cloud {
            Cloud::Hetzner { kind, .. } => MachineSize::from_hetzner(kind),
            Cloud::Aws { kind, .. } => MachineSize::from_aws(kind),
            Cloud::Gcp { kind, .. } => MachineSize::from_gcp(kind),
            Cloud::Azure { kind, .. } => MachineSize::from_azure(kind),
            Cloud::Proxmox { cores, memory_mib, .. } => {
                Ok(MachineSize { cores: *cores, memory_mib: *memory_mib, is_arm: false })
            }
            Cloud::Other { .. } => return None,
        })
    }

    /// Returns the provider's instance type.
    pub fn kind(&self) -> &str {
        match &self.cloud {
            Cloud::Hetzner { kind, .. }
            | Cloud::Aws { kind, .. }
            | Cloud::Gcp { kind, .. }
            | Cloud::Azure { kind, .. } => kind,
            Cloud::Proxmox { .. } => "proxmox",
            Cloud::Other { resource } => resource,
        }
    }

    pub(crate) fn resources(&self, cluster: &Name, pool: &Name, role: Role) -> PoolResources {
        let names = PoolNames { cluster, pool, resource: format!("{}_{pool}", role.prefix()) };
        let mut all = PoolResources::default();
        let (kind, mut settings, fixed) = self.machine(&names, &mut all);
        merge(&mut settings, &self.settings);
        let mut machine = resource(Address::of_resource(kind, names.resource), settings);
        let mut fixed: Vec<Value> = fixed.iter().map(|path| json!(path)).collect();
        if fixed.is_empty() {
            let has_seed = |value: &Value| references(value).iter().any(Reference::is_user_data);
            let with_seed = machine.settings.iter().filter(|(key, value)| *key != "provisioner" && has_seed(value));
            fixed.extend(with_seed.map(|(key, _)| json!(key)));
        }
        let lifecycle = machine.settings.entry("lifecycle").or_insert_with(|| json!({}));
        if let Some(lifecycle) = lifecycle.as_object_mut()
            && let Some(own) = lifecycle.entry("ignore_changes").or_insert_with(|| json!([])).as_array_mut()
        {
            own.extend(fixed);
        }
        all.parts.insert(0, machine);
        all
    }

    /// Returns the type and arguments of the machine's resource, and the arguments to list in `ignore_changes`: the seed is deleted after
    /// use, and a new image must not implicitly replace a whole pool.
    fn machine(&self, names: &PoolNames<'_>, all: &mut PoolResources) -> (&str, Value, &'static [&'static str]) {
        let node = names.each(Reference::NODE);
        let user_data = names.each(Reference::USER_DATA[0]);
        let mut image = |kind, query| self.image.clone().unwrap_or_else(|| all.find_image(kind, names, query));
        match &self.cloud {
            Cloud::Hetzner { kind, location } => {
                let architecture = if kind.starts_with("cax") { "arm" } else { "x86" };
                let query = json!({"with_selector": format!("icefield={}", names.image()), "with_architecture": architecture,
                    "most_recent": true});
                let settings = json!({"name": node, "server_type": kind, "location": location, "labels": names.labels(),
                    "image": image("hcloud_image", query), "user_data": user_data});
                ("hcloud_server", settings, &["image", "user_data"])
            }
            Cloud::Aws { kind, subnet } => {
                // An image's name is unique, so uploads have a version after a slash.
                let query = json!({"owners": ["self"], "most_recent": true,
                    "filter": [{"name": "name", "values": [names.image(), format!("{}/*", names.image())]}]});
                let mut tags = names.labels();
                tags["Name"] = json!(node);
                // A metadata hop limit of 1 keeps containers in their own network namespace from reading the seed.
                let settings = json!({"instance_type": kind, "subnet_id": subnet, "ami": image("aws_ami", query), "tags": tags,
                    "user_data": user_data, "root_block_device": {"volume_size": self.disk_gib},
                    "metadata_options": {"http_tokens": "required", "http_put_response_hop_limit": 1}});
                ("aws_instance", settings, &["ami", "user_data"])
            }
            Cloud::Gcp { kind, zone, subnet } => {
                let image = self.image.clone().unwrap_or_else(|| format!("family/{}", names.image()));
                let network = subnet.as_ref().map_or(json!({"network": "default"}), |id| json!({"subnetwork": id}));
                let settings = json!({"name": node, "machine_type": kind, "zone": zone, "labels": names.labels(),
                    "boot_disk": {"initialize_params": {"image": image, "size": self.disk_gib}},
                    "network_interface": network, "metadata": {"user-data": user_data}});
                (
                    "google_compute_instance",
                    settings,
                    &["boot_disk[0].initialize_params[0].image", "metadata[\"user-data\"]"],
                )
            }
            Cloud::Azure { kind, location, resource_group, subnet, ssh_key } => {
                let image =
                    image("azurerm_image", json!({"name": names.image(), "resource_group_name": resource_group}));
                let interface = json!({"name": node, "location": location, "resource_group_name": resource_group,
                    "ip_configuration": {"name": "main", "subnet_id": subnet, "private_ip_address_allocation": "Dynamic"}});
                let interface =
                    all.add("azurerm_network_interface", format!("{}_interface", names.resource), interface);
                let settings = json!({"name": node, "size": kind, "location": location, "resource_group_name": resource_group,
                    "network_interface_ids": [interface], "source_image_id": image, "tags": names.labels(),
                    "admin_username": "icefield", "admin_ssh_key": {"username": "icefield", "public_key": ssh_key},
                    "os_disk": {"caching": "ReadWrite", "storage_account_type": "StandardSSD_LRS", "disk_size_gb": self.disk_gib},
                    "custom_data": names.each(Reference::USER_DATA[1])});
                ("azurerm_linux_virtual_machine", settings, &["source_image_id", "custom_data"])
            }
            Cloud::Proxmox { host, cores, memory_mib, datastore, snippets, bridge } => {
                let image = self.image.clone().unwrap_or_else(|| format!("{snippets}:import/{}.qcow2", names.image()));
                let seed = json!({"content_type": "snippets", "datastore_id": snippets, "node_name": host,
                    "source_raw": {"data": user_data, "file_name": format!("{}-{node}.yaml", names.cluster)},
                    "lifecycle": {"ignore_changes": ["source_raw"]}});
                let seed = all.add("proxmox_virtual_environment_file", format!("{}_seed", names.resource), seed);
                let settings = json!({"name": node, "node_name": host, "tags": [names.image()], "stop_on_destroy": true,
                    "cpu": {"cores": cores, "type": "host"}, "memory": {"dedicated": memory_mib},
                    "disk": {"datastore_id": datastore, "import_from": image, "interface": "virtio0", "size": self.disk_gib},
                    "network_device": {"bridge": bridge}, "serial_device": {},
                    "initialization": {"datastore_id": datastore, "user_data_file_id": seed,
                        "ip_config": {"ipv4": {"address": "dhcp"}}}});
                ("proxmox_virtual_environment_vm", settings, &["disk[0].import_from"])
            }
            Cloud::Other { resource } => (resource, json!({}), &[]),
        }
    }
}

/// Deep-merges `own` into `settings`, and removes nulls.
fn merge(settings: &mut Value, own: &Settings) {
    let Some(settings) = settings.as_object_mut() else { return };
    for (key, value) in own {
        match (settings.get_mut(key), value) {
            (Some(given @ Value::Object(_)), Value::Object(inner)) => merge(given, inner),
            _ => drop(settings.insert(key.clone(), value.clone())),
        }
    }
    settings.retain(|_, value| !value.is_null());
}
