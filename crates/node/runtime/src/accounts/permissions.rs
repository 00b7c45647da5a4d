//! Checks the groups and capabilities that services request against the operator's allowlist.

use std::collections::BTreeSet;

use icefield_spec::{Privilege, ProcessSettings, SystemGroup};

use super::passwd::Passwd;
use super::uids::SERVICE_UIDS;
use crate::{Account, StartError};

/// Gives `account` the groups that its service declares. `allowed` is what services may have on this node; `None` stands for everything.
/// Root may have all groups and capabilities anyway.
///
/// # Errors
/// A group or a capability is not allowed, or the machine has no such group.
pub(super) fn grant(
    account: &mut Account,
    process: &ProcessSettings,
    passwd: &Passwd,
    allowed: Option<&[Privilege]>,
) -> Result<(), StartError> {
    let allowed = if account.is_root() { None } else { allowed };
    let allowed_groups = allowed.map(|allowed| groups(allowed, passwd));
    let number = |group: &SystemGroup| {
        let number = passwd.group(group).ok_or_else(|| {
            StartError::retryable(format!("group {group} not found on this node; declare it in the node's base"))
        })?;
        match &allowed_groups {
            Some(allowed) if !allowed.contains(&number) => Err(denied(&Privilege::Group(group.clone()))),
            _ => Ok(number),
        }
    };
    account.group = process.group.as_ref().map(number).transpose()?;
    for group in &process.groups {
        let number = number(group)?;
        if number != account.gid && !account.groups.contains(&number) {
            account.groups.push(number);
        }
    }
    let capabilities = process.capabilities.iter().copied().map(Privilege::Capability);
    match capabilities.into_iter().find(|one| allowed.is_some_and(|allowed| !allowed.contains(one))) {
        Some(missing) => Err(denied(&missing)),
        None => Ok(()),
    }
}

/// Returns the GIDs that services may use: allowed groups, and the groups of allowed users. Per-service groups are excluded.
pub(super) fn groups(allowed: &[Privilege], passwd: &Passwd) -> BTreeSet<u32> {
    let of = |privilege: &Privilege| match privilege {
        Privilege::User(user) => {
            passwd.find(user).map_or(Vec::new(), |account| [account.groups, vec![account.gid]].concat())
        }
        Privilege::Group(group) => passwd.group(group).into_iter().collect(),
        Privilege::Capability(_) | Privilege::Bridge(_) => Vec::new(),
    };
    allowed.iter().flat_map(of).filter(|number| !SERVICE_UIDS.contains(number)).collect()
}

fn denied(privilege: &Privilege) -> StartError {
    let option = privilege.option();
    StartError::permanent(format!(
        "this node does not allow the {privilege}: remove it from process(), or start its agent with {option}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn granted(uid: u32, process: &ProcessSettings, allowed: &[Privilege]) -> Result<(Option<u32>, Vec<u32>), String> {
        let passwd = Passwd::of(
            "postgres:x:105:110::/:/bin/sh\nroot:x:0:0::/:/bin/sh\n",
            "ssl-cert:x:109:postgres\npostgres:x:110:\ndisk:x:6:\nodd:x:70007:\n",
        );
        let mut account =
            Account { name: "web".into(), uid, gid: uid, group: None, groups: vec![5], home: "/".into(), names: None };
        match grant(&mut account, process, &passwd, Some(allowed)) {
            Ok(()) => Ok((account.group, account.groups)),
            Err(error) => Err(error.message),
        }
    }

    fn group(text: &str) -> SystemGroup {
        text.parse().unwrap()
    }

    #[test]
    fn a_service_has_only_groups_that_the_operator_allows() {
        let in_groups = |groups: &[&str]| ProcessSettings {
            groups: groups.iter().map(|text| group(text)).collect(),
            ..ProcessSettings::default()
        };
        let disk = [Privilege::Group(group("disk"))];
        assert_eq!(granted(70_001, &in_groups(&["6"]), &disk), Ok((None, vec![5, 6])));
        let refused = granted(70_001, &in_groups(&["disk"]), &[]).unwrap_err();
        assert!(refused.ends_with("start its agent with --allow-group disk"), "{refused}");
        assert_eq!(granted(0, &in_groups(&["disk"]), &[]), Ok((None, vec![5, 6])), "root may read all disks anyway");
        let postgres = [Privilege::User("postgres".parse().unwrap())];
        let settings = ProcessSettings { group: Some(group("postgres")), ..in_groups(&["ssl-cert"]) };
        assert_eq!(granted(70_001, &settings, &postgres), Ok((Some(110), vec![5, 109])), "any service may be postgres");
        let own = granted(70_001, &in_groups(&["70007"]), &[Privilege::Group(group("70007"))]);
        assert!(own.is_err(), "that is another service's");
        assert!(granted(70_001, &in_groups(&["none"]), &[]).unwrap_err().contains("group none not found"));
    }

    #[test]
    fn a_service_has_only_capabilities_that_the_operator_allows() {
        let raw = "NET_RAW".parse().unwrap();
        let settings = ProcessSettings { capabilities: [raw].into(), ..ProcessSettings::default() };
        let refused = granted(70_001, &settings, &[]).unwrap_err();
        assert!(refused.ends_with("start its agent with --allow-capability NET_RAW"), "{refused}");
        assert!(
            granted(70_001, &settings, &[Privilege::Capability(raw)]).is_ok() && granted(0, &settings, &[]).is_ok()
        );
    }
}
