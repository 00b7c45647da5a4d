use std::fs;
use std::io;
use std::path::Path;

use icefield_spec::{MemoryLimit, Size};

use super::drop_in::limits;
use crate::data::record;
use crate::launch::SystemdUnits;

impl SystemdUnits {
    /// Returns the names of the replica's systemd target and service.
    pub fn all(&self) -> [&str; 2] {
        [&self.target, &self.service]
    }

    /// Writes the files in the manager's directory, and removes those that only `before` had there. Returns the names of all files
    /// that this has changed. The manager must be reloaded to notice them.
    pub fn install(&self, before: Option<&Self>) -> io::Result<Vec<String>> {
        let mut changed = Vec::new();
        for (name, text) in &self.files {
            let path = self.manager.unit_dir.join(name);
            if !has_text(&path, text) {
                write(&path, text)?;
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

    /// Updates the CPU and memory limits in the unit files. systemd applies them to the running units on `daemon-reload`.
    pub fn resize(&mut self, from: Size, to: Size, memory_limit: Option<MemoryLimit>) -> io::Result<()> {
        let [from, to] = [from, to].map(|size| format!("\n{}", limits(size, memory_limit)));
        for text in self.files.values_mut() {
            *text = text.replace(&from, &to);
        }
        self.install(None)?;
        self.manager.request_reload();
        Ok(())
    }

    /// Removes all files from the manager's directory, and reloads the manager.
    pub fn uninstall(&self) {
        self.remove();
        self.manager.request_reload();
    }

    fn remove(&self) {
        for name in self.files.keys() {
            self.remove_file(name);
        }
        self.delete_secrets();
    }

    /// Deletes the file with the secret variables.
    pub fn delete_secrets(&self) {
        let Some(secrets) = &self.secrets else { return };
        if let Err(error) = record::delete(secrets) {
            tracing::warn!(%error, "cannot delete the secret environment file");
        }
    }

    /// Kills all units and removes their files. Blocks the thread until that is done.
    pub fn force_stop(&self) {
        self.manager.force_stop(&self.all());
        self.remove();
    }

    fn remove_file(&self, name: &str) {
        let path = self.manager.unit_dir.join(name);
        if let Err(error) = fs::remove_file(&path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, "cannot delete {}", path.display());
        }
        if let Some(directory) = path.parent().filter(|directory| *directory != self.manager.unit_dir) {
            // This fails if others have put files into the directory, and these must stay.
            let _ = fs::remove_dir(directory);
        }
    }
}

fn has_text(path: &Path, text: &str) -> bool {
    let is_file = fs::symlink_metadata(path).is_ok_and(|data| data.is_file());
    is_file && fs::read(path).is_ok_and(|found| found == text.as_bytes())
}

fn write(path: &Path, text: &str) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    icefield_fs::replace(path, text.as_bytes(), 0o644, icefield_fs::Durability::ThisBoot)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::launch::SystemdConfig;

    fn build_spec(directory: &Path, files: &[(&str, &str)]) -> SystemdUnits {
        SystemdUnits {
            manager: SystemdConfig { unit_dir: directory.into(), ..SystemdConfig::system() },
            target: "a.target".into(),
            service: "a.service".into(),
            files: files.iter().map(|&(name, text)| (name.into(), text.into())).collect(),
            secrets: None,
        }
    }

    #[test]
    fn install_repairs_drift_and_uninstall_removes_everything() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path();
        let text = "[Unit]\n";
        let first = build_spec(directory, &[("a.service", text), ("a.service.d/50.conf", text)]);
        assert_eq!(first.install(None).unwrap(), ["a.service", "a.service.d/50.conf"]);
        assert_eq!(first.install(None).unwrap(), Vec::<String>::new());
        fs::write(directory.join("a.service.d/50.conf"), "[Unit]\nx\n").unwrap();
        fs::remove_file(directory.join("a.service")).unwrap();
        assert_eq!(first.install(None).unwrap(), ["a.service", "a.service.d/50.conf"]);
        fs::write(directory.join("machines.service"), "").unwrap();
        let second = build_spec(directory, &[("b.service", text)]);
        assert_eq!(second.install(Some(&first)).unwrap(), ["b.service", "a.service", "a.service.d/50.conf"]);
        second.remove();
        let left: Vec<_> = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(left, ["machines.service"]);
    }
}
