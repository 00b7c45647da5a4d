//! Finds the ports of the machine's SSH server. `sshd -T` would tell them, but on Debian it fails while the service is stopped.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use icefield_fs::read_lossy;

/// Returns the ports in `sshd_config` and `sshd_config.d/*.conf` of `directory`, or 22 if they name none. Without `sshd_config`,
/// there are no ports.
pub(crate) fn sshd_ports(directory: &Path) -> BTreeSet<u16> {
    let Ok(main) = read_lossy(directory.join("sshd_config")) else { return BTreeSet::new() };
    let included = fs::read_dir(directory.join("sshd_config.d"))
        .into_iter()
        .flatten()
        .filter_map(|entry| Some(entry.ok()?.path()))
        .filter(|path| path.extension().is_some_and(|extension| extension == "conf"))
        .filter_map(|path| read_lossy(path).ok());
    let texts: Vec<String> = included.chain([main]).collect();
    let ports: BTreeSet<u16> = texts.iter().flat_map(|text| text.lines()).filter_map(port).collect();
    if ports.is_empty() { [22].into() } else { ports }
}

fn port(line: &str) -> Option<u16> {
    let mut words = line.split([' ', '\t', '=']).filter(|word| !word.is_empty());
    words.next().filter(|keyword| keyword.eq_ignore_ascii_case("Port"))?;
    words.next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_22_is_free_only_if_sshd_is_missing_or_elsewhere() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        assert_eq!(sshd_ports(path), [].into());
        fs::write(path.join("sshd_config"), "#Port 23\nGatewayPorts no\n").unwrap();
        assert_eq!(sshd_ports(path), [22].into());
        fs::create_dir(path.join("sshd_config.d")).unwrap();
        fs::write(path.join("sshd_config.d/moved.conf"), "  port 2222\nPort=2223\n").unwrap();
        assert_eq!(sshd_ports(path), [2222, 2223].into());
        fs::write(path.join("sshd_config"), b"# ge\xe4ndert\nPort 24\n").unwrap();
        assert_eq!(sshd_ports(path), [24, 2222, 2223].into(), "a comment need not be UTF-8");
    }
}
