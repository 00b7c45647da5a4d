use std::collections::BTreeMap;

use super::Check;
use super::log_sinks::is_address;
use crate::{
    BackupPolicy, BackupTarget, Dump, DumpFormat, Host, Name, Problem, Problems, Retention, ServiceName, Spec, Unit,
    is_reserved_secret,
};

/// The maximum length of each text in a target, in bytes. The public part of an RSA key with 8192 bits fits.
const MAX_TEXT_LEN: usize = 2_000;

impl Spec {
    /// Returns a problem for each volume that is backed up to another node, in a fleet of one node. Those that `applied` has too are
    /// omitted.
    ///
    /// This is not part of [`Self::validate`]: `icefield dev` runs such a file, and tenants do not see the cluster's target.
    pub fn backups_without_target(&self, applied: Option<&Self>) -> Problems {
        let lacks_target = |spec: &Self, name: &ServiceName, key: &Name| {
            let policy = spec.declared_backup(name, key);
            policy.is_some_and(|policy| matches!(spec.backup_target(policy), BackupTarget::Node { .. }))
                && spec.node_count() == 1
        };
        let mut problems = Problems::default();
        for (name, key, _) in self.volume_backups() {
            if lacks_target(self, name, key) && !applied.is_some_and(|applied| lacks_target(applied, name, key)) {
                let message = "backups go to another node by default, but the cluster has only one";
                // A team's own cluster() is ignored.
                let help = if self.declared_by.contains_key(name) {
                    "ask an operator to give the cluster a backup target, give this backup a target, or set backup = False"
                } else {
                    "set backup = backup(target = s3_target(…)) on the volume or in cluster(), or set backup = False"
                };
                problems.add(Problem::new(volume_path(self, name, key), message)).help = Some(help.into());
            }
        }
        problems
    }
}

impl Check<'_> {
    /// Checks the backup policy of the control plane.
    pub(super) fn cluster_backup(&mut self) {
        let Some(policy) = self.spec.backup.as_deref() else { return };
        let at = "cluster.backup";
        self.backup_policy(at, policy, false);
        if matches!(policy.target, None | Some(BackupTarget::Node { .. })) {
            self.report(at, "the cluster's backup needs a target outside the cluster").help =
                Some("use s3_target(), sftp_target() or directory_target()".into());
        }
        if policy.dump.is_some() {
            self.report(at, "only the backup of a volume can have a dump");
        }
    }

    /// Checks the backup policies of a service or job.
    pub(super) fn backups(&mut self, name: &ServiceName, unit: &Unit, backups: &BTreeMap<Name, Option<BackupPolicy>>) {
        let backups: BTreeMap<&Name, &BackupPolicy> =
            backups.iter().filter_map(|(key, policy)| Some((key, policy.as_ref()?))).collect();
        let service = self.spec.services.get(name);
        if let Some(key) = backups.keys().nth(BackupPolicy::MAX_VOLUMES) {
            let at = volume_path(self.spec, name, key);
            let message = format!("{} volumes have backups; the limit is {}", backups.len(), BackupPolicy::MAX_VOLUMES);
            self.report(at, message).help = Some("use directories of one volume".into());
        }
        for (key, policy) in backups {
            let at = &volume_path(self.spec, name, key);
            // The volume of a bind is added by the build.
            let is_bind = unit.binds().any(|bind| !bind.read_only && bind.volume_key() == *key);
            let volume = unit.volumes.get(key).filter(|volume| volume.source.is_host());
            if volume.is_none() && !is_bind {
                self.report(at, format!("{key} is not a local volume(), so it cannot be backed up")).help =
                    Some("back up nfs() and rbd() volumes on their storage servers".into());
                continue;
            }
            if service.is_some_and(|service| service.daemon) {
                self.report(at, "the volumes of a daemon cannot be backed up").help =
                    Some("keep data that must outlive its node in a service with replicas".into());
            }
            self.backup_policy(at, policy, name.namespace().is_some());
            if policy.dump.is_some() {
                if service.is_none() {
                    self.report(at, "a job's volume cannot have a dump").help =
                        Some("remove it: the files are backed up between runs".into());
                } else if volume.is_none_or(|volume| volume.shared.is_some()) {
                    self.report(at, "a shared volume cannot have a dump").help =
                        Some("remove it: the files are backed up once for all users".into());
                }
            }
            if let Some(Dump { command, format }) = &policy.dump {
                self.command(at, command, unit);
                if let DumpFormat::Stream { restore } = format {
                    self.command(at, restore, unit);
                }
            }
        }
    }

    /// Reports shared volumes whose users declare different policies.
    pub(super) fn shared_volume_backups(&mut self) {
        let spec = self.spec;
        let mut first_users = BTreeMap::new();
        for (name, unit) in spec.units() {
            for (key, policy) in unit.volumes.keys().filter_map(|key| Some((key, spec.declared_backup(name, key)?))) {
                let Some(shared) = unit.volumes.get(key).and_then(|volume| volume.shared.as_ref()) else { continue };
                let (first, first_key, first_policy) =
                    *first_users.entry((name.namespace(), shared)).or_insert((name, key, policy));
                if first_policy != policy {
                    let message = format!("{first} declares other backups for the shared volume {shared}");
                    let problem = self.report(volume_path(spec, name, key), message);
                    problem.help = Some("declare them once, or the same for all users".into());
                    problem.other = Some(volume_path(spec, first, first_key));
                }
            }
        }
    }

    fn backup_policy(&mut self, at: &str, policy: &BackupPolicy, is_namespaced: bool) {
        for schedule in std::iter::once(&policy.schedule).chain(&policy.verify) {
            if let Err(error) = schedule.timetable() {
                let help = (!self.problems.is_full()).then(|| error.help());
                self.report(at, error.to_string()).help = help;
            }
        }
        let kept: u64 = policy.keep.rules().map(|(_, count)| u64::from(count)).sum();
        if !(1..=Retention::MAX_SNAPSHOTS).contains(&kept) {
            self.report(
                at,
                format!("the retention keeps {kept} snapshots; must be from 1 to {}", Retention::MAX_SNAPSHOTS),
            );
        }
        let Some(target) = &policy.target else { return };
        if is_namespaced && matches!(target, BackupTarget::Directory { .. } | BackupTarget::Node { node: Some(_) }) {
            self.report(at, "a volume in a namespace cannot choose a directory or a node for its backups").help =
                Some("remove target to use the cluster's, or use s3_target() or sftp_target()".into());
            return;
        }
        if !is_namespaced && let Some(name) = target.secret_names().into_iter().find(|name| is_reserved_secret(name)) {
            self.report(at, format!("secret {name} is reserved for the servers"));
        }
        self.backup_target(at, target);
    }

    /// Checks a target. Its texts end up in the arguments of restic and ssh and in `known_hosts`, so only harmless characters pass.
    fn backup_target(&mut self, at: &str, target: &BackupTarget) {
        match target {
            BackupTarget::Node { node: None } => {}
            BackupTarget::Node { node: Some(node) } => {
                if self.spec.fleet_node(node.as_str()).is_none() {
                    let help = self.suggestion(node.as_str(), self.spec.nodes.keys().map(Name::as_str));
                    self.report(at, format!("node {:?} not found", node.as_str())).help = help;
                }
            }
            BackupTarget::S3 { url, region, .. } => {
                if url.contains('@') {
                    // The message does not repeat the URL, because that may contain a password.
                    self.report(at, "the URL contains credentials, which every viewer could read").help =
                        Some("give them as access_key and secret_key".into());
                } else if !is_bucket_url(url) {
                    self.report(at, format!("{url:?} is not a URL like \"https://s3.example.com/bucket/prefix\""));
                }
                if let Some(region) = region.as_ref().filter(|region| !is_word(region, "._-")) {
                    self.report(at, format!("invalid region {region:?}"));
                }
            }
            BackupTarget::Sftp { user, host, port, path, host_key, .. } => {
                if !is_word(user, "._-") {
                    self.report(at, format!("invalid SFTP user {user:?}"));
                }
                if !is_word(host, ".:-") || Host::new(host).is_err() || *port == 0 {
                    self.report(at, format!("invalid SFTP server {host:?}, port {port}"));
                }
                self.target_path(at, path);
                if !is_public_key(host_key) {
                    self.report(at, "host_key is not a public key like 'ssh-ed25519 AAAA…'").help =
                        Some("copy it from /etc/ssh/ssh_host_ed25519_key.pub on the server".into());
                }
            }
            BackupTarget::Directory { path } if !path.starts_with('/') => {
                self.report(at, format!("{path:?} is not an absolute path"));
            }
            BackupTarget::Directory { path } => self.target_path(at, path),
        }
    }

    fn target_path(&mut self, at: &str, path: &str) {
        if !is_relative_path(path.strip_prefix('/').unwrap_or(path)) {
            self.report(at, format!("invalid backup directory {path:?}")).help =
                Some("use names of letters, digits, '.', '_' and '-', like \"/srv/backups\"".into());
        }
    }
}

fn volume_path(spec: &Spec, name: &ServiceName, key: &Name) -> String {
    let field = if spec.services.contains_key(name) { "services" } else { "jobs" };
    format!("{field}.{name}.volumes.{key}")
}

/// True if `text` has only letters, digits and `punctuation`, and cannot be taken for an option.
fn is_word(text: &str, punctuation: &str) -> bool {
    (1..=MAX_TEXT_LEN).contains(&text.len())
        && !text.starts_with('-')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}

fn is_relative_path(path: &str) -> bool {
    is_word(path, "/._-") && path.split('/').all(|part| !matches!(part, "" | "." | ".."))
}

fn is_bucket_url(url: &str) -> bool {
    let rest = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"));
    rest.and_then(|rest| rest.split_once('/'))
        .is_some_and(|(host, path)| is_word(host, ".:-[]") && is_address(host, false) && is_relative_path(path))
}

fn is_public_key(text: &str) -> bool {
    text.split_once(' ')
        .is_some_and(|(algorithm, key)| is_word(algorithm, "-") && key.starts_with("AAAA") && is_word(key, "+/="))
}
