use std::collections::BTreeSet;
use std::net::SocketAddr;

use procfs::net::TcpState;
use procfs::process::FDTarget;

use super::Process;

impl Process {
    /// Returns the TCP addresses on which this process and its descendants listen. It blocks, for long on a host with many connections.
    pub fn listeners(&self) -> BTreeSet<SocketAddr> {
        let open = |pid: u32| procfs::process::Process::new(pid.try_into().ok()?).ok();
        let Some(root) = open(self.pid()).filter(|_| self.is_alive()) else { return BTreeSet::new() };
        let mut inodes = BTreeSet::new();
        let mut pending = vec![self.pid()];
        while let Some(pid) = pending.pop() {
            let Some(process) = open(pid) else { continue };
            for descriptor in process.fd().into_iter().flatten().flatten() {
                if let FDTarget::Socket(inode) = descriptor.target {
                    inodes.insert(inode);
                }
            }
            let threads = process.tasks().into_iter().flatten().flatten();
            pending.extend(threads.flat_map(|thread| thread.children().unwrap_or_default()));
        }
        if inodes.is_empty() {
            return BTreeSet::new();
        }
        let sockets = root.tcp().unwrap_or_default().into_iter().chain(root.tcp6().unwrap_or_default());
        let own = sockets.filter(|socket| socket.state == TcpState::Listen && inodes.contains(&socket.inode));
        own.map(|socket| socket.local_address).collect()
    }
}
