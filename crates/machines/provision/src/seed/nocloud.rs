//! Renders a seed for cloud-init's NoCloud data source. The files are JSON, which is valid YAML.

use std::io::{self, Cursor, Write as _};

use fatfs::{FileSystem, FormatVolumeOptions, FsOptions};
use serde_json::{Value, json};

use super::{SEED_FILE, Seed};

/// The names of the files that cloud-init asks for.
pub(super) const FILES: [&str; 4] = ["meta-data", "user-data", "vendor-data", "network-config"];

/// The delivery mechanism for user data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Delivery {
    /// Available at every boot, from a volume or the cloud's metadata service.
    Attached,
    /// Fetched from a seed server, which may be gone at the next boot.
    Fetched,
}

impl Seed {
    /// Returns one of [`FILES`]; `None` for another name.
    pub(super) fn nocloud_file(&self, name: &str, delivery: Delivery) -> Option<String> {
        Some(match name {
            "meta-data" => format!("{:#}\n", self.meta_data()),
            "user-data" => format!("#cloud-config\n{:#}\n", self.user_data(delivery)),
            // Serve these two as empty files: since 24.3, cloud-init retries a missing file for ten seconds.
            "vendor-data" => String::new(),
            "network-config" => {
                self.network.as_ref().map(|net| format!("{:#}\n", net.for_cloud_init())).unwrap_or_default()
            }
            _ => return None,
        })
    }

    /// Returns the user data for a cloud.
    pub fn cloud_user_data(&self) -> String {
        self.nocloud_file("user-data", Delivery::Attached).unwrap_or_default()
    }

    fn meta_data(&self) -> Value {
        let mut data = json!({"instance-id": self.instance_id()});
        if let Some(node) = &self.node {
            data["local-hostname"] = json!(node);
        }
        if let Some(zone) = &self.zone {
            data["availability-zone"] = json!(zone);
        }
        data
    }

    fn user_data(&self, delivery: Delivery) -> Value {
        let mut files = vec![json!({"path": SEED_FILE, "permissions": "0600", "content": self.to_json()})];
        if delivery == Delivery::Fetched {
            // Otherwise cloud-init refetches at every boot. Without a response it times out, and then discards the instance identity.
            files.push(json!({"path": "/var/lib/cloud/instance/manual-clean", "content": ""}));
        }
        // Images resize their own file systems. Generating a locale or more key types would take longer than everything else.
        let mut data =
            json!({"write_files": files, "resize_rootfs": false, "locale": "false", "ssh_genkeytypes": ["ed25519"]});
        if let Some(key) = &self.host_key {
            data["ssh_keys"] = json!({"ed25519_private": key.private, "ed25519_public": key.public});
        }
        match &self.node {
            Some(node) => data["hostname"] = json!(node),
            None => data["preserve_hostname"] = json!(true),
        }
        data
    }

    /// Returns a FAT file system with the label `CIDATA` and the files.
    pub(super) fn volume(&self) -> io::Result<Vec<u8>> {
        /// Space for the FATs, the root directory and cluster slack.
        const OVERHEAD: usize = 48 << 10;
        let files = FILES.map(|name| (name, self.nocloud_file(name, Delivery::Attached).unwrap_or_default()));
        let size = files.iter().map(|(_, text)| text.len()).sum::<usize>() + OVERHEAD;
        let mut disk = Cursor::new(vec![0; size.next_multiple_of(64 << 10)]);
        fatfs::format_volume(
            &mut disk,
            FormatVolumeOptions::new().volume_label(*b"CIDATA     ").max_root_dir_entries(32),
        )?;
        let volume = FileSystem::new(&mut disk, FsOptions::new())?;
        for (name, text) in files.iter().filter(|(_, text)| !text.is_empty()) {
            volume.root_dir().create_file(name)?.write_all(text.as_bytes())?;
        }
        volume.unmount()?;
        Ok(disk.into_inner())
    }

    /// Returns the kernel parameter, also usable as a DMI serial number, that points to this seed on the server at `url`.
    pub fn kernel_parameter(&self, url: &str) -> String {
        // Versions before 23.2 apply nothing with `ds=nocloud`, and those before 23.1 need the last slash.
        format!("ds=nocloud-net;s={}/{}/;i={}", url.trim_end_matches('/'), self.id, self.instance_id())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seed::tests::sample;

    #[test]
    fn a_volume_grows_with_its_seed_and_gives_it_back() {
        let mut seed = sample(Some("web-1"), b"a");
        for keys in [0, 80] {
            seed.authorized_keys = vec!["k".repeat(700); keys];
            let volume = FileSystem::new(Cursor::new(seed.volume().unwrap()), FsOptions::new()).unwrap();
            assert_eq!(volume.read_volume_label_from_root_dir().unwrap().as_deref(), Some("CIDATA"));
            let text = io::read_to_string(volume.root_dir().open_file("user-data").unwrap()).unwrap();
            let data: Value = serde_json::from_str(text.strip_prefix("#cloud-config\n").unwrap()).unwrap();
            assert_eq!(Seed::parse(data["write_files"][0]["content"].as_str().unwrap().as_bytes()).unwrap(), seed);
        }
    }
}
