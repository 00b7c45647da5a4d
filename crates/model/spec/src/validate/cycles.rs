//! Search for circular dependencies.

use std::collections::{BTreeMap, BTreeSet};

/// Returns the cycles that can be reached by `follow` from any of `starts`. Of cycles that share a member, only one is returned.
///
/// The search is iterative, because paths can be as long as the spec is large and recursion would overflow the stack.
pub(super) fn cycles<T: Ord + Copy>(starts: impl IntoIterator<Item = T>, follow: impl Fn(T) -> Vec<T>) -> Vec<Vec<T>> {
    let mut visits: BTreeMap<T, Visit> = BTreeMap::new();
    let mut in_cycles: BTreeSet<T> = BTreeSet::new();
    let mut found = Vec::new();
    for start in starts {
        if visits.contains_key(&start) {
            continue;
        }
        // The current path from `start`. Each member has its unvisited successors in reverse order.
        let mut path: Vec<(T, Vec<T>)> = vec![(start, follow(start))];
        visits.insert(start, Visit::OnPath(0));
        while let Some((here, rest)) = path.last_mut() {
            let here = *here;
            let Some(next) = rest.pop() else {
                visits.insert(here, Visit::Done);
                path.pop();
                continue;
            };
            match visits.get(&next) {
                None => {
                    visits.insert(next, Visit::OnPath(path.len()));
                    path.push((next, follow(next)));
                }
                Some(Visit::OnPath(at)) if !in_cycles.contains(&here) && !in_cycles.contains(&next) => {
                    let cycle: Vec<T> = path[*at..].iter().map(|(member, _)| *member).collect();
                    in_cycles.extend(&cycle);
                    found.push(cycle);
                }
                Some(_) => {}
            }
        }
    }
    found
}

/// Formats the members of a cycle as a path that returns to its start. Long paths are shortened.
pub(super) fn format_cycle<'a>(cycle: impl ExactSizeIterator<Item = &'a str> + Clone) -> String {
    const MAX_SHOWN: usize = 8;
    let mut path: Vec<&str> = cycle.clone().take(MAX_SHOWN).collect();
    if cycle.len() > MAX_SHOWN {
        path.push("…");
    }
    path.extend(cycle.clone().next());
    path.join(" → ")
}

/// The state of the search at a member.
enum Visit {
    /// The member is on the current path, at this position.
    OnPath(usize),
    /// Everything that can be reached from the member has been visited.
    Done,
}
