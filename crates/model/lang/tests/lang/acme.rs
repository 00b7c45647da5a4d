use crate::common::{rendered, run};

#[test]
fn acme_is_closed_to_tenants_and_runs_no_program_of_the_file() {
    let prelude = "cluster('c')\nnode('n')\nnamespace('team')\nroutes = [route('a.test', to = page('hello'))]\n";
    for (arguments, error) in [
        ("acme('ops@a.test'), namespace = 'team'", "not available to namespaced gateways"),
        ("acme('ops@a.test', challenge = dns('exec'))", "unsupported DNS provider"),
        ("acme('ops@a.test', challenge = dns('rfc2136', env = {'LD_PRELOAD': 'x'}))", "cannot set the variable"),
    ] {
        let errors = rendered(&run(&format!("{prelude}gateway('public', routes = routes, tls = {arguments})\n"), &[]));
        assert!(errors.contains(error), "{arguments}: {errors}");
    }
}
