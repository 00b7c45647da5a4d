//! At the end, every server that has joined is a voter and is known by its current URL, and there are no other servers.

use std::collections::BTreeMap;

use icefield_raft::MemberInfo;

pub(crate) const NAME: &str = "every joined server eventually becomes a voter";

/// Compares the membership that `server` knows with the expected `members`, which maps names to URLs.
pub(crate) fn check(
    server: &str,
    member_infos: &[MemberInfo],
    members: &BTreeMap<String, String>,
) -> Result<(), String> {
    for (name, url) in members {
        let seat = member_infos.iter().find(|seat| seat.member.name == *name);
        match seat {
            None => return Err(format!("{server} does not know {name}, which has joined")),
            Some(seat) if seat.member.api != *url => {
                return Err(format!("{server} knows {name} at {}, and it is at {url}", seat.member.api));
            }
            Some(seat) if !seat.is_voter => {
                return Err(format!("{name} has joined, but {server} does not list it as a voter"));
            }
            Some(_) => {}
        }
    }
    match member_infos.iter().find(|seat| !members.contains_key(&seat.member.name)) {
        Some(seat) => Err(format!("{server} still counts {}, which was removed", seat.member.name)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use icefield_raft::Member;

    use super::*;

    #[test]
    fn detects_non_voters_stale_urls_and_removed_servers() {
        let seat = |name: &str, is_voter| MemberInfo {
            number: 1,
            member: Member::new(name, format!("http://{name}")),
            is_voter,
        };
        let members = |names: &[&str]| names.iter().map(|name| ((*name).into(), format!("http://{name}"))).collect();
        let both = [seat("s1", true), seat("s2", true)];
        assert_eq!(check("s1", &both, &members(&["s1", "s2"])), Ok(()));
        assert!(check("s1", &both, &members(&["s1"])).is_err());
        assert!(check("s1", &both, &members(&["s1", "s2", "s3"])).is_err());
        assert!(check("s1", &[seat("s1", true), seat("s2", false)], &members(&["s1", "s2"])).is_err());
        let moved = [("s1".into(), "http://s1".into()), ("s2".into(), "http://elsewhere".into())].into();
        assert!(check("s1", &both, &moved).is_err());
    }
}
