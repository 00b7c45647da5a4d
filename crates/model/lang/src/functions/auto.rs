use std::cell::RefCell;
use std::fmt::Display;
use std::str::FromStr;

use icefield_spec::{Autoscale, Bounds, Bytes, Cpu, Level, LoadTarget, Millis, Service};

use super::{Function, Outcome};
use crate::arg::Arg;
use crate::component::Component;
use crate::docs::{FunctionDoc, optional};

/// The defaults of `min`, `start` and `max` for `cpu`.
pub(super) const CPU: [Cpu; 3] = [Cpu::from_millis(10), Cpu::from_millis(100), Cpu::from_millis(4_000)];
/// The defaults of `min`, `start` and `max` for `memory`.
pub(super) const MEMORY: [Bytes; 3] = [Bytes::new(64 << 20), Bytes::new(256 << 20), Bytes::new(8 << 30)];

/// The arguments of `auto()`. Its amounts are kept as written, because their meaning depends on what it is given for.
#[derive(Debug, Clone)]
pub(crate) struct Auto {
    min: Option<String>,
    max: Option<String>,
    start: Option<String>,
    idle: Option<Millis>,
    target: Option<LoadTarget>,
    scale_down_delay: Option<Millis>,
    learn: Option<bool>,
    day: Millis,
    recommend: bool,
}

pub(crate) static AUTO: Function = Function {
    doc: FunctionDoc {
        name: "auto",
        summary: "Autoscaling: horizontal when used for replicas, vertical when used for cpu or memory. `icefield service forecast` and \
                  `icefield status` show what the cluster expects, and why it acts.",
        parameters: &[
            optional(
                "min",
                "2",
                "None",
                "The minimum. Defaults to 1 replica, \"10m\" of cpu, or \"64MiB\" of memory. With 0 replicas, an idle service \
                 stops, and a request through a gateway starts it.",
            ),
            optional(
                "max",
                "40",
                "None",
                "The maximum. Defaults to 4 cores or \"8GiB\" of memory. Required for replicas, unless min is 0: then it defaults to 1.",
            ),
            optional(
                "start",
                "\"1GiB\"",
                "None",
                "The initial cpu or memory of a new service; defaults to \"100m\" or \"256MiB\". Existing services start from \
                 their current size.",
            ),
            optional(
                "target",
                "{\"cpu\": 0.7}",
                "{\"cpu\": 0.8}",
                "The target load per replica: \"cpu\" utilization as a fraction of the service's cpu, \"requests\" per second, p99 \
                 \"latency\", the name of an \"slo\", a custom metric such as \"queue_length\", or any name with a promql(). With \
                 several targets, the highest replica count wins.",
            ),
            optional(
                "scale_down_delay",
                "\"15m\"",
                "\"5m\"",
                "The maximum time to keep replicas after they were last needed.",
            ),
            optional("day", "\"1h\"", "\"24h\"", "The period of the load's seasonality, for forecasts."),
            optional(
                "learn",
                "False",
                "True",
                "False to scale replicas reactively only, without forecasts or switching to a better-performing policy.",
            ),
            optional("mode", "\"recommend\"", "\"act\"", "\"act\" makes changes; \"recommend\" only proposes them."),
            optional(
                "idle",
                "\"1h\"",
                "\"15m\"",
                "The time without requests after which a service with min = 0 stops.",
            ),
        ],
        example: "service(\"api\", run = exec([\"./api\"]), memory = auto(), replicas = auto(min = 2, max = 40, target = {\"cpu\": 0.7}))",
    },
    call: |call| {
        let auto = Auto {
            min: call.field("min", written),
            max: call.field("max", written),
            start: call.field("start", written),
            idle: call.field("idle", |arg| arg.millis()),
            target: call.field("target", target),
            scale_down_delay: call.field("scale_down_delay", |arg| arg.millis()),
            learn: call.field("learn", |arg| arg.flag()),
            day: call.field_or("day", Autoscale::DAY, |arg| arg.millis()),
            recommend: call.field_or("mode", false, |arg| arg.choice(&[("act", false), ("recommend", true)])),
        };
        Outcome::Component(Component::Auto(Box::new(auto)))
    },
};

fn written(arg: &Arg<'_, '_>) -> Option<String> {
    match arg.value().get_type() {
        "int" | "float" | "string" => Some(arg.value().to_str()),
        _ => arg.mismatch("a number, or an amount like \"500m\" or \"1GiB\"", None),
    }
}

fn auto(arg: &Arg<'_, '_>, expected: &str) -> Option<Auto> {
    arg.component(&format!("{expected}, or auto()"), |component| match component {
        Component::Auto(auto) => Some(*auto),
        _ => None,
    })
}

/// Reads `auto()` as a number of replicas.
pub(super) fn replicas(arg: &Arg<'_, '_>) -> Option<Autoscale> {
    let auto = auto(arg, "an integer")?;
    let number = |name: &str, text: &str, least: u32| {
        let number = text.parse().ok().filter(|number| (least..=Service::MAX_REPLICAS).contains(number));
        let refusal =
            format!("{name} of auto() must be a number of replicas from {least} to {}", Service::MAX_REPLICAS);
        number.or_else(|| arg.reject(refusal, None))
    };
    if auto.start.is_some() {
        return arg.reject("start of auto() only applies to cpu and memory", "replicas begin at min".to_owned());
    }
    let min: u32 = number("min", auto.min.as_deref().unwrap_or("1"), 0)?;
    if min > 0 && auto.idle.is_some() {
        return arg.reject("idle of auto() only applies to services that scale to zero", "add min = 0".to_owned());
    }
    let Some(max) = auto.max.as_deref().or((min == 0).then_some("1")) else {
        return arg.reject("auto() requires max for replicas", "write auto(max = 10)".to_owned());
    };
    let usual = Autoscale::new(min.max(1), number("max", max, 1)?);
    Some(Autoscale {
        idle: (min == 0).then_some(auto.idle.unwrap_or(Autoscale::IDLE)),
        target: auto.target.unwrap_or(usual.target),
        scale_down_delay: auto.scale_down_delay.unwrap_or(usual.scale_down_delay),
        learn: auto.learn.unwrap_or(usual.learn),
        day: auto.day,
        recommend: auto.recommend,
        ..usual
    })
}

/// Reads `auto()` for CPU or memory. Returns the initial size, the bounds and the seasonality period. Default bounds widen to include
/// explicit values.
pub(super) fn amount<T>(
    arg: &Arg<'_, '_>,
    [default_min, default_start, default_max]: [T; 3],
) -> Option<(T, Bounds<T>, Millis)>
where
    T: FromStr<Err: Display> + Ord + Copy,
{
    let auto = auto(arg, "an amount")?;
    if auto.target.is_some() || auto.scale_down_delay.is_some() || auto.learn.is_some() || auto.idle.is_some() {
        return arg.reject(
            "target, scale_down_delay, learn and idle of auto() only apply to replicas",
            "remove these arguments from auto()".to_owned(),
        );
    }
    let read = |name: &str, text: &Option<String>| match text.as_deref().map(T::from_str).transpose() {
        Ok(amount) => Some(amount),
        Err(error) => arg.reject(format!("{name} of auto(): {error}"), None),
    };
    let written = [read("min", &auto.min)?, read("start", &auto.start)?, read("max", &auto.max)?];
    let min = written[0].unwrap_or_else(|| written.into_iter().flatten().fold(default_min, T::min));
    let max = written[2].unwrap_or_else(|| written.into_iter().flatten().fold(default_max, T::max));
    let bounds = Bounds { min, max, recommend: auto.recommend };
    Some((written[1].unwrap_or_else(|| bounds.clamp(default_start)), bounds, auto.day))
}

fn target(arg: &Arg<'_, '_>) -> Option<LoadTarget> {
    let target = RefCell::new(LoadTarget::default());
    arg.entries(|key, value| {
        let mut target = target.borrow_mut();
        match key {
            _ if value.is_component() => {
                target.queries.insert(arg.key(key).as_name(key)?, super::promql::target(value)?);
            }
            "cpu" => target.cpu = Some(level(value)?),
            "requests" => target.requests = Some(level(value)?),
            "latency" => target.latency = Some(value.millis()?),
            "slo" => target.slo = Some(value.name()?),
            "memory" => {
                return value.reject(
                    "cannot scale on memory: adding replicas does not reduce per-replica usage",
                    "use \"cpu\" or \"requests\"".to_owned(),
                );
            }
            metric => drop(target.metrics.insert(metric.into(), level(value)?)),
        }
        Some(())
    })?;
    Some(target.into_inner())
}

pub(super) fn level(arg: &Arg<'_, '_>) -> Option<Level> {
    let Some(number) = arg.json()?.as_f64() else { return arg.mismatch("a number such as 0.7", None) };
    Level::try_from(number).map_or_else(|error| arg.reject(error.to_string(), None), Some)
}
