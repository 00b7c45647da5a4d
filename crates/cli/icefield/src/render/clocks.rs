use std::collections::BTreeSet;

use icefield_api::{ClockState, Condition, ConditionKind, NodeState, NodeStatus};
use icefield_command::paint::style;
use icefield_spec::{Name, Nanos, Spec};
use icefield_tsn::{Schedule, ScheduledFlow};

use super::{Table, conditions, count};

/// Renders the table of node clocks.
pub(crate) fn clocks(nodes: &[NodeStatus], all: &[Condition]) -> String {
    let mut table = Table::new(["NODE", "CLOCK", "SOURCE", "OFFSET", "ERROR", "GRADE", "NOTE"]);
    for node in nodes {
        let is_reporting = node.applied.is_some() && node.state != NodeState::Lost;
        let clock = if is_reporting { node.clock.as_ref() } else { None };
        let state = match clock.map_or(ClockState::NoDaemon, |clock| clock.state) {
            _ if !is_reporting => style("unknown".to_owned()).yellow(),
            state @ ClockState::Synchronised => style(state.to_string()).green(),
            state @ ClockState::Conflict => style(state.to_string()).red(),
            state => style(state.to_string()).yellow(),
        };
        let skew = conditions::find(all, ConditionKind::ClockSkew, "node", node.name.as_str());
        let mut notes: Vec<String> = skew.map(|skew| skew.message.clone()).into_iter().collect();
        notes.extend(clock.and_then(|clock| clock.receiver.as_ref()).map(ToString::to_string));
        notes.extend(clock.filter(|clock| clock.leap).map(|_| "leap second pending at midnight (UTC)".to_owned()));
        let bound = clock.and_then(|clock| clock.bound);
        let offset =
            |nanos: i64| format!("{}{}", if nanos < 0 { '-' } else { '+' }, Nanos::new(nanos.unsigned_abs()).rounded());
        table.row([
            node.name.to_string(),
            state.to_string(),
            clock.and_then(|clock| clock.source.as_ref()).map(ToString::to_string).unwrap_or_default(),
            bound.map(|bound| offset(bound.offset_ns)).unwrap_or_default(),
            bound.map(|bound| format!("±{}", bound.error.rounded())).unwrap_or_default(),
            bound.and_then(|bound| bound.grade).map(|grade| grade.to_string()).unwrap_or_default(),
            notes.join("; "),
        ]);
    }
    if nodes.is_empty() { String::new() } else { table.render() }
}

/// Renders the first flows of a schedule, and the busiest link.
pub(crate) fn schedule(schedule: &Schedule) -> String {
    const MAX_SHOWN: usize = 30;
    let mut table =
        Table::new(["FLOW", "ROUTE", "PERIOD", "OPENS AT", "ARRIVES WITHIN", "VLAN", "PRIORITY", "TO", "NOTE"]);
    for ScheduledFlow { declared, vlan, priority, addresses, launch, latency, hops } in
        schedule.flows.iter().take(MAX_SHOWN)
    {
        let route: Vec<&str> = hops.iter().map(|hop| hop.from.owner.as_str()).chain([declared.to.as_str()]).collect();
        table.row([
            declared.name.to_string(),
            route.join(" → "),
            declared.every.to_string(),
            hops.first().map(|hop| hop.opens.rounded()).unwrap_or_default(),
            format!("{} of {}", latency.rounded(), declared.deadline),
            vlan.to_string(),
            priority.to_string(),
            addresses[1].to_string(),
            launch.map(|launch| format!("needs the launch time {launch}")).unwrap_or_default(),
        ]);
    }
    let mut text = table.render();
    if schedule.flows.len() > MAX_SHOWN {
        text += &format!("… and {}; --json lists all\n", count((schedule.flows.len() - MAX_SHOWN) as u64, "more flow"));
    }
    if let Some(port) = schedule.ports.iter().max_by(|one, other| one.load().total_cmp(&other.load())) {
        let percent = (port.load() * 100.0).ceil();
        text += &format!(
            "Flows take up to {percent}% of a link: {} → {}. `icefield compile` writes the TSN gate schedules.\n",
            port.from, port.to
        );
    }
    text
}

/// Returns warnings about the clock assumptions of a plan or compiled output. `is_measured` is true if a live cluster placed the replicas.
pub(crate) fn clock_warnings(spec: &Spec, schedule: &Schedule, is_measured: bool) -> String {
    let mut warnings = Vec::new();
    if !is_measured && spec.required_clocks().next().is_some() {
        warnings.push(
            "clocks are not measured offline: every node with a time source is assumed to be accurate enough"
                .to_owned(),
        );
    }
    let senders = schedule.flows.iter().filter_map(|flow| spec.fleet_node(flow.declared.source.as_str()));
    let adrift: BTreeSet<Name> =
        senders.filter(|node| spec.time_source_of(node).is_none()).map(|node| node.name).collect();
    if let Some(first) = adrift.first() {
        let others = if adrift.len() > 1 {
            format!(" and {}", count(adrift.len() as u64 - 1, "more node"))
        } else {
            String::new()
        };
        warnings.push(format!(
            "no base configures time sync for {first}{others}; without it, flows miss the switches' gate windows"
        ));
    }
    warnings.iter().map(|warning| format!("{} {warning}\n", style("!").yellow())).collect()
}
