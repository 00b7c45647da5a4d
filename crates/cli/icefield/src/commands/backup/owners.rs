//! Finds the volumes that a user means by the name of an application, a service, a shared volume or a bind.

use std::collections::BTreeSet;

use icefield_api::VolumeOwner;
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_spec::{BindUpload, Name, Spec};

use super::backups_of;
use crate::commands::volume::full_owner;

/// Returns at least one owner: that of a service's own volumes, and then the shared ones that it uses. Of several, those that have never
/// had backups are left out.
pub(super) async fn resolve(client: &Client, named: &VolumeOwner) -> Result<Vec<VolumeOwner>, CommandError> {
    let named = full_owner(client, named).await?;
    let spec = if named.shared { None } else { client.spec().await? };
    let all = spec.map(|spec| owners_in(&spec, &named)).unwrap_or_default();
    let mut backed_up = Vec::new();
    for owner in all.iter().filter(|_| all.len() > 1) {
        let volumes = backups_of(client, owner).await?.volumes;
        if volumes.iter().any(|volume| volume.schedule.is_some() || volume.target.is_some()) {
            backed_up.push(owner.clone());
        }
    }
    Ok(if backed_up.is_empty() { vec![all.into_iter().next().unwrap_or(named)] } else { backed_up })
}

/// Like [`resolve`], for a command that takes one owner. A service with volumes of its own stands for those.
pub(super) async fn resolve_one(client: &Client, named: &VolumeOwner) -> Result<VolumeOwner, CommandError> {
    let mut owners = resolve(client, named).await?;
    if owners.len() > 1 && (owners[0].shared || owners[0].service.name() != named.service.name()) {
        let names: Vec<String> = owners.iter().map(ToString::to_string).collect();
        return Err(
            CommandError::new(format!("{named} has several volumes")).hint(format!("name one: {}", names.join(", ")))
        );
    }
    Ok(owners.swap_remove(0))
}

fn owners_in(spec: &Spec, named: &VolumeOwner) -> Vec<VolumeOwner> {
    let name = &named.service;
    let Some((_, unit)) = spec.units().find(|(user, _)| *user == name) else {
        let in_namespace = spec.units().filter(|(user, _)| user.namespace() == name.namespace());
        let is_named = |volume: &&Name| {
            volume.as_str() == name.name()
                || volume.as_str().strip_prefix(BindUpload::VOLUME_PREFIX) == Some(name.name())
        };
        let volume = in_namespace.flat_map(|(_, unit)| unit.shared_volumes()).find(is_named);
        if let Some(volume) = volume {
            return vec![VolumeOwner::shared(name, volume)];
        }
        let is_namespace = name.namespace().is_none() && named.index.is_none();
        let users = spec.units().filter(|(user, _)| is_namespace && user.namespace() == Some(name.name()));
        let owners =
            users.flat_map(|(user, _)| owners_in(spec, &VolumeOwner { service: user.clone(), ..named.clone() }));
        return Vec::from_iter(BTreeSet::from_iter(owners));
    };
    let has_own = unit.own_volumes().next().is_some();
    // The data of one replica does not include what it shares with others.
    let shared: BTreeSet<&Name> = unit.shared_volumes().filter(|_| !has_own || named.index.is_none()).collect();
    let shared = shared.into_iter().map(|volume| VolumeOwner::shared(name, volume));
    has_own.then(|| named.clone()).into_iter().chain(shared).collect()
}
