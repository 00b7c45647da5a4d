use crate::common::{rendered, run};

#[test]
fn invalid_floating_ips_are_rejected() {
    let prelude = "cluster('c')\nnode('n')\nnamespace('team')\nroutes = [route('/*', to = page('hello'))]\n\
                   gateway('first', routes = routes, floating_ip = '10.0.0.7')\n";
    for (arguments, error) in [
        ("'10.0.0.8/24'", "is not an IP address"),
        ("'127.0.0.1'", "cannot be a floating IP"),
        ("'fd00::7'", "the same VRRP router ID"),
        ("'10.0.0.8', namespace = 'team'", "in a namespace cannot have a floating IP"),
        ("floating_ip('10.0.0.8', interface = 'a }')", "is not an interface name"),
        ("floating_ip('10.0.0.8', env = {'A': 'b'})", "there is no hook"),
    ] {
        let file = format!("{prelude}gateway('second', routes = routes, http = 8080, floating_ip = {arguments})\n");
        let errors = rendered(&run(&file, &[]));
        assert!(errors.contains(error), "{arguments}: {errors}");
    }
}
