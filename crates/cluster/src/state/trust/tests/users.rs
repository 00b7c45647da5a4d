use icefield_spec::Millis;

use super::*;
use crate::state::sample::time;

#[test]
fn tokens_of_people_end_are_rotated_and_revoked() {
    let (mut cluster, admin) = Cluster::new();
    let signer = cluster.trust().mark.unwrap().signer;
    let new = || UserToken::generate(signer).unwrap();
    let who = |cluster: &Cluster, token: &UserToken| {
        cluster.trust().user(token, cluster.now).map(|(name, record)| (name.to_string(), record.role))
    };
    assert_eq!(who(&cluster, &admin), Ok(("admin".into(), Role::Admin)));
    assert!(who(&cluster, &new()).is_err());
    let record = |token: &UserToken, role, namespaces: &[&str], expires| UserRecord {
        ssh_keys: Default::default(),
        role,
        namespaces: namespaces.iter().map(|text| name(text)).collect(),
        secrets: vec![secret(token, expires)],
        created: time(NOW),
        by: "user admin".into(),
    };
    let first = new();
    let create = |record| TrustStep::CreateUser { name: name("vera"), record };
    cluster.refused(create(record(&first, Role::Admin, &["a"], None)), "whole cluster");
    cluster.refused(create(record(&first, Role::Viewer, &[], Some(time(NOW)))), "ended already");
    cluster.refused(create(record(&admin, Role::Viewer, &[], None)), "token of this id");
    cluster.done(create(record(&first, Role::Viewer, &[], Some(time(NOW + HOUR)))));
    cluster.refused(create(record(&new(), Role::Viewer, &[], None)), "has a token already");
    let second = new();
    let rotate =
        TrustStep::RotateUser { name: name("vera"), token: secret(&second, None), overlap: Millis::new(HOUR / 2) };
    cluster.done(rotate);
    assert!(who(&cluster, &first).is_ok() && who(&cluster, &second).is_ok());
    cluster.now += Millis::new(HOUR / 2);
    assert_eq!(who(&cluster, &first), Err("this token has ended; ask an admin for a new one"));
    assert!(who(&cluster, &second).is_ok());
    cluster.done(TrustStep::RevokeUser { name: name("vera") });
    assert!(who(&cluster, &second).unwrap_err().contains("not known here"));
    cluster.refused(TrustStep::RevokeUser { name: name("vera") }, "has no token");
    cluster.refused(TrustStep::RevokeUser { name: name("admin") }, "the only admin");
}
