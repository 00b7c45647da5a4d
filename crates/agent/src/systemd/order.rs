use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use icefield_spec::Size;
use serde::{Deserialize, Serialize};

use super::SystemdConfig;
use super::drop_in::limits;
use crate::accounts::Account;
use crate::data::record;
use crate::process::Credentials;

/// The units that make up a replica. They are part of `run.json`, so that the next agent finds all of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UnitOrder {
    /// The manager that runs the units.
    pub(crate) manager: SystemdConfig,
    /// The target, which is started and stopped.
    pub(crate) target: String,
    /// The service whose main process represents the replica; `None` if no service keeps running.
    pub(crate) main: Option<String>,
    /// True if `main` runs as root because its unit says so.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) main_is_root: bool,
    /// The units that must be active, including `main`.
    pub(crate) watched: Vec<String>,
    /// All other units of the replica that may run.
    pub(crate) others: Vec<String>,
    /// The files in the manager's folder, by path.
    pub(crate) files: BTreeMap<String, UnitFile>,
    /// The files and folders below `/etc` that do not exist, so that systemd creates them as mount points.
    pub(crate) bound: Vec<PathBuf>,
    /// The file in memory with the secret variables.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) secrets: Option<PathBuf>,
}

/// A file in the manager's folder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum UnitFile {
    /// A link to a file of a closure.
    Link(String),
    /// A file with this text.
    Text(String),
}

impl UnitOrder {
    /// Returns the units that must be active.
    pub(super) fn watched(&self) -> Vec<&str> {
        self.watched.iter().map(String::as_str).collect()
    }

    /// Returns the account that health checks run as: `account`, but with the user and groups of the main process if systemd has
    /// chosen them.
    ///
    /// Every process is root for a moment before it changes its user. So checks only run as root if the unit does.
    pub(crate) fn account_of_checks(&self, account: &Account, process: Option<Credentials>) -> Account {
        let chosen = process.filter(|process| self.slice().is_some() && (process.uid != 0 || self.main_is_root));
        let mut account = account.clone();
        if let Some(chosen) = chosen {
            account.set_credentials(chosen);
        }
        account
    }

    /// True if `name` is the service whose process represents the replica.
    pub(super) fn is_main(&self, name: &str) -> bool {
        self.main.as_deref() == Some(name)
    }

    /// Returns all units that may run. The slice covers those with unknown names, such as instances of templates.
    pub(crate) fn all(&self) -> Vec<&str> {
        let units = self.watched.iter().chain(&self.others).map(String::as_str);
        std::iter::once(self.target.as_str()).chain(units).chain(self.slice()).collect()
    }

    /// Returns the slice that holds all units of a tree; `None` if the replica is a single service.
    pub(crate) fn slice(&self) -> Option<&str> {
        self.files.keys().map(String::as_str).find(|name| name.ends_with(".slice"))
    }

    /// Writes the files in the manager's folder, and removes those that only `before` had there. Returns the names of all files
    /// that this has changed. The manager must be reloaded to notice them.
    pub(super) fn install(&self, before: Option<&Self>) -> io::Result<Vec<String>> {
        let mut changed = Vec::new();
        for (name, file) in &self.files {
            let path = self.manager.unit_dir.join(name);
            if !file.is_at(&path) {
                file.write(&path)?;
                changed.push(name.clone());
            }
        }
        if let Some(before) = before {
            for name in before.files.keys().filter(|name| !self.files.contains_key(*name)) {
                before.remove_file(name);
                changed.push(name.clone());
            }
        }
        Ok(changed)
    }

    /// Changes the limits in its files. The manager applies them to the running units when it reloads.
    pub(crate) fn resize(&mut self, from: Size, to: Size) -> io::Result<()> {
        let [from, to] = [from, to].map(|size| format!("\n{}", limits(size.cpu, size.memory)));
        for file in self.files.values_mut() {
            if let UnitFile::Text(text) = file {
                *text = text.replace(&from, &to);
            }
        }
        self.install(None)?;
        self.manager.reload_soon();
        Ok(())
    }

    /// Removes all files from the manager's folder, and reloads the manager.
    pub(crate) fn uninstall(&self) {
        self.remove();
        self.manager.reload_soon();
    }

    fn remove(&self) {
        for name in self.files.keys() {
            self.remove_file(name);
        }
        self.remove_mount_points();
        self.delete_secrets();
    }

    /// Deletes the secret variables after the start, if nothing needs them any more. A single service has read them by then. In a
    /// tree, each command reads them again, also when a timer starts a unit or when a unit stops.
    pub(super) fn on_started(&self) {
        if self.slice().is_none() {
            self.delete_secrets();
        }
    }

    /// Deletes the file with the secret variables.
    pub(super) fn delete_secrets(&self) {
        let Some(secrets) = &self.secrets else { return };
        if let Err(error) = record::delete(secrets) {
            tracing::warn!(%error, "secret variables stay");
        }
    }

    /// Removes the empty files and folders that systemd has created as mount points. No unit may be running.
    pub(super) fn remove_mount_points(&self) {
        for path in self.bound.iter().rev() {
            let Ok(data) = fs::symlink_metadata(path) else { continue };
            let _ = if data.is_dir() {
                fs::remove_dir(path)
            } else if data.is_file() && data.len() == 0 {
                fs::remove_file(path)
            } else {
                Ok(())
            };
        }
    }

    /// Kills all units and removes their files. Blocks the thread until that is done.
    pub(crate) fn end_now(&self) {
        self.manager.end_now(&self.all());
        self.remove();
    }

    fn remove_file(&self, name: &str) {
        let path = self.manager.unit_dir.join(name);
        if let Err(error) = fs::remove_file(&path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, "{} stays", path.display());
        }
        if let Some(folder) = path.parent().filter(|folder| *folder != self.manager.unit_dir) {
            // This fails if others have put files into the folder, and these must stay.
            let _ = fs::remove_dir(folder);
        }
    }
}

impl UnitFile {
    fn is_at(&self, path: &Path) -> bool {
        match self {
            Self::Link(target) => fs::read_link(path).is_ok_and(|found| found == Path::new(target)),
            Self::Text(text) => {
                let is_file = fs::symlink_metadata(path).is_ok_and(|data| data.is_file());
                is_file && fs::read(path).is_ok_and(|found| found == text.as_bytes())
            }
        }
    }

    /// Writes the file. The manager sees the previous version or this one, never a part.
    fn write(&self, path: &Path) -> io::Result<()> {
        if let Some(folder) = path.parent() {
            fs::create_dir_all(folder)?;
        }
        let new = path.with_added_extension("icefield-new");
        let _ = fs::remove_file(&new);
        match self {
            Self::Link(target) => symlink(target, &new)?,
            Self::Text(text) => fs::write(&new, text)?,
        }
        fs::rename(&new, path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order(folder: &Path, files: &[(&str, UnitFile)]) -> UnitOrder {
        UnitOrder {
            manager: SystemdConfig { unit_dir: folder.into(), ..SystemdConfig::system() },
            target: "a.target".into(),
            main: Some("a.service".into()),
            main_is_root: false,
            watched: vec!["a.service".into()],
            others: Vec::new(),
            files: files.iter().map(|(name, file)| ((*name).to_owned(), file.clone())).collect(),
            bound: Vec::new(),
            secrets: None,
        }
    }

    #[test]
    fn what_is_not_as_it_is_to_be_is_put_right_and_nothing_is_left() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path();
        let text = UnitFile::Text("[Unit]\n".into());
        let link = UnitFile::Link("/nowhere".into());
        let first = order(folder, &[("a.service", link.clone()), ("a.service.d/50.conf", text.clone())]);
        assert_eq!(first.install(None).unwrap(), ["a.service", "a.service.d/50.conf"]);
        assert_eq!(first.install(None).unwrap(), Vec::<String>::new());
        fs::write(folder.join("a.service.d/50.conf"), "[Unit]\nx\n").unwrap();
        fs::remove_file(folder.join("a.service")).unwrap();
        assert_eq!(first.install(None).unwrap(), ["a.service", "a.service.d/50.conf"]);
        fs::write(folder.join("machines.service"), "").unwrap();
        let second = order(folder, &[("b.service", text)]);
        assert_eq!(second.install(Some(&first)).unwrap(), ["b.service", "a.service", "a.service.d/50.conf"]);
        second.remove();
        let left: Vec<_> = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(left, ["machines.service"]);
    }

    #[test]
    fn a_check_is_root_only_where_the_unit_says_so() {
        let account = Account {
            name: "web".into(),
            uid: 70_001,
            gid: 70_001,
            group: None,
            groups: vec![],
            home: "/".into(),
            names: None,
        };
        let service = order(Path::new("/run"), &[]);
        let tree = order(Path::new("/run"), &[("a.slice", UnitFile::Text("[Slice]\n".into()))]);
        let root_tree = UnitOrder { main_is_root: true, ..tree.clone() };
        let uid = |order: &UnitOrder, uid: u32| {
            order.account_of_checks(&account, Some(Credentials { uid, gid: uid, groups: vec![] })).uid
        };
        assert_eq!([0, 61_184].map(|process| uid(&service, process)), [70_001, 70_001]);
        assert_eq!([0, 61_184].map(|process| uid(&tree, process)), [70_001, 61_184]);
        assert_eq!([0, 61_184].map(|process| uid(&root_tree, process)), [0, 61_184]);
        assert_eq!(tree.account_of_checks(&account, None), account);
    }

    #[test]
    fn the_secrets_of_a_tree_are_there_until_it_ends() {
        let root = tempfile::tempdir().unwrap();
        let secrets = root.path().join("variables.env");
        let with = |files: &[(&str, UnitFile)]| {
            fs::write(&secrets, "A=x").unwrap();
            UnitOrder { secrets: Some(secrets.clone()), ..order(root.path(), files) }
        };
        with(&[]).on_started();
        assert!(!secrets.exists(), "one service has read them");
        let tree = with(&[("a.slice", UnitFile::Text("[Slice]\n".into()))]);
        tree.on_started();
        assert!(secrets.exists() && tree.all() == ["a.target", "a.service", "a.slice"]);
        tree.delete_secrets();
        assert!(!secrets.exists());
    }

    #[test]
    fn what_was_made_to_bind_files_to_goes_unless_it_is_used() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        fs::create_dir_all(at("made/by")).unwrap();
        fs::write(at("made/by/systemd"), "").unwrap();
        fs::write(at("full"), "x").unwrap();
        let mut order = order(root.path(), &[]);
        order.bound = vec![at("made"), at("made/by"), at("made/by/systemd"), at("full"), at("never")];
        order.remove();
        assert!(!at("made").exists() && at("full").exists());
    }
}
