//! The Unix users that services run as.

mod container_ids;
mod passwd;
mod permissions;
mod uids;

use std::path::{Path, PathBuf};

use icefield_spec::{Name, Privilege, Run, ServiceName, SystemGroup, SystemUser, Unit};
use parking_lot::Mutex;

pub use container_ids::ContainerIds;
use passwd::Passwd;
pub use uids::SERVICE_UIDS;
use uids::UidAllocator;

use crate::data::DataDir;
use crate::data::access::inaccessible_ancestor;
use crate::{Account, StartError};

/// The policy for choosing the Unix user of a service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum ServiceUsers {
    /// All services run as the agent's user. An agent that is not root has no choice.
    #[default]
    Agent,
    /// Services run as root, like the agent, unless they name another user. For developers who work as root.
    Named,
    /// Each service has its own user, unless it names one of `allowed`. For machines of a fleet.
    Own {
        /// The users, groups and capabilities that services may have.
        allowed: Vec<Privilege>,
    },
}

/// Determines the account of each service.
#[derive(Debug)]
pub struct Accounts {
    users: ServiceUsers,
    uids: Mutex<UidAllocator>,
    /// The agent's data directory.
    dirs: DataDir,
    /// The error that [`Accounts::check_access`] found at the start.
    access_error: Option<InaccessibleDirectory>,
}

impl Accounts {
    /// Loads the user IDs that earlier agents have allocated in `dirs`.
    pub fn open(users: ServiceUsers, dirs: &DataDir) -> Self {
        let mut accounts =
            Self { users, uids: Mutex::new(UidAllocator::open(dirs)), dirs: dirs.clone(), access_error: None };
        accounts.access_error = accounts.check_access().err();
        accounts
    }

    /// Checks that services with their own users can reach their directories.
    ///
    /// # Errors
    /// Service users cannot traverse the path to the data directory.
    fn check_access(&self) -> Result<(), InaccessibleDirectory> {
        match inaccessible_ancestor(self.dirs.root()) {
            Some(directory) if matches!(self.users, ServiceUsers::Own { .. }) => {
                Err(InaccessibleDirectory(directory.to_owned()))
            }
            _ => Ok(()),
        }
    }

    /// Returns why services cannot reach their directories, if so.
    pub const fn access_error(&self) -> Option<&InaccessibleDirectory> {
        self.access_error.as_ref()
    }

    /// Returns the account that a replica of `service` runs as; `None` for the agent's user. `work` is
    /// its own directory. If the machine does not list the user, `passwd` and `group` files that do are written into
    /// `names`.
    ///
    /// # Errors
    /// The user is not allowed here, or the machine does not have it.
    pub fn of(
        &self,
        service: &ServiceName,
        unit: &Unit,
        work: &Path,
        names: &Path,
    ) -> Result<Option<Account>, StartError> {
        let root = SystemUser::root();
        let is_nixos = matches!(unit.run, Run::Nixos(_));
        let (allowed, user) = match (&self.users, &unit.user) {
            (ServiceUsers::Agent, _) => return Ok(None),
            // It has CAP_SYS_ADMIN, and so needs a user namespace even in a development cluster.
            _ if is_nixos => (None, None),
            (ServiceUsers::Named, None) if unit.process.privileges().next().is_none() => return Ok(None),
            (ServiceUsers::Named, user) => (None, user.as_ref().or(Some(&root))),
            (ServiceUsers::Own { allowed }, user) => (Some(allowed.as_slice()), user.as_ref()),
        };
        let passwd = Passwd::read();
        let unlisted = |number: u32| Account {
            name: service.name().to_owned(),
            uid: number,
            gid: number,
            group: None,
            groups: Vec::new(),
            home: work.to_owned(),
            names: Some(names.to_owned()),
        };
        let mut account = match user {
            // Images expect to start as root, and to have other users.
            None if is_nixos || matches!(&unit.run, Run::Container(container) if container.vm.is_none()) => {
                let ids = ContainerIds::of(&self.dirs, service.namespace()).map_err(StartError::retryable)?;
                Account { names: None, ..unlisted(ids.first) }
            }
            None => {
                let mut uids = self.uids.lock();
                let number = uids.of(service, &passwd);
                unlisted(number.map_err(StartError::retryable)?)
            }
            Some(user) => {
                let account = passwd.find(user).or_else(|| user.number().map(unlisted));
                let account = account.ok_or_else(|| {
                    StartError::retryable(format!("user {user} not found on this node; declare it in the node's base"))
                })?;
                if allowed.is_some_and(|allowed| !allowed.iter().any(|one| is_user_of(one, &account, &passwd))) {
                    return Err(StartError::permanent(format!(
                        "this node does not allow services to run as {user}: remove user = \"{user}\", or start its agent with \
                         --allow-user {user}"
                    )));
                }
                account
            }
        };
        if let Some(bridge) = unit.run.bridge().cloned().map(Privilege::Bridge)
            && allowed.is_some_and(|allowed| !allowed.contains(&bridge))
        {
            let option = bridge.option();
            return Err(StartError::permanent(format!(
                "this node does not allow the {bridge}: start its agent with {option}"
            )));
        }
        permissions::grant(&mut account, &unit.process, &passwd, allowed)?;
        if user.is_none() && !unit.run.is_sandboxed() && unit.shared_volumes().next().is_some() {
            let ids = ContainerIds::of(&self.dirs, service.namespace()).map_err(StartError::retryable)?;
            account.groups.push(ids.sharing_group());
        }
        if !account.is_root() {
            self.check_access().map_err(StartError::retryable)?;
        }
        if account.names.is_some() {
            let written = passwd.write_with_account(&account, names);
            written.map_err(|error| StartError::retryable(format!("cannot write {}: {error}", names.display())))?;
        }
        Ok(Some(account))
    }

    /// Returns the user that [`Self::of`] gives a replica, if services have users of their own here.
    pub fn user_of(&self, service: &ServiceName, unit: &Unit) -> Option<u32> {
        let passwd = matches!(self.users, ServiceUsers::Own { .. }).then(Passwd::read)?;
        match &unit.user {
            Some(user) => passwd.find(user).map(|account| account.uid).or_else(|| user.number()),
            None => {
                let mut uids = self.uids.lock();
                // The start of the replica reports the same error.
                uids.of(service, &passwd).ok()
            }
        }
    }

    /// Returns the UID with which the agent opens the sockets for the log sinks of `namespace`, if services have users of their own here.
    pub fn requests_user(&self, namespace: &Name) -> Option<u32> {
        let passwd = matches!(self.users, ServiceUsers::Own { .. }).then(Passwd::read)?;
        let owner = ServiceName::new(Some(namespace), &Name::new("icefield-requests").ok()?);
        // Its log sinks then report that they have no user.
        self.uids.lock().of(&owner, &passwd).ok()
    }

    /// Returns the UID with which a replica opens sockets on the host's network. For a container, it is the first of its range; for
    /// a virtual machine, that of its monitor.
    pub fn socket_user(&self, service: &ServiceName, unit: &Unit) -> Option<u32> {
        let is_container = unit.run.is_sandboxed() && unit.run.vm().is_none();
        if is_container && unit.run.has_own_network() {
            None
        } else if is_container && unit.user.is_none() {
            // The start of the replica reports the same error.
            Some(ContainerIds::of(&self.dirs, service.namespace()).ok()?.first)
        } else {
            self.user_of(service, unit)
        }
    }

    /// True if the agent can apply process settings that require root.
    pub fn is_privileged(&self) -> bool {
        self.users != ServiceUsers::Agent
    }

    /// Returns entries for the agent's list of drivers, so that only services with allowed users, groups and capabilities are placed
    /// on its node.
    pub fn drivers(&self) -> Vec<String> {
        let ServiceUsers::Own { allowed } = &self.users else {
            return Privilege::ANY_DRIVERS.map(str::to_owned).to_vec();
        };
        let passwd = Passwd::read();
        let mut drivers: Vec<String> = allowed.iter().map(Privilege::driver).collect();
        // A service may name the same user or group by its name or by its number.
        for account in allowed.iter().filter_map(|one| passwd.find(user_of(one)?)) {
            let aliases = [account.name, account.uid.to_string()];
            drivers.extend(aliases.iter().filter_map(|alias| Some(SystemUser::new(alias).ok()?.driver())));
        }
        let groups = permissions::groups(allowed, &passwd);
        let names =
            passwd.listed_groups().filter(|(_, number)| groups.contains(number)).map(|(name, _)| name.to_owned());
        let aliases = names.chain(groups.iter().map(u32::to_string));
        drivers.extend(aliases.filter_map(|alias| Some(Privilege::Group(SystemGroup::new(&alias).ok()?).driver())));
        drivers.sort();
        drivers.dedup();
        drivers
    }

    /// Returns a warning if a replica runs as a different user than declared, or without settings that require root.
    pub fn message(&self, unit: &Unit) -> Option<String> {
        if self.users != ServiceUsers::Agent {
            return None;
        }
        // A sandbox provides these without root.
        let missing =
            if unit.run.is_sandboxed() { String::new() } else { unit.process.root_only_settings().join(", ") };
        let how = match &unit.user {
            None if missing.is_empty() => return None,
            None => format!("without its {missing}"),
            Some(user) if missing.is_empty() => format!("as the agent's user, not as {user}"),
            Some(user) => format!("as the agent's user, not as {user}, and without its {missing}"),
        };
        Some(format!("runs {how}, because the agent is not root"))
    }
}

/// The error for a directory on the path to the data directory that service users cannot traverse.
#[derive(Debug, thiserror::Error)]
#[error(
    "permission denied: service users cannot traverse {directory}; run `chmod o+x {directory}`, or start the agent with another \
     --data", directory = .0.display()
)]
pub struct InaccessibleDirectory(PathBuf);

/// True if `number` is in the range of per-service UIDs.
pub fn is_service_uid(number: u32) -> bool {
    SERVICE_UIDS.contains(&number)
}

fn user_of(privilege: &Privilege) -> Option<&SystemUser> {
    match privilege {
        Privilege::User(user) => Some(user),
        _ => None,
    }
}

/// True if this is the user of `account`.
fn is_user_of(allowed: &Privilege, account: &Account, passwd: &Passwd) -> bool {
    let Some(user) = user_of(allowed) else { return false };
    let number = user.number().or_else(|| passwd.find(user).map(|found| found.uid));
    number == Some(account.uid) && !is_service_uid(account.uid) && !ContainerIds::HOST_ID_RANGE.contains(&account.uid)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use icefield_spec::{Bytes, Cpu, Run};

    use super::*;

    fn account(users: ServiceUsers, user: Option<&str>) -> Result<Option<Account>, StartError> {
        account_below(0o711, users, user)
    }

    /// Returns the account if the agent's directory has this mode.
    fn account_below(mode: u32, users: ServiceUsers, user: Option<&str>) -> Result<Option<Account>, StartError> {
        let directory = tempfile::tempdir().unwrap();
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(mode)).unwrap();
        let run = Run::Exec { command: vec!["true".into()] };
        let mut unit = Unit::new(run, Cpu::from_millis(1), Bytes::new(1));
        unit.user = user.map(|user| user.parse().unwrap());
        let accounts = Accounts::open(users, &DataDir::new(directory.path()));
        accounts.of(&"web".parse().unwrap(), &unit, Path::new("/work"), &directory.path().join("names"))
    }

    fn own(allowed: &[&str]) -> ServiceUsers {
        ServiceUsers::Own { allowed: allowed.iter().map(|user| Privilege::User(user.parse().unwrap())).collect() }
    }

    #[test]
    fn an_inaccessible_directory_is_reported_before_the_start() {
        let refused = account_below(0o700, own(&["root"]), None).unwrap_err();
        assert!(refused.retry && refused.message.contains("run `chmod o+x /"), "{refused:?}");
        assert!(account_below(0o700, own(&["root"]), Some("root")).unwrap().unwrap().is_root());
        assert_eq!(account_below(0o700, ServiceUsers::Named, None), Ok(None));
    }

    #[test]
    fn a_service_has_a_user_of_its_own_unless_it_names_one_that_is_allowed() {
        let account_of_its_own = account(own(&["root"]), None).unwrap().unwrap();
        assert!(SERVICE_UIDS.contains(&account_of_its_own.uid) && account_of_its_own.name == "web");
        assert!(account(own(&["root"]), Some("0")).unwrap().unwrap().is_root());
        assert_eq!(account(own(&["1234"]), Some("1234")).unwrap().unwrap().gid, 1234);
        let refused = account(own(&["1234"]), Some("root")).unwrap_err();
        assert!(!refused.retry && refused.message.ends_with("start its agent with --allow-user root"), "{refused:?}");
        assert!(account(own(&["70007"]), Some("70007")).is_err(), "that is another service's");
        assert!(account(own(&["no-such"]), Some("no-such")).unwrap_err().message.contains("user no-such not found"));
    }

    #[test]
    fn services_of_one_name_in_two_namespaces_have_different_users() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::set_permissions(directory.path(), std::os::unix::fs::PermissionsExt::from_mode(0o711)).unwrap();
        let accounts = Accounts::open(own(&[]), &DataDir::new(directory.path()));
        let unit = Unit::new(Run::Exec { command: vec!["run".into()] }, Cpu::from_millis(1), Bytes::new(1));
        let user = |service: &str| accounts.user_of(&service.parse().unwrap(), &unit).unwrap();
        let users = ["bank/db", "shop/db", "db"].map(user);
        assert_eq!(std::collections::BTreeSet::from(users).len(), 3);
        assert_eq!(user("bank/db"), users[0]);
    }

    #[test]
    fn elsewhere_services_run_as_the_agent_does() {
        assert_eq!(account(ServiceUsers::Agent, Some("1234")), Ok(None));
        assert_eq!(account(ServiceUsers::Named, None), Ok(None));
        assert_eq!(account(ServiceUsers::Named, Some("1234")).unwrap().unwrap().uid, 1234);
    }

    #[test]
    fn an_agent_reports_allowed_users_by_name_and_id() {
        let drivers = |users| Accounts::open(users, &DataDir::new("/nowhere")).drivers();
        let of_root = drivers(own(&["root", "1234567"]));
        let users: Vec<&String> = of_root.iter().filter(|driver| driver.starts_with("user:")).collect();
        assert_eq!(users, ["user:1234567", "user:root"]);
        assert!(of_root.iter().any(|driver| driver == "group-root"), "{of_root:?}");
        assert_eq!(drivers(own(&[])), Vec::<String>::new());
        assert_eq!(drivers(ServiceUsers::Agent), ["user:*", "groups", "capabilities"]);
    }
}
