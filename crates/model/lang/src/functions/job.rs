use icefield_spec::{Dependency, Job, Schedule, ServiceName};

use super::rule::rules;
use super::unit::unit;
use super::volume::{VolumeSettings, reject_setting};
use super::{Function, Outcome, rule, steering, unit};
use crate::arg::Arg;
use crate::call::Call;
use crate::call_site::Location;
use crate::component::Component;
use crate::declarations::Declared;
use crate::docs::{FunctionDoc, optional, optional_positional, positional};
use crate::report::Report;

pub(crate) static JOB: Function = Function {
    doc: FunctionDoc {
        name: "job",
        summary: "Declares a workload that runs to completion; exit code 0 is success. Without a schedule, it runs once per revision. Pass \
         the result to after to depend on it. job(\"name\") alone refers to a job declared elsewhere.",
        parameters: &[
            positional("name", "\"report\"", "The job name: a-z, 0-9 and '-'. No service may have the same name."),
            optional(
                "run",
                "exec([\"program\", \"argument\"])",
                "None",
                "The program: exec(), nix() or container(). Without it, the call only refers to a job.",
            ),
            optional(
                "schedule",
                "cron(\"0 3 * * *\")",
                "None",
                "The cron schedule. Runs that would overlap a running one are skipped.",
            ),
            optional("retries", "3", "3", "How often a failed run is retried, from 0 to 100."),
            optional(
                "backoff",
                "\"1s\"",
                "\"1s\"",
                "The delay before the first retry. It doubles with each further retry, up to five minutes.",
            ),
            optional(
                "deadline",
                "\"10m\"",
                "\"1h\"",
                "The timeout of a run, including retries. A run that exceeds it is stopped and fails.",
            ),
            steering::AFTER,
            unit::USER,
            unit::PROCESS,
            unit::CPU,
            unit::MEMORY,
            unit::MEMORY_LIMIT,
            unit::RESOURCES,
            unit::VOLUMES,
            unit::PORTS,
            unit::ENV,
            unit::ENV_SECRETS,
            unit::FILES,
            unit::USES,
            rule::REQUIRE,
            rule::PREFERENCES,
            rule::AFFINITY,
            rule::ANTI_AFFINITY,
            rule::TOLERATE,
            steering::PRIORITY,
            steering::NAMESPACE,
            unit::STOP,
            unit::STOP_GRACE,
        ],
        example: "migrate = job(\"migrate\", run = exec([\"./migrate\", \"--all\"]), after = [\"db\"], deadline = \"10m\")\n\nservice(\"web\", run = exec([\"./web\"]), after = [\"db\", migrate])",
    },
    call: |call| {
        let name = call.field("name", |arg| arg.name());
        if call.given("run").is_none_or(|run| run.is_none()) {
            if call.has_args_other_than(&["name", "run"]) {
                let message = "job() needs \"run\"";
                let report = Report::new(Location::callee(&call.site), message).label("\"run\" is missing");
                call.session.report(report.help("add run = exec([\"program\", \"argument\"])".to_owned()));
                return Outcome::Invalid;
            }
            return Outcome::component(name.map(|name| Component::Dependency(Dependency::Job(name.into()))));
        }
        let job = job(call);
        let full = name.as_ref().map(|name| ServiceName::new(job.namespace.as_ref(), name));
        let dependency = full.map(|name| Component::Dependency(Dependency::Job(name)));
        call.session.declarations.borrow_mut().insert(call, name, Declared::Job(Box::new(job)));
        Outcome::component(dependency)
    },
};

pub(crate) static CRON: Function = Function {
    doc: FunctionDoc {
        name: "cron",
        summary: "A cron schedule in a time zone. A time skipped by daylight saving fires right after the gap; a repeated time fires once, \
         unless the pattern matches every hour.",
        parameters: &[
            positional(
                "pattern",
                "\"30 3 * * mon-fri\"",
                "Minute, hour, day of the month, month and day of the week: numbers, names, ranges, lists and steps. \
                 If both days are given, only one of them has to match.",
            ),
            optional_positional("timezone", "\"Europe/Berlin\"", "\"UTC\"", "The time zone, by its IANA name."),
        ],
        example: "schedule = cron(\"0 3 * * *\", timezone = \"Europe/Berlin\")",
    },
    call: |call| {
        let cron = call.field("pattern", |arg| arg.text());
        let timezone = call.field_or("timezone", Schedule::utc(), |arg| arg.text());
        let cron = call.if_valid(cron);
        Outcome::component(cron.map(|cron| Component::Schedule(Schedule { cron, timezone })))
    },
};

fn job(call: &mut Call<'_, '_>) -> Job {
    let (unit, VolumeSettings { named, backups, standbys }) = unit(call);
    if let Some(named) = named.first() {
        let message = format!("job volumes cannot be named, but volume {:?} has a name", named.volume.as_str());
        reject_setting(call, message, "remove the name".to_owned());
    }
    // A shared volume gets its standby through the services that use it.
    if let Some(key) = unit.own_volumes().find(|key| standbys.contains_key(*key)) {
        let message = format!("the volumes of a job never move, so {:?} cannot have a standby", key.as_str());
        reject_setting(call, message, "use backup = True".to_owned());
    }
    Job {
        namespace: steering::namespace(call),
        priority: steering::priority(call),
        rules: rules(call),
        schedule: call.field("schedule", schedule),
        retries: call.field_or("retries", Job::default_retries(), |arg| arg.integer(0, Job::MAX_RETRIES.into())),
        backoff: call.field_or("backoff", Job::default_backoff(), |arg| arg.millis()),
        deadline: call.field_or("deadline", Job::default_deadline(), |arg| arg.millis()),
        after: steering::dependencies(call),
        backups,
        ..Job::new(unit)
    }
}

fn schedule(arg: &Arg<'_, '_>) -> Option<Schedule> {
    if let Some(pattern) = arg.value().unpack_str() {
        return arg.reject("\"schedule\" must be a call to cron()", format!("write cron({pattern:?})"));
    }
    arg.component("a call to cron()", |component| match component {
        Component::Schedule(schedule) => Some(schedule),
        _ => None,
    })
}
