use icefield_api::SsoConfig;
use icefield_spec::{Millis, Revision};
use serde_json::json;

use super::*;
use crate::state::sample::time;
use crate::state::trust::sso::MAX_SESSIONS_PER_USER;

#[test]
fn user_tokens_expire_and_can_be_rotated_and_revoked() {
    let (mut cluster, admin) = Cluster::new();
    let signer = cluster.trust().mark.unwrap().signer;
    let new = || UserToken::generate(signer).unwrap();
    let actor = |cluster: &Cluster, token: &UserToken| {
        cluster.trust().user(token, cluster.now).map(|(name, record)| (name.to_string(), record.role))
    };
    assert_eq!(actor(&cluster, &admin), Ok(("admin".into(), Role::Admin)));
    assert!(actor(&cluster, &new()).is_err());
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
    cluster.refused(create(record(&first, Role::Admin, &["a"], None)), "cluster-wide");
    cluster.refused(create(record(&first, Role::Viewer, &[], Some(time(NOW)))), "already be expired");
    cluster.refused(create(record(&admin, Role::Viewer, &[], None)), "token with this ID");
    cluster.done(create(record(&first, Role::Viewer, &[], Some(time(NOW + HOUR)))));
    cluster.refused(create(record(&new(), Role::Viewer, &[], None)), "already has a token");
    let second = new();
    let rotate =
        TrustStep::RotateUser { name: name("vera"), token: secret(&second, None), overlap: Millis::new(HOUR / 2) };
    cluster.done(rotate);
    assert!(actor(&cluster, &first).is_ok() && actor(&cluster, &second).is_ok());
    cluster.now += Millis::new(HOUR / 2);
    assert_eq!(actor(&cluster, &first), Err("this token has expired; ask an admin for a new one"));
    assert!(actor(&cluster, &second).is_ok());
    cluster.done(TrustStep::RevokeUser { name: name("vera") });
    assert!(actor(&cluster, &second).unwrap_err().contains("unknown token"));
    cluster.refused(TrustStep::RevokeUser { name: name("vera") }, "has no token");
    cluster.refused(TrustStep::RevokeUser { name: name("admin") }, "the only admin");
}

#[test]
fn sessions_are_bounded_and_end_with_their_role_binding() {
    let (mut cluster, _) = Cluster::new();
    let config = |teams: &[&str]| -> Box<SsoConfig> {
        let bind = |team| json!({"claims": {"sub": team}, "role": "deployer", "namespaces": [team]});
        let bindings: Vec<_> = teams.iter().map(bind).collect();
        serde_json::from_value(json!({"ci": [{"issuer": "https://ci", "audience": "a", "bindings": bindings}]}))
            .unwrap()
    };
    let login = |cluster: &Cluster, team: &str| {
        let token = UserToken::generate(cluster.trust().mark.unwrap().signer).unwrap();
        let record = UserRecord {
            role: Role::Deployer,
            namespaces: [name(team)].into(),
            secrets: vec![secret(&token, Some(cluster.now + Millis::new(HOUR)))],
            created: cluster.now,
            by: "https://ci".into(),
            ssh_keys: Default::default(),
        };
        let session = SsoSession {
            user: name(&format!("sso-{team}")),
            identity: Revision::of(team),
            record,
            bindings: config(&[team]).binding_ids(),
        };
        (TrustStep::OpenSession { id: token.id(), session: session.into() }, token)
    };
    let log_in = |cluster: &mut Cluster, team: &str| {
        cluster.now += Millis::new(1);
        let (step, token) = login(cluster, team);
        cluster.done(step);
        token
    };
    let is_valid = |cluster: &Cluster, token: &UserToken| cluster.trust().user(token, cluster.now).is_ok();
    cluster.done(TrustStep::ConfigureSso { config: config(&["blog", "shop"]) });
    let blog = log_in(&mut cluster, "blog");
    let shop: Vec<_> = (0..=MAX_SESSIONS_PER_USER).map(|_| log_in(&mut cluster, "shop")).collect();
    assert!(is_valid(&cluster, &blog) && !is_valid(&cluster, &shop[0]) && is_valid(&cluster, &shop[1]));

    let (late, token) = login(&cluster, "shop");
    cluster.done(TrustStep::ConfigureSso { config: config(&["blog"]) });
    assert!(is_valid(&cluster, &blog) && !is_valid(&cluster, &shop[1]));
    cluster.refused(late, "changed during the login");
    let extend = TrustStep::RotateUser { name: name("sso-blog"), token: secret(&token, None), overlap: Millis::new(0) };
    cluster.refused(extend, "reserved");

    cluster.now += Millis::new(HOUR);
    assert!(!is_valid(&cluster, &blog) && cluster.trust().valid_user("sso-blog", cluster.now).is_none());
    log_in(&mut cluster, "blog");
    assert_eq!(cluster.trust().sessions.len(), 1);
    cluster.done(TrustStep::RevokeUser { name: name("sso-blog") });
    assert!(cluster.trust().sessions.is_empty());
}
