//! Lookup of services and jobs by the names that users write.

use std::collections::BTreeSet;

use icefield_spec::{Name, NotFound, ServiceIndex, ServiceName, ServiceRef};

use crate::state::State;

impl State {
    /// Resolves the service or job name `written` for a user of `namespaces` (all if empty). A match in these namespaces wins, then one
    /// without a namespace, then a unique match anywhere.
    ///
    /// # Errors
    /// There is none, or several have this name.
    pub fn find_name(&self, written: &ServiceRef, namespaces: &BTreeSet<Name>) -> Result<ServiceName, NotFound> {
        let names: BTreeSet<&ServiceName> = self.services.keys().chain(self.jobs.keys()).collect();
        if written.literal().namespace().is_none() {
            let namespaces = self.with_environments(namespaces.clone(), None);
            let own = namespaces.iter().map(|own| written.literal().in_namespace(Some(own)));
            let own: Vec<ServiceName> = own.filter(|name| names.contains(name)).collect();
            match own.as_slice() {
                [] => {}
                [only] => return Ok(only.clone()),
                _ => return Err(NotFound::Ambiguous(own)),
            }
        }
        ServiceIndex::of(names).find(written, None).cloned()
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::{Job, Service};

    use crate::state::sample::{Sample, name, service, spec, unit};

    #[test]
    fn a_short_name_is_looked_up_in_the_users_namespaces_first() {
        let mut declared = spec(&["n1"], &[("plain", "a", 1)]);
        for namespace in ["shop", "bank"] {
            let web = Service { namespace: Some(name(namespace)), ..service("a", 1) };
            declared.services.insert(name(&format!("{namespace}/web")), web);
        }
        declared.jobs.insert(name("shop/job"), Job { namespace: Some(name("shop")), ..Job::new(unit("a")) });
        let sample = Sample::with(&["n1"], &declared);
        let find = |written: &str, own: &[&str]| {
            let own = own.iter().map(|text| name(text)).collect();
            sample.state.find_name(&written.parse().unwrap(), &own).map_err(|error| error.candidates())
        };
        assert_eq!(find("web", &["shop"]), Ok(name("shop/web")));
        assert_eq!(find("web", &["bank", "other"]), Ok(name("bank/web")));
        assert_eq!(find("web", &[]), Err("bank/web, shop/web".into()));
        assert_eq!(find("web", &["bank", "shop"]), Err("bank/web, shop/web".into()));
        assert_eq!(find("bank/web", &["shop"]), Ok(name("bank/web")));
        assert_eq!(find("job", &[]), Ok(name("shop/job")), "the only one");
        assert_eq!(find("plain", &["shop"]), Ok(name("plain")));
        assert_eq!(find("nope", &["shop"]), Err(String::new()));
    }
}
