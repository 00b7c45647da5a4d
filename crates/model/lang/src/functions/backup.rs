use icefield_spec::{BackupPolicy, Dump, DumpFormat, Retention, Schedule};

use super::{Function, Outcome};
use crate::arg::Arg;
use crate::call::Call;
use crate::component::{BackupSetting, Component};
use crate::docs::{FunctionDoc, optional, positional};
use crate::report::Report;

pub(crate) static BACKUP: Function = Function {
    doc: FunctionDoc {
        name: "backup",
        summary: "A backup policy, for volume() or cluster(). Backups are encrypted and incremental, and the service keeps running. \
         Changing a policy restarts nothing.",
        parameters: &[
            optional(
                "schedule",
                "\"0 * * * *\"",
                "\"0 3 * * *\"",
                "The times of backups: a cron pattern in UTC, or cron().",
            ),
            optional(
                "keep",
                "retention(hourly = 24, daily = 7)",
                "retention(last = 3, daily = 7, weekly = 4, monthly = 6)",
                "The snapshots to keep.",
            ),
            optional(
                "target",
                "directory_target(\"/mnt/backups\")",
                "None",
                "The storage: s3_target(), sftp_target(), directory_target() or node_target(). Defaults to the cluster's target, and \
                 without one to another node.",
            ),
            optional("verify", "\"0 5 1 * *\"", "\"0 5 * * 0\"", "The times of test restores, or False for none."),
            optional(
                "dump",
                "dump([\"pg_dump\"], restore = [\"psql\", \"--set=ON_ERROR_STOP=1\"])",
                "None",
                "A command whose output is backed up instead of the volume's files.",
            ),
        ],
        example: "volumes = {\"data\": volume(backup = backup(schedule = \"0 * * * *\"))}",
    },
    call: |call| {
        let default = BackupPolicy::default();
        let policy = BackupPolicy {
            schedule: call.field_or("schedule", default.schedule, schedule),
            keep: call.field_or("keep", default.keep, retention),
            target: call.field("target", super::backup_target::target),
            verify: call.field_or("verify", default.verify.clone(), |arg| match arg.value().unpack_bool() {
                Some(is_on) => Some(default.verify.filter(|_| is_on)),
                None => schedule(arg).map(Some),
            }),
            dump: call.field("dump", dump),
        };
        Outcome::component(call.if_valid(Some(Component::Backup(Box::new(policy)))))
    },
};

pub(crate) static RETENTION: Function = Function {
    doc: FunctionDoc {
        name: "retention",
        summary: "The snapshots that a backup() keeps: those that any rule selects. Periods without a snapshot do not count.",
        parameters: &[
            optional("last", "3", "0", "The number of most recent snapshots."),
            optional("hourly", "24", "0", "The number of hours whose last snapshot is kept."),
            optional("daily", "7", "0", "The same for days."),
            optional("weekly", "4", "0", "The same for weeks."),
            optional("monthly", "12", "0", "The same for months."),
            optional("yearly", "2", "0", "The same for years."),
        ],
        example: "volumes = {\"data\": volume(backup = backup(keep = retention(last = 3, daily = 30)))}",
    },
    call: |call| {
        let mut count = |rule| call.field_or(rule, 0_u32, |arg| arg.integer(0, Retention::MAX_SNAPSHOTS.cast_signed()));
        let keep = Retention {
            last: count("last"),
            hourly: count("hourly"),
            daily: count("daily"),
            weekly: count("weekly"),
            monthly: count("monthly"),
            yearly: count("yearly"),
        };
        Outcome::component(call.if_valid(Some(Component::Retention(keep))))
    },
};

pub(crate) static DUMP: Function = Function {
    doc: FunctionDoc {
        name: "dump",
        summary: "A command that runs in a replica and writes a consistent copy of its data to stdout, for backup().",
        parameters: &[
            positional(
                "command",
                "[\"pg_dumpall\"]",
                "The program and its arguments. The backup fails unless it exits with code 0.",
            ),
            optional(
                "restore",
                "[\"psql\"]",
                "None",
                "The command that reads a stream on stdin, in a replica that has started with an empty volume. The replica gets no \
                 traffic until it has succeeded.",
            ),
            optional(
                "format",
                "\"stream\"",
                "\"stream\"",
                "\"stream\", which needs restore, \"tar\" for an archive of the volume's files, or \"postgres\" for the base backups \
                 of postgres(), whose WAL is archived too.",
            ),
        ],
        example: "volumes = {\"data\": volume(backup = backup(dump = dump([\"pg_dump\"], restore = [\"psql\", \"--set=ON_ERROR_STOP=1\"])))}",
    },
    call: |call| {
        let command = call.field("command", |arg| arg.items(|item| item.text()));
        let restore = call.field("restore", |arg| arg.items(|item| item.text()));
        let formats = [("stream", None), ("tar", Some(DumpFormat::Tar)), ("postgres", Some(DumpFormat::Postgres))];
        let archive =
            call.field("format", |arg| arg.choice(&formats.each_ref().map(|(name, format)| (*name, format)))).cloned();
        let Some(command) = call.if_valid(command) else { return Outcome::Invalid };
        let format = match (restore, archive.flatten()) {
            (Some(restore), None) => DumpFormat::Stream { restore },
            (None, Some(format)) => format,
            _ => {
                let report =
                    Report::new(call.location(call.step("command")), "dump() needs either restore or format = \"tar\"");
                call.session.report(report.help("restore names the command that reads the dump on stdin".to_owned()));
                return Outcome::Invalid;
            }
        };
        Outcome::Component(Component::Dump(Dump { command, format }))
    },
};

/// Reads the argument `backup`. Returns `None` if it is absent, false or invalid.
pub(super) fn policy(call: &mut Call<'_, '_>) -> Option<BackupSetting> {
    call.field("backup", |arg| match arg.value().unpack_bool() {
        Some(is_on) => Some(is_on.then(Box::default)),
        None => arg.component("True, False or a call to backup()", |component| match component {
            Component::Backup(policy) => Some(Some(policy)),
            _ => None,
        }),
    })
}

fn schedule(arg: &Arg<'_, '_>) -> Option<Schedule> {
    if let Some(pattern) = arg.value().unpack_str() {
        return Some(Schedule { cron: pattern.to_owned(), timezone: Schedule::utc() });
    }
    arg.component("a cron pattern or a call to cron()", |component| match component {
        Component::Schedule(schedule) => Some(schedule),
        _ => None,
    })
}

fn retention(arg: &Arg<'_, '_>) -> Option<Retention> {
    arg.component("a call to retention()", |component| match component {
        Component::Retention(keep) => Some(keep),
        _ => None,
    })
}

fn dump(arg: &Arg<'_, '_>) -> Option<Dump> {
    arg.component("a call to dump()", |component| match component {
        Component::Dump(dump) => Some(dump),
        _ => None,
    })
}
