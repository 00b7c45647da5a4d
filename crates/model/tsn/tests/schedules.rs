//! Checks schedules by their gate lists alone, with no code of the search.

use icefield_spec::{Name, Nanos};
use icefield_tsn::{Link, Network, PeriodicFlow, PortName, PortSchedule, Reason, Schedule, Shaper, Switch};
use proptest::prelude::*;

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

fn micros(micros: u64) -> Nanos {
    Nanos::new(micros * 1_000)
}

/// Returns a ring of switches `s0`, `s1`, …, or a line if it is not `closed`. Each has the node of its number: `n0`, `n1`, …
fn ring(switches: usize, closed: bool) -> Network {
    let mut network = Network::default();
    let end = |owner: String, port: &str| PortName { owner: name(&owner), port: port.into() };
    let link = |ends| Link {
        ends,
        megabits: 1_000,
        delay: Nanos::new(500),
        queues: 3,
        shaper: Shaper::LaunchTime,
        offload: false,
    };
    for at in 0..switches {
        let ports = ["left", "right", "down"].map(String::from).into();
        network.switches.push(Switch { name: name(&format!("s{at}")), ports, latency: micros(2), entries: 100_000 });
        network.links.push(link([end(format!("n{at}"), "eth1"), end(format!("s{at}"), "down")]));
        if closed || at + 1 < switches {
            network
                .links
                .push(link([end(format!("s{at}"), "right"), end(format!("s{}", (at + 1) % switches), "left")]));
        }
    }
    network
}

fn with_flows(mut network: Network, flows: impl IntoIterator<Item = (usize, usize, u64, u32)>) -> Network {
    for (at, (source, to, every, bytes)) in flows.into_iter().enumerate() {
        let [own, source, to] = [format!("f{at}"), format!("n{source}"), format!("n{to}")].map(|text| name(&text));
        network.flows.push(PeriodicFlow {
            name: own,
            source,
            to,
            every: micros(every),
            bytes,
            deadline: micros(every),
        });
    }
    network
}

fn schedule(network: &Network) -> Result<Schedule, Reason> {
    network.schedule(|name| name.as_str().starts_with('n')).map_err(|refusal| *refusal.reason)
}

/// Returns true if only `priority` may be sent from `start` to `end`.
fn is_open(port: &PortSchedule, priority: u8, start: u64, end: u64) -> bool {
    let length = end - start;
    let start = start % port.cycle.get();
    let end = start + length;
    let mut at = 0;
    port.gates.iter().any(|gate| {
        at += gate.length.get();
        gate.priority == Some(priority) && at - gate.length.get() <= start && end <= at
    })
}

/// Follows the earliest and the latest frame of each flow through every period of `cycle`.
fn check(network: &Network, schedule: &Schedule, cycle: u64) {
    let jitter = network.settings.jitter.get();
    let precision = network.settings.precision.get();
    let mut taken = Vec::new();
    for flow in &schedule.flows {
        let wire = u64::from(flow.declared.bytes + 70).max(84) * 8;
        let mut at = &flow.declared.source;
        let mut time = flow.hops[0].opens.get();
        for (number, hop) in flow.hops.iter().enumerate() {
            let port = schedule.ports.iter().find(|port| port.from == hop.from).unwrap();
            assert!(hop.from.owner == *at && port.link.ends.contains(&hop.from) && port.link.ends.contains(&hop.to));
            let error = if number == 0 { 0 } else { precision };
            for period in (0..cycle).step_by(flow.declared.every.get() as usize) {
                let start = period + time - error;
                let end = period + time + jitter + wire + error;
                assert!(is_open(port, flow.priority, start, end), "{flow:?} at {start} in {port:?}");
                taken.push((&hop.from, start, end));
            }
            at = &hop.to.owner;
            time += wire + 500 + 2_000;
        }
        let latency = time - 2_000 + jitter - flow.hops[0].opens.get();
        assert!(*at == flow.declared.to && latency == flow.latency.get() && flow.latency <= flow.declared.deadline);
    }
    taken.sort();
    assert!(taken.windows(2).all(|pair| pair[0].0 != pair[1].0 || pair[0].2 <= pair[1].1), "two windows overlap");
    for port in &schedule.ports {
        assert_eq!(port.gates.iter().map(|gate| gate.length.get()).sum::<u64>(), port.cycle.get());
        assert!(port.gates.iter().all(|gate| gate.length.get() >= 672), "{port:?}");
        let has_room = port.gates.iter().any(|gate| gate.priority.is_none() && gate.length.get() >= 12_336);
        assert!(has_room || !network.settings.best_effort);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn every_frame_finds_its_gates_open_and_meets_no_other(
        flows in prop::collection::vec((0..5_usize, 1..5_usize, prop::sample::select(&[250, 400, 500, 2_000]), 1..1_472_u32), 1..25),
        closed: bool,
        best_effort: bool,
        jitter in 0..10_u64,
    ) {
        let flows = flows.into_iter().map(|(source, step, every, bytes)| (source, (source + step) % 5, every, bytes));
        let mut network = with_flows(ring(5, closed), flows);
        // Without gates, one frame of other traffic may be ahead.
        let jitter = jitter + if best_effort { 13 } else { 0 };
        (network.settings.jitter, network.settings.best_effort) = (micros(jitter), best_effort);
        let found = schedule(&network);
        prop_assume!(found.is_ok());
        check(&network, &found.unwrap(), 2_000_000);
    }
}

#[test]
fn a_thousand_flows_fit_on_twenty_switches() {
    let flows =
        (0..1_000).map(|at| (at % 20, (at + 1 + at / 20 % 19) % 20, [4_000, 8_000][at % 2], 100 + at as u32 % 400));
    let mut network = with_flows(ring(20, true), flows);
    network.settings.jitter = micros(2);
    network.settings.best_effort = false;
    check(&network, &schedule(&network).unwrap(), 8_000_000);
}

#[test]
fn flows_go_the_other_way_round_a_ring_when_one_way_is_full() {
    // The link from s1 to s2 has room for six of these.
    let flows = (0..4).flat_map(|_| [(0, 2, 300, 1_472), (1, 3, 300, 1_472)]);
    assert!(schedule(&with_flows(ring(5, false), flows.clone())).is_err());
    let network = with_flows(ring(5, true), flows);
    check(&network, &schedule(&network).unwrap(), 300_000);
}

#[test]
fn refusals_name_the_link() {
    let refusal = |flows: &[(usize, usize, u64, u32)], change: fn(&mut Network)| {
        let mut network = with_flows(ring(3, false), flows.iter().copied());
        change(&mut network);
        schedule(&network).unwrap_err().to_string()
    };
    let refusals = [
        refusal(&[(0, 2, 1_000, 200)], |network| {
            network.flows[0].deadline = micros(100);
            network.links[3].megabits = 10
        }),
        refusal(&[(0, 2, 60, 200)], |network| network.settings.jitter = micros(35)),
        refusal(&[(0, 2, 1_000, 200), (1, 2, 1_000, 200)], |network| network.settings.jitter = micros(600)),
        refusal(&[(0, 2, 1_000, 200), (1, 2, 1_010, 200)], |_| {}),
        refusal(&[(0, 2, 1_000, 200), (1, 2, 100_000, 200)], |network| network.switches[2].entries = 128),
        refusal(&[(0, 2, 1_000, 200), (1, 2, 999_999, 200)], |_| {}),
        refusal(&[(0, 2, 1_000, 200)], |network| drop(network.links.remove(1))),
        refusal(&[(0, 2, 1_000, 200); 3], |network| network.links[0].shaper = Shaper::Gates),
        refusal(&[(0, 2, 1_000, 200), (0, 2, 16_000, 200)], |network| network.links[0].shaper = Shaper::Gates),
        refusal(&[(0, 7, 1_000, 200)], |_| {}),
        refusal(&[(0, 2, 1_000, 200)], |network| network.links[0].ends[0].port = "eth0; reboot".into()),
        refusal(&[(0, 2, 1_000, 200), (0, 2, 1_000, 200)], |network| network.settings.first_vlan = 4_094),
        refusal(&[(0, 2, 1_000, 200)], |network| network.links[0].megabits = 100),
        refusal(&[(0, 2, 1_000, 200)], |network| network.links[0].ends[0].port = "flow100".into()),
        refusal(&[(0, 2, 1_000, 200)], |network| network.settings.subnet = "224.0.0.0/8".parse().unwrap()),
        refusal(&[], |network| *network = with_flows(ring(64, false), [(0, 63, 1_000, 200)])),
    ];
    insta::assert_snapshot!(refusals.join("\n"));
}

#[test]
fn nodes_get_gates_or_launch_times_and_switches_their_lists() {
    let mut network = with_flows(ring(2, false), [(0, 1, 1_000, 200), (0, 1, 500, 10), (1, 0, 1_000, 200)]);
    network.links[0].shaper = Shaper::Gates;
    let schedule = schedule(&network).unwrap();
    check(&network, &schedule, 1_000_000);
    let [gated, timed] = ["n0", "n1"].map(|node| schedule.node_setup(&name(node)).unwrap().start.join("\n"));
    insta::assert_snapshot!(format!("{gated}\n\n{timed}\n\n{:#}", schedule.yang(&schedule.switches[1])));
}
