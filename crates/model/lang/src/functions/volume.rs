use std::collections::BTreeMap;

use icefield_spec::{BackupPolicy, Name, NamedVolume, StandbyPolicy, Store, Volume, VolumeSource};

use super::{Function, Outcome};
use crate::arg::Arg;
use crate::call::Call;
use crate::component::{Component, DeclaredVolume};
use crate::docs::{FunctionDoc, ParameterDoc, optional, positional, required};
use crate::report::Report;

pub(super) const BACKUP: ParameterDoc = optional(
    "backup",
    "True",
    "None",
    "True for daily backups, a backup() with a schedule, retention and target, or False. By default, there are daily backups once the \
     cluster has a target.",
);

pub(super) const STANDBY_PARAMETER: ParameterDoc = optional(
    "standby",
    "standby(max_loss = \"1m\")",
    "False",
    "A standby(), or True for one without max_loss. It covers all local volumes of the service, and of those that share them.",
);

pub(crate) static STANDBY: Function = Function {
    doc: FunctionDoc {
        name: "standby",
        summary: "A copy of a replica's volumes on another node. It takes over without loss when the replica's node is drained or \
         rebooted, and with the last copy when that node dies. The service becomes a singleton.",
        parameters: &[optional(
            "max_loss",
            "\"1m\"",
            "None",
            "The time of writes that a failover may lose, at least 15s. If more would be lost, or without it, the service waits for \
             your decision.",
        )],
        example: "volumes = {\"data\": volume(standby = standby(max_loss = \"1m\"))}",
    },
    call: |call| {
        let policy = StandbyPolicy { max_loss: call.field("max_loss", |arg| arg.millis()) };
        Outcome::component(call.if_valid(Some(Component::Standby(policy))))
    },
};

/// Reads the argument `standby`.
pub(super) fn standby(call: &mut Call<'_, '_>) -> Option<StandbyPolicy> {
    let policy = call.field("standby", |arg| match arg.value().unpack_bool() {
        Some(is_on) => Some(is_on.then(StandbyPolicy::default)),
        None => arg.component("True, False or a call like standby(max_loss = \"1m\")", |component| match component {
            Component::Standby(policy) => Some(Some(policy)),
            _ => None,
        }),
    });
    policy.flatten()
}

pub(crate) static VOLUME: Function = Function {
    doc: FunctionDoc {
        name: "volume",
        summary: "A local persistent volume, which pins the replica to the node it is first placed on. A plain size is equivalent.",
        parameters: &[
            optional(
                "size",
                "\"10GiB\"",
                "None",
                "The volume size, requested from the node's \"disk\" resource. Ignored if no node declares \"disk\".",
            ),
            optional(
                "name",
                "\"orders\"",
                "None",
                "A stable name, so that the data survives renaming the service. Only one volume per service can be named; the \
                 others follow it.",
            ),
            optional(
                "shared",
                "\"media\"",
                "None",
                "All replicas and jobs of the namespace that give this name use one volume, and run on its node.",
            ),
            BACKUP,
            STANDBY_PARAMETER,
        ],
        example: "volumes = {\"data\": volume(size = \"10GiB\")}",
    },
    call: |call| {
        let size = call.field("size", |arg| arg.size());
        let name = call.field("name", |arg| arg.name());
        let shared = call.field("shared", |arg| arg.name());
        let volume = Volume { size, shared, ..Volume::default() };
        let backup = super::backup::policy(call);
        let declared = DeclaredVolume { volume, name, backup, standby: standby(call) };
        Outcome::component(call.broken.is_empty().then_some(Component::Volume(declared)))
    },
};

pub(crate) static NFS: Function = Function {
    doc: FunctionDoc {
        name: "nfs",
        summary: "An NFS mount. It does not pin the replica to a node. Unless shared, another node mounts it only once the previous one is \
         known to have released it.",
        parameters: &[
            positional("server", "\"10.0.0.5\"", "The NFS server."),
            positional("path", "\"/export/db\"", "The exported path."),
            optional("options", "\"vers=4.2,hard\"", "\"\"", "Mount options, separated by commas."),
            optional("shared", "True", "False", "True if several replicas may mount the volume at once."),
        ],
        example: "volumes = {\"data\": nfs(\"10.0.0.5\", \"/export/db\")}",
    },
    call: |call| {
        let server = call.field("server", |arg| arg.text());
        let path = call.field("path", |arg| arg.text());
        let options = call.field_or("options", String::new(), |arg| arg.text());
        let shared = call.field_or("shared", false, |arg| arg.flag());
        let given = call.if_valid(server.zip(path));
        volume_of(given.map(|(server, path)| VolumeSource::Nfs { server, path, options, shared }))
    },
};

pub(crate) static RBD: Function = Function {
    doc: FunctionDoc {
        name: "rbd",
        summary: "A Ceph RBD volume. It does not pin the replica to a node; another node mounts it only once the previous one is known to \
         have released it.",
        parameters: &[
            positional("pool", "\"data\"", "The Ceph pool."),
            positional("image", "\"db\"", "The image."),
            optional(
                "size",
                "\"10GiB\"",
                "None",
                "Creates and formats the image on first use, and grows it later. Without a size, it must exist and have a file system.",
            ),
            optional("filesystem", "\"xfs\"", "\"ext4\"", "The file system type of the RBD image."),
        ],
        example: "volumes = {\"data\": rbd(\"data\", \"db\")}",
    },
    call: |call| {
        let pool = call.field("pool", |arg| arg.text());
        let image = call.field("image", |arg| arg.text());
        let filesystem = call.field_or("filesystem", VolumeSource::ext4(), |arg| arg.text());
        let size = call.field("size", |arg| arg.size());
        let given = call.if_valid(pool.zip(image));
        volume_of(given.map(|(pool, image)| VolumeSource::Rbd { pool, image, filesystem, size }))
    },
};

pub(crate) static STORE: Function = Function {
    doc: FunctionDoc {
        name: "store",
        summary: "Declares that all replicas of a service hold copies of the same data, like the members of a database.",
        parameters: &[
            required(
                "replicas",
                "[1, 3, 5]",
                "The replica counts that the program can run with. Zero is always valid.",
            ),
            optional(
                "immutable",
                "{\"shards\": \"16\"}",
                "{}",
                "The settings that cannot change once there is data. A change is refused before anything restarts.",
            ),
        ],
        example: "store = store(replicas = [3, 5])",
    },
    call: |call| {
        let replicas = call.field("replicas", |arg| arg.items(|item| item.integer(1, Store::MAX_REPLICAS.into())));
        let immutable = call.field_or("immutable", Vec::new(), |arg| arg.entries(|_, value| value.text()));
        let store = replicas.map(|replicas| Store {
            replicas: replicas.into_iter().collect(),
            immutable: immutable.into_iter().collect(),
        });
        Outcome::component(call.if_valid(store.map(Component::Store)))
    },
};

pub(super) fn store(arg: &Arg<'_, '_>) -> Option<Store> {
    arg.component("a call to store()", |component| match component {
        Component::Store(store) => Some(store),
        _ => None,
    })
}

fn volume_of<'v>(source: Option<VolumeSource>) -> Outcome<'v> {
    Outcome::component(source.map(|source| Component::Volume(Volume { source, ..Volume::default() }.into())))
}

/// The argument `volumes` of a service or a job.
#[derive(Default)]
pub(super) struct Volumes {
    pub(super) volumes: BTreeMap<Name, Volume>,
    pub(super) settings: VolumeSettings,
}

/// The settings of volumes that are not part of the unit, so that changing them restarts nothing.
#[derive(Default)]
pub(super) struct VolumeSettings {
    pub(super) named: Vec<NamedVolume>,
    pub(super) backups: BTreeMap<Name, Option<BackupPolicy>>,
    pub(super) standbys: BTreeMap<Name, StandbyPolicy>,
}

/// Reads the argument `volumes`.
pub(super) fn volumes(arg: &Arg<'_, '_>) -> Option<Volumes> {
    let entries = arg.entries(|key, value| {
        let name = value.key(key).as_name(key);
        name.zip(volume(value))
    })?;
    let mut read = Volumes::default();
    for (_, (key, DeclaredVolume { volume, name, backup, standby })) in entries {
        read.settings.standbys.extend(standby.map(|policy| (key.clone(), policy)));
        read.settings.named.extend(name.map(|name| NamedVolume { volume: key.clone(), name }));
        read.settings.backups.extend(backup.map(|policy| (key.clone(), policy.map(|policy| *policy))));
        read.volumes.insert(key, volume);
    }
    Some(read)
}

/// Returns the service's named volume. Reports an error if there are several.
pub(super) fn named_volume(call: &Call<'_, '_>, named: Vec<NamedVolume>) -> Option<NamedVolume> {
    let mut named = named.into_iter();
    let first = named.next();
    if let (Some(first), Some(second)) = (&first, named.next()) {
        let message = format!("the volumes of a replica stay together, so {:?} needs no name", second.volume.as_str());
        let help =
            format!("remove this volume's name; it moves together with the named volume {:?}", first.volume.as_str());
        reject_setting(call, message, help);
    }
    first
}

/// Reports that a volume cannot have one of its settings.
pub(super) fn reject_setting(call: &Call<'_, '_>, message: String, help: String) {
    call.session.report(Report::new(call.location(call.step("volumes")), message).help(help));
}

fn volume(arg: &Arg<'_, '_>) -> Option<DeclaredVolume> {
    if arg.value().unpack_str().is_some() || arg.value().get_type() == "int" {
        return Some(Volume { size: Some(arg.size()?), ..Volume::default() }.into());
    }
    arg.component("volume(), nfs(), rbd() or a size like \"10GiB\"", |component| match component {
        Component::Volume(declared) => Some(declared),
        _ => None,
    })
}
