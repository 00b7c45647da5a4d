//! The machine's users and groups, as `/etc/passwd` and `/etc/group` list them.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use icefield_spec::{SystemGroup, SystemUser};

use crate::Account;

/// The contents of `/etc/passwd` and `/etc/group`.
#[derive(Debug, Clone, Default)]
pub(super) struct Passwd {
    users: String,
    groups: String,
}

impl Passwd {
    /// Reads both files. On a machine without them, users can only be named by number.
    pub(super) fn read() -> Self {
        let text = |path: &str| icefield_fs::read_lossy(path).unwrap_or_default();
        Self { users: text("/etc/passwd"), groups: text("/etc/group") }
    }

    #[cfg(test)]
    pub(super) fn of(users: &str, groups: &str) -> Self {
        Self { users: users.into(), groups: groups.into() }
    }

    /// Returns the account of a listed user.
    pub(super) fn find(&self, user: &SystemUser) -> Option<Account> {
        let requested = user.number();
        let mut accounts = self.users.lines().filter_map(entry);
        let mut account = accounts.find(|account| match requested {
            Some(number) => account.uid == number,
            None => account.name == user.as_str(),
        })?;
        account.groups = self.groups_of(&account.name);
        account.groups.retain(|group| *group != account.gid);
        Some(account)
    }

    /// Returns a group's GID. A numeric group need not be listed.
    pub(super) fn group(&self, group: &SystemGroup) -> Option<u32> {
        let named = || self.listed_groups().find(|(name, _)| *name == group.as_str()).map(|(_, number)| number);
        group.number().or_else(named)
    }

    /// Returns the name and GID of each listed group.
    pub(super) fn listed_groups(&self) -> impl Iterator<Item = (&str, u32)> {
        self.groups.lines().filter_map(|line| {
            let mut fields = line.split(':');
            Some((fields.next()?, fields.nth(1)?.parse().ok()?))
        })
    }

    /// True if this UID or GID is in use.
    pub(super) fn has_id(&self, number: u32) -> bool {
        let field = |line: &str| line.split(':').nth(2)?.parse::<u32>().ok();
        self.users.lines().chain(self.groups.lines()).filter_map(field).any(|taken| taken == number)
    }

    /// Returns the groups that list `user` as a member.
    fn groups_of(&self, user: &str) -> Vec<u32> {
        let group = |line: &str| {
            let mut fields = line.split(':').skip(2);
            let number = fields.next()?.parse().ok()?;
            let members = fields.next()?;
            members.split(',').any(|member| member.trim() == user).then_some(number)
        };
        self.groups.lines().filter_map(group).collect()
    }

    /// Writes both files into `directory` with `account` as the first entry, so that programs can map its number to its name and back.
    pub(super) fn write_with_account(&self, account: &Account, directory: &Path) -> io::Result<()> {
        let Account { name, uid, gid, home, .. } = account;
        // A colon or a line break in the path would begin another field or another user.
        let home = home.to_str().filter(|home| !home.contains([':', '\n'])).unwrap_or("/");
        fs::create_dir_all(directory)?;
        let users = format!("{name}:x:{uid}:{gid}::{home}:/bin/sh\n{}", self.users);
        let groups = format!("{name}:x:{gid}:\n{}", self.groups);
        for (file, text) in [("passwd", users), ("group", groups)] {
            let path = directory.join(file);
            fs::write(&path, text)?;
            // The user's programs must be able to read it, whatever the agent's umask is.
            fs::set_permissions(&path, Permissions::from_mode(0o644))?;
        }
        Ok(())
    }
}

/// Parses one line of `/etc/passwd`: `name:password:uid:gid:comment:home:shell`.
fn entry(line: &str) -> Option<Account> {
    let fields: Vec<&str> = line.split(':').collect();
    let &[name, _, uid, gid, _, home, ..] = fields.as_slice() else { return None };
    Some(Account {
        name: name.to_owned(),
        uid: uid.parse().ok()?,
        gid: gid.parse().ok()?,
        group: None,
        groups: Vec::new(),
        home: PathBuf::from(home),
        names: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passwd() -> Passwd {
        Passwd {
            users: "root:x:0:0:root:/root:/bin/bash\npostgres:x:105:110:,,,:/var/lib/postgresql:/bin/sh\nbroken\n"
                .into(),
            groups: "root:x:0:\nssl-cert:x:109:postgres,www\npostgres:x:110:postgres\nbroken:x\n".into(),
        }
    }

    #[test]
    fn a_user_is_found_by_name_and_by_number() {
        let passwd = passwd();
        let find = |user: &str| passwd.find(&user.parse().unwrap());
        let postgres = find("postgres").unwrap();
        assert_eq!((postgres.uid, postgres.gid, postgres.groups.as_slice()), (105, 110, &[109][..]));
        assert_eq!(find("105"), Some(postgres));
        assert!(find("root").unwrap().is_root() && find("broken").is_none() && find("7").is_none());
        assert!(passwd.has_id(109) && !passwd.has_id(70_000));
    }

    #[test]
    fn a_replica_sees_its_user_among_the_others() {
        let directory = tempfile::tempdir().unwrap();
        let mut account = passwd().find(&SystemUser::root()).unwrap();
        account.name = "web".into();
        account.uid = 70_001;
        account.gid = 70_001;
        account.home = "/a:b".into();
        passwd().write_with_account(&account, directory.path()).unwrap();
        let text = fs::read_to_string(directory.path().join("passwd")).unwrap();
        assert!(text.starts_with("web:x:70001:70001::/:/bin/sh\nroot:x:0:0:"), "{text}");
        let text = fs::read_to_string(directory.path().join("group")).unwrap();
        assert!(text.starts_with("web:x:70001:\nroot:x:0:\n"), "{text}");
    }
}
