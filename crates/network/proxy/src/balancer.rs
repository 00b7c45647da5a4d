//! Load balancing: picks a replica for each request or connection.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::RngExt as _;
use rand::rngs::SmallRng;

use crate::affinity::Affinity;
use crate::on_demand::OnDemandBackend;
use crate::replica::{Load, Replica};

/// The maximum number of replicas that one request or connection tries.
pub(crate) const MAX_ATTEMPTS: usize = 3;
/// The maximum factor by which latency skews the load between two replicas. A few slow requests must not send all traffic to one replica.
const MAX_LATENCY_BIAS: f32 = 8.0;
/// The number of in-flight requests at which traffic may spill over to other zones, regardless of latency.
const BUSY_LOAD: u32 = 16;

thread_local! {
    static RANDOM: RefCell<SmallRng> = RefCell::new(rand::make_rng());
}

/// Balances traffic over the healthy replicas behind a route or mesh address.
#[derive(Clone, Default)]
pub(crate) struct Balancer {
    /// The groups, each with its share of the traffic.
    groups: Vec<(f32, Arc<Group>)>,
    /// Its backends that scale to zero.
    pub(crate) on_demand: Vec<Arc<OnDemandBackend>>,
}

/// The replicas of one service that have the same weight.
#[derive(Default)]
struct Group {
    /// The replicas in the proxy's zone, or on its node if node-local routing is preferred.
    near: Vec<Arc<Replica>>,
    far: Vec<Arc<Replica>>,
}

/// A replica from service discovery, with its weight and locality.
pub(crate) struct Candidate {
    pub(crate) replica: Arc<Replica>,
    pub(crate) weight: u16,
    pub(crate) is_near: bool,
}

impl Balancer {
    /// Creates the balancer of one service.
    pub(crate) fn of(candidates: impl IntoIterator<Item = Candidate>) -> Self {
        let mut groups = BTreeMap::<u16, Group>::new();
        let mut total = 0.0;
        for Candidate { replica, weight, is_near } in candidates {
            let group = groups.entry(weight).or_default();
            if is_near { &mut group.near } else { &mut group.far }.push(replica);
            total += f32::from(weight);
        }
        let share = |weight, group: &Group| f32::from(weight) * group.replicas().count() as f32 / f32::max(total, 1.0);
        let groups = groups.into_iter().map(|(weight, group)| (share(weight, &group), Arc::new(group))).collect();
        Self { groups, on_demand: Vec::new() }
    }

    /// Creates a balancer that prefers the replicas on `node`, if there are any, instead of those in the local zone.
    pub(crate) fn preferring_node(node: Option<IpAddr>, mut candidates: Vec<Candidate>) -> Self {
        let is_there = |candidate: &Candidate| Some(candidate.replica.address.ip()) == node;
        if candidates.iter().any(is_there) {
            candidates.iter_mut().for_each(|candidate| candidate.is_near = is_there(candidate));
        }
        Self::of(candidates)
    }

    /// Combines the balancers of several services into a weighted traffic split.
    pub(crate) fn weighted(services: impl IntoIterator<Item = (u16, Self)>) -> Self {
        let mut all = Self::default();
        for (weight, own) in services.into_iter().filter(|(weight, _)| *weight > 0) {
            all.groups.extend(own.groups.into_iter().map(|(share, group)| (share * f32::from(weight), group)));
            all.on_demand.extend(own.on_demand);
        }
        all
    }

    /// Returns the number of requests and connections that are in flight or held.
    pub(crate) fn load(&self) -> u32 {
        self.replicas().map(|replica| replica.load()).chain(self.on_demand.iter().map(|backend| backend.held())).sum()
    }

    /// Wakes the backends that scale to zero, or keeps them awake.
    pub(crate) fn record_demand(&self) {
        self.on_demand.iter().for_each(|backend| backend.record_request());
    }

    pub(crate) fn replicas(&self) -> impl Iterator<Item = &Arc<Replica>> {
        self.groups.iter().flat_map(|(_, group)| group.replicas())
    }

    /// Picks a group by weight, then one of its replicas. Ejected and already `tried` replicas are a last resort. Returns `None` if there
    /// are no replicas.
    pub(crate) fn pick(&self, tried: &[SocketAddr], now: Instant) -> Option<Load> {
        self.record_demand();
        let is_new = |replica: &Replica| !tried.contains(&replica.address);
        let replica = RANDOM.with_borrow_mut(|random| {
            self.pick_among(random, now, &|replica| is_new(replica) && !replica.is_ejected())
                .or_else(|| self.pick_among(random, now, &is_new))
                .or_else(|| self.pick_among(random, now, &|_| true))
        });
        replica.map(Load::of)
    }

    /// Picks the replica of a session, regardless of load and zone. Falls back to [`Self::pick`] if all have failed.
    pub(crate) fn pick_sticky(&self, affinity: &Affinity, tried: &[SocketAddr], now: Instant) -> Option<Load> {
        self.record_demand();
        let mut best = None;
        let mut best_score = 0.0;
        for (share, group) in &self.groups {
            let weight = share / group.replicas().count() as f32;
            for replica in group.replicas() {
                // A single failure may be a stale connection, which is no reason to lose the session.
                let failures = tried.iter().filter(|address| **address == replica.address).count();
                if failures > 1 || failures == 1 && replica.is_ejected() {
                    continue;
                }
                if affinity.is_pinned_to(replica.address) {
                    return Some(Load::of(replica));
                }
                let score = affinity.score(replica.address, weight);
                if score > best_score && !replica.is_ejected() {
                    best = Some(replica);
                    best_score = score;
                }
            }
        }
        best.map(Load::of).or_else(|| self.pick(tried, now))
    }

    fn pick_among(&self, random: &mut SmallRng, now: Instant, admits: Filter<'_>) -> Option<&Arc<Replica>> {
        let mut total = 0.0;
        let mut chosen = None;
        for (share, group) in &self.groups {
            let Some(replica) = group.pick(random, now, admits) else { continue };
            // Weighted reservoir sampling: each group replaces the current pick with a probability proportional to its share.
            total += share;
            if chosen.is_none() || random.random_range(0.0..1.0) * total < *share {
                chosen = Some(replica);
            }
        }
        chosen
    }

    /// Records a failed request for outlier detection. An outlier is ejected unless that would leave fewer than half of the replicas: then
    /// the cause is probably elsewhere, and the rest could not carry the load.
    pub(crate) fn add_failure(&self, replica: &Replica, latency: Duration, now: Instant) {
        let is_outlier = replica.stats.lock().add_failure(latency, now);
        if is_outlier && self.replicas().filter(|other| other.is_ejected()).count() < self.replicas().count() / 2 {
            replica.eject(&"too many consecutive failures");
        }
    }
}

type Filter<'a> = &'a dyn Fn(&Replica) -> bool;

impl Group {
    fn replicas(&self) -> impl Iterator<Item = &Arc<Replica>> {
        self.near.iter().chain(&self.far)
    }

    /// Picks a replica in the local zone, unless that zone is close to overload and another one performs better.
    fn pick(&self, random: &mut SmallRng, now: Instant, admits: Filter<'_>) -> Option<&Arc<Replica>> {
        let Some(near) = best_of_two(&self.near, random, now, admits) else {
            return best_of_two(&self.far, random, now, admits);
        };
        let spills = !self.far.is_empty()
            && (near.load() >= BUSY_LOAD || random.random_range(0.0..1.0) < near.stats.lock().spillover_ratio());
        let far = spills.then(|| best_of_two(&self.far, random, now, admits)).flatten();
        Some(far.map_or(near, |far| cheaper(near, far, random, now)))
    }
}

/// Returns the cheaper of two random replicas ("power of two choices", Mitzenmacher, 2001).
fn best_of_two<'r>(
    replicas: &'r [Arc<Replica>],
    random: &mut SmallRng,
    now: Instant,
    admits: Filter<'_>,
) -> Option<&'r Arc<Replica>> {
    let count = replicas.len();
    let mut draw = |first: usize, among: usize| {
        let start = random.random_range(0..among.max(1));
        (0..among).map(|step| (first + (start + step) % among) % count).find(|at| admits(&replicas[*at]))
    };
    let one = draw(0, count)?;
    let other = draw(one + 1, count - 1);
    Some(other.map_or(&replicas[one], |other| cheaper(&replicas[one], &replicas[other], random, now)))
}

/// Returns the replica with the lower product of load and latency.
fn cheaper<'r>(
    one: &'r Arc<Replica>,
    other: &'r Arc<Replica>,
    random: &mut SmallRng,
    now: Instant,
) -> &'r Arc<Replica> {
    let [own, others] = [one, other].map(|replica| {
        let stats = replica.stats.lock();
        // Slow start: a new replica competes normally in a growing fraction of comparisons, and otherwise wins only against a busy one.
        let is_cold = random.random_range(0.0..1.0) >= stats.slow_start_factor(now);
        (stats.latency(now), (replica.load() + 1) as f32, is_cold)
    });
    let shift = match (own.2, others.2) {
        (true, false) => MAX_LATENCY_BIAS,
        (false, true) => 1.0 / MAX_LATENCY_BIAS,
        _ => (own.0 / others.0).clamp(1.0 / MAX_LATENCY_BIAS, MAX_LATENCY_BIAS),
    };
    if own.1 * shift <= others.1 { one } else { other }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn replica(port: u16, is_new: bool) -> Arc<Replica> {
        Arc::new(Replica::new(([127, 0, 0, 1], port).into(), None, is_new))
    }

    /// Returns the balancer of replicas, each with its weight and true if it is near.
    fn of(replicas: &[(&Arc<Replica>, u16, bool)]) -> Balancer {
        Balancer::of(replicas.iter().map(|&(replica, weight, is_near)| Candidate {
            replica: Arc::clone(replica),
            weight,
            is_near,
        }))
    }

    /// Returns the percentage of picks that go to a replica.
    fn share(balancer: &Balancer, replica: &Replica, now: Instant) -> usize {
        (0..20_000).filter(|_| balancer.pick(&[], now).unwrap().0.address == replica.address).count() / 200
    }

    #[test]
    fn services_and_replicas_share_the_traffic_by_weight() {
        let [old, canary, other, off] = [1, 2, 3, 4].map(|port| replica(port, false));
        let now = Instant::now();
        let web = of(&[(&old, 9, true), (&canary, 1, false)]);
        let one = |replica| of(&[(replica, 1, true)]);
        let balancer = Balancer::weighted([(3, web), (50, of(&[])), (1, one(&other)), (0, one(&off))]);
        assert!((22..28).contains(&share(&balancer, &other, now)) && (6..9).contains(&share(&balancer, &canary, now)));
        assert_eq!(share(&balancer, &off, now), 0);
        assert!(of(&[]).pick(&[], now).is_none());
        assert_eq!(share(&of(&[(&canary, 0, true), (&old, 1, true)]), &canary, now), 0);
    }

    #[test]
    fn busy_slow_and_tried_replicas_are_avoided_but_not_at_any_price() {
        let [one, other] = [1, 2].map(|port| replica(port, false));
        let now = Instant::now();
        let balancer = of(&[(&one, 1, true), (&other, 1, true)]);
        assert!((45..55).contains(&share(&balancer, &one, now)));
        let busy = balancer.pick(&[other.address], now).unwrap();
        assert_eq!(share(&balancer, &one, now), 0);
        other.stats.lock().add_success(5_000 * MS, now);
        assert_eq!(share(&balancer, &one, now), 100);
        let _more = [0; 8].map(|_| Load::of(&busy.0));
        assert_eq!(share(&balancer, &one, now), 0);
    }

    #[test]
    fn at_most_half_of_the_replicas_are_ejected_and_they_are_readmitted() {
        let all = [1, 2, 3, 4].map(|port| replica(port, false));
        let now = Instant::now();
        let balancer = of(&all.each_ref().map(|replica| (replica, 1, true)));
        all.iter().for_each(|replica| (0..5).for_each(|_| balancer.add_failure(replica, MS, now)));
        assert_eq!(all.each_ref().map(|replica| share(&balancer, replica, now) > 0), [false, false, true, true]);
        all[0].sweep(now + 2_000 * MS);
        assert!(share(&balancer, &all[0], now) > 20);
    }

    #[test]
    fn requests_stay_in_their_zone_until_it_slows_down() {
        let [near, far] = [1, 2].map(|port| replica(port, false));
        let now = Instant::now();
        let balancer = of(&[(&near, 1, true), (&far, 1, false)]);
        let answer = |latency| (0..100).for_each(|_| near.stats.lock().add_success(latency, now));
        answer(10 * MS);
        assert_eq!(share(&balancer, &far, now), 0);
        answer(42 * MS);
        assert!((45..55).contains(&share(&balancer, &far, now)));
        answer(10 * MS);
        near.eject(&"a test");
        assert_eq!(share(&balancer, &far, now), 100);
    }

    #[test]
    fn requests_stay_on_a_preferred_node_until_it_is_busy() {
        let own = replica(1, false);
        let now = Instant::now();
        let other = Arc::new(Replica::new(([127, 0, 0, 2], 1).into(), None, false));
        let preferring_node = |node| {
            let all =
                [&own, &other].map(|replica| Candidate { replica: Arc::clone(replica), weight: 1, is_near: true });
            Balancer::preferring_node(node, all.into())
        };
        assert!((45..55).contains(&share(&preferring_node(None), &own, now)));
        let balancer = preferring_node(Some(own.address.ip()));
        assert_eq!(share(&balancer, &own, now), 100);
        let _busy = [0; BUSY_LOAD as usize].map(|_| Load::of(&own));
        assert_eq!(share(&balancer, &own, now), 0);
    }

    #[test]
    fn sessions_follow_the_weights_and_pinned_ones_stay_when_replicas_are_added() {
        let [one, two, new] = [1, 2, 3].map(|port| replica(port, false));
        let before = of(&[(&one, 1, true), (&two, 1, false)]);
        let after = of(&[(&new, 6, true), (&two, 1, true), (&one, 1, false)]);
        let pick = |balancer: &Balancer, session: &Affinity, tried: &[SocketAddr]| {
            balancer.pick_sticky(session, tried, Instant::now()).unwrap().0.address
        };
        let mut moved = 0;
        for session in (0..2_000).map(Affinity::new) {
            let first = pick(&before, &session, &[]);
            let second = pick(&after, &session, &[]);
            assert!(second == first || second == new.address);
            moved += usize::from(second != first);

            let pinned = Affinity::parse(session.pinned_to(first).to_string().as_bytes()).unwrap();
            assert_eq!(pick(&after, &pinned, &[]), first);
            assert_eq!(pick(&after, &pinned, &[first]), first);
            assert_ne!(pick(&after, &pinned, &[first, first]), first);
        }
        assert!((1_400..1_600).contains(&moved), "{moved}");
    }

    #[test]
    fn a_new_replica_ramps_up_with_slow_start() {
        let old = replica(1, false);
        let new = replica(2, true);
        let now = Instant::now();
        let balancer = of(&[(&old, 1, true), (&new, 1, true)]);
        let [first, half, whole] = [0, 7_500, 15_000].map(|age| share(&balancer, &new, now + age * MS));
        assert!((3..8).contains(&first) && (20..30).contains(&half) && (45..55).contains(&whole));
    }
}
