//! Backup policies of volumes and of the control plane.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{BackupTarget, Millis, Name, Schedule, SecretName, ServiceName, Spec, Timestamp, Unit};

/// The schedule, retention and target of backups. It is not part of a unit, so changing it restarts nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct BackupPolicy {
    /// The times of backups. Defaults to 03:00 UTC every day.
    pub schedule: Schedule,
    /// The snapshots to keep.
    pub keep: Retention,
    /// The storage for the repository. Defaults to the cluster's target, and without one to another node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<BackupTarget>,
    /// The times of test restores; `null` turns them off. Defaults to 05:00 UTC every Sunday.
    pub verify: Option<Schedule>,
    /// A command whose output is backed up instead of the volume's files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dump: Option<Dump>,
}

impl BackupPolicy {
    /// The maximum number of volumes with backups in one service or job. A replica's are all backed up at once.
    pub const MAX_VOLUMES: usize = 16;
}

impl Default for BackupPolicy {
    fn default() -> Self {
        let in_utc = |cron: &str| Schedule { cron: cron.into(), timezone: Schedule::utc() };
        Self {
            schedule: in_utc("0 3 * * *"),
            keep: Retention::DEFAULT,
            target: None,
            verify: Some(in_utc("0 5 * * 0")),
            dump: None,
        }
    }
}

/// The snapshots to keep, as in `restic forget`: a snapshot stays if any rule selects it. Periods without a snapshot do not count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Retention {
    /// The number of most recent snapshots.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub last: u32,
    /// The number of hours whose last snapshot is kept.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub hourly: u32,
    /// The number of days whose last snapshot is kept.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub daily: u32,
    /// The number of weeks whose last snapshot is kept.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub weekly: u32,
    /// The number of months whose last snapshot is kept.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub monthly: u32,
    /// The number of years whose last snapshot is kept.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub yearly: u32,
}

impl Retention {
    /// The default. With `last`, a manual backup does not replace the same day's earlier one.
    pub const DEFAULT: Self = Self { last: 3, daily: 7, weekly: 4, monthly: 6, ..Self::NONE };
    /// No rule at all, which a valid spec never has.
    pub const NONE: Self = Self { last: 0, hourly: 0, daily: 0, weekly: 0, monthly: 0, yearly: 0 };
    /// The maximum sum of all rules.
    pub const MAX_SNAPSHOTS: u64 = 500;

    /// Iterates over the rules that are set, each with the name that follows `--keep-` in restic.
    pub fn rules(self) -> impl Iterator<Item = (&'static str, u32)> {
        let counts = [self.last, self.hourly, self.daily, self.weekly, self.monthly, self.yearly];
        ["last", "hourly", "daily", "weekly", "monthly", "yearly"]
            .into_iter()
            .zip(counts)
            .filter(|(_, count)| *count > 0)
    }

    /// Returns the time that the longest rule reaches back if none of its periods lacks a snapshot.
    pub fn span(self) -> Millis {
        let rules = [
            (self.hourly, 1),
            (self.daily, 24),
            (self.weekly, 7 * 24),
            (self.monthly, 31 * 24),
            (self.yearly, 366 * 24),
        ];
        Millis::new(
            rules
                .into_iter()
                .fold(0, |hours, (count, each)| hours.max(u64::from(count) * each))
                .saturating_mul(3_600_000),
        )
    }

    /// Returns for each snapshot whether it is kept, given their times, newest first. Periods are those of UTC, and weeks those of ISO 8601.
    pub fn select(self, times: &[Timestamp]) -> Vec<bool> {
        let mut kept: Vec<bool> = (0..times.len()).map(|index| index < self.last as usize).collect();
        let periods = [
            (self.hourly, "%Y %j %H"),
            (self.daily, "%Y %j"),
            (self.weekly, "%G %V"),
            (self.monthly, "%Y %m"),
            (self.yearly, "%Y"),
        ];
        for (count, format) in periods {
            let period = |time: &Timestamp| {
                let time = jiff::Timestamp::from_millisecond(time.millis().cast_signed()).unwrap_or_default();
                time.strftime(format).to_string()
            };
            let mut newest_of_each = Vec::from_iter(times.iter().map(period).enumerate());
            newest_of_each.dedup_by(|(_, older), (_, newer)| older == newer);
            for (index, _) in newest_of_each.into_iter().take(count as usize) {
                kept[index] = true;
            }
        }
        kept
    }
}

impl Default for Retention {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// A command that runs in a replica, and writes a consistent copy of its data to stdout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Dump {
    /// The program and its arguments. Variables are expanded as in the replica's command.
    pub command: Vec<String>,
    /// The format of the output, which decides how it is restored.
    pub format: DumpFormat,
}

/// The format of a dump.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "lowercase", deny_unknown_fields)]
pub enum DumpFormat {
    /// Bytes that only the application understands.
    Stream {
        /// The command that reads the dump on stdin, in a replica that has started with an empty volume.
        restore: Vec<String>,
    },
    /// A tar archive of the volume's files.
    Tar,
    /// The tar archive of `pg_basebackup`. The node also archives the WAL that the replica leaves in `wal/` of the volume.
    Postgres,
}

impl Dump {
    /// True if a restore must run a command to load it.
    pub const fn needs_loading(&self) -> bool {
        matches!(self.format, DumpFormat::Stream { .. })
    }
}

impl Spec {
    fn backup_settings(&self, name: &ServiceName) -> Option<(&Unit, &BTreeMap<Name, Option<BackupPolicy>>)> {
        let of_service = self.services.get(name).map(|service| (&service.unit, &service.backups));
        of_service.or_else(|| self.jobs.get(name).map(|job| (&job.unit, &job.backups)))
    }

    /// Returns the backup policy that a service or job declares for its volume `key`.
    pub fn declared_backup(&self, name: &ServiceName, key: &Name) -> Option<&BackupPolicy> {
        self.backup_settings(name)?.1.get(key)?.as_ref()
    }

    /// Returns the policy for the volumes of `name` that declare nothing: daily backups, once the cluster has a target.
    fn default_backup(&self, name: &ServiceName) -> Option<&'static BackupPolicy> {
        static DEFAULT: LazyLock<BackupPolicy> = LazyLock::new(BackupPolicy::default);
        let is_skipped = self.services.get(name).is_some_and(|service| service.skips_backups || service.daemon);
        (self.cluster_backup_target().is_some() && !is_skipped).then(|| &*DEFAULT)
    }

    /// Returns the policies that apply to the volumes of a service or job that are not shared, by key. Declared ones come first, and
    /// there are at most [`BackupPolicy::MAX_VOLUMES`].
    pub fn own_backups(&self, name: &ServiceName) -> Vec<(&Name, &BackupPolicy)> {
        let Some((unit, settings)) = self.backup_settings(name) else { return Vec::new() };
        let declared = unit.own_volumes().filter_map(|key| Some((key, settings.get(key)?.as_ref()?)));
        let others = unit.own_volumes().filter(|key| !settings.contains_key(*key));
        let defaults = others.filter_map(|key| Some((key, self.default_backup(name)?)));
        declared.chain(defaults).take(BackupPolicy::MAX_VOLUMES).collect()
    }

    /// Returns the policies that apply to shared volumes, each with one of its users and the volume's name. A declared policy wins over
    /// a user that opts out, and that wins over the default.
    pub fn shared_backups(&self) -> Vec<(&ServiceName, &Name, &BackupPolicy)> {
        let mut chosen = BTreeMap::new();
        for (user, unit) in self.units() {
            for (key, name) in unit.volumes.iter().filter_map(|(key, volume)| Some((key, volume.shared.as_ref()?))) {
                let is_off = self.backup_settings(user).is_some_and(|(_, settings)| settings.contains_key(key));
                let own = match (self.declared_backup(user, key), self.default_backup(user).filter(|_| !is_off)) {
                    (Some(policy), _) => (0, user, Some(policy)),
                    (None, None) => (1, user, None),
                    (None, default) => (2, user, default),
                };
                let first = chosen.entry((user.namespace(), name)).or_insert(own);
                if own.0 < first.0 {
                    *first = own;
                }
            }
        }
        chosen.into_iter().filter_map(|((_, name), (_, user, policy))| Some((user, name, policy?))).collect()
    }

    /// Iterates over the declared backup policies of all volumes, each with its service or job and the volume's key. A shared volume is listed
    /// for each user that declares its policy.
    pub fn volume_backups(&self) -> impl Iterator<Item = (&ServiceName, &Name, &BackupPolicy)> {
        let services = self.services.iter().map(|(name, service)| (name, &service.backups));
        let jobs = self.jobs.iter().map(|(name, job)| (name, &job.backups));
        services.chain(jobs).flat_map(|(name, backups)| {
            backups.iter().filter_map(move |(key, policy)| Some((name, key, policy.as_ref()?)))
        })
    }

    /// Iterates over the secrets that backup targets name, each with the service or job whose namespace it is in. That is `None` for the
    /// cluster's target.
    pub fn backup_secrets(&self) -> impl Iterator<Item = (Option<&ServiceName>, &SecretName)> {
        let of_cluster = self.cluster_backup_target().map(|target| (None, target));
        let of_volumes =
            self.volume_backups().filter_map(|(name, _, policy)| Some((Some(name), policy.target.as_ref()?)));
        let targets = of_cluster.into_iter().chain(of_volumes);
        targets.flat_map(|(user, target)| target.secret_names().into_iter().map(move |secret| (user, secret)))
    }

    /// True if the control plane or any volume has a backup policy.
    pub fn has_backups(&self) -> bool {
        self.backup.is_some() || self.volume_backups().next().is_some()
    }

    /// Returns the target of `cluster(backup = …)`. Its secrets have no namespace.
    pub fn cluster_backup_target(&self) -> Option<&BackupTarget> {
        self.backup.as_ref()?.target.as_ref()
    }

    /// Returns the target that applies to a volume: its own, else the cluster's, else any other node.
    ///
    /// The secrets of a volume's own target are those of its service's namespace. The cluster's have no namespace.
    pub fn backup_target<'a>(&'a self, policy: &'a BackupPolicy) -> &'a BackupTarget {
        static ANY_NODE: BackupTarget = BackupTarget::Node { node: None };
        policy.target.as_ref().or_else(|| self.cluster_backup_target()).unwrap_or(&ANY_NODE)
    }
}

fn is_zero(value: &u32) -> bool {
    *value == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_rule_keeps_the_newest_snapshot_of_its_last_periods() {
        // The 4th of January is a Monday. The 3rd is in the last week of 2026.
        let times = [
            "2027-01-04T10:30",
            "2027-01-04T10:00",
            "2027-01-04T09:00",
            "2027-01-03T23:59",
            "2026-12-31T12:00",
            "2026-11-01T00:00",
        ]
        .map(|time| format!("{time}Z").parse::<jiff::Timestamp>().unwrap())
        .map(|time| Timestamp::from_millis(time.as_millisecond().cast_unsigned()));
        for (keep, expected) in [
            (Retention { last: 2, ..Retention::NONE }, "xx...."),
            (Retention { hourly: 2, ..Retention::NONE }, "x.x..."),
            (Retention { daily: 3, ..Retention::NONE }, "x..xx."),
            (Retention { weekly: 3, ..Retention::NONE }, "x..x.x"),
            (Retention { monthly: 9, ..Retention::NONE }, "x...xx"),
            (Retention { last: 2, yearly: 2, ..Retention::NONE }, "xx..x."),
        ] {
            let kept: String = keep.select(&times).into_iter().map(|is_kept| if is_kept { 'x' } else { '.' }).collect();
            assert_eq!(kept, expected, "{keep:?}");
        }
    }
}
