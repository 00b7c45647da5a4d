use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use rustix::fs::{MemfdFlags, memfd_create};

use crate::DatapathError;

/// A program in `PATH`, with its Debian package.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tool {
    program: &'static str,
    package: &'static str,
}

impl Tool {
    pub(crate) const NFT: Self = Self { program: "nft", package: "nftables" };
    pub(crate) const WG: Self = Self { program: "wg", package: "wireguard-tools" };
    pub(crate) const WIREGUARD_GO: Self = Self { program: "wireguard-go", package: "wireguard-go" };
    pub(crate) const CONNTRACK: Self = Self { program: "conntrack", package: "conntrack" };
    pub(crate) const IPTABLES: Self = Self { program: "iptables", package: "iptables" };

    /// Runs the program, and returns its stdout.
    pub(crate) fn run(self, arguments: &[impl AsRef<OsStr>]) -> Result<String, DatapathError> {
        self.run_with_input(arguments, "")
    }

    pub(crate) fn run_with_input(self, arguments: &[impl AsRef<OsStr>], input: &str) -> Result<String, DatapathError> {
        let Self { program, package } = self;
        let mut command = Command::new(program);
        if self == Self::WIREGUARD_GO {
            // Its daemon must survive a timeout that kills this process group.
            command.process_group(0);
        }
        capture(command.args(arguments), input).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => DatapathError::MissingTool { program, package },
            _ => DatapathError::Tool { program, message: error.to_string() },
        })
    }
}

/// Runs a command with files for its streams. A daemon would keep pipes open, and older versions of nft cannot read from one.
fn capture(command: &mut Command, input: &str) -> io::Result<String> {
    let create = || memfd_create("stream", MemfdFlags::CLOEXEC).map(File::from);
    let read = |mut file: File| file.rewind().and_then(|()| io::read_to_string(file));
    let mut stdin = create()?;
    stdin.write_all(input.as_bytes())?;
    stdin.rewind()?;
    let stdout = create()?;
    let stderr = create()?;
    let status = command.stdin(stdin).stdout(stdout.try_clone()?).stderr(stderr.try_clone()?).status()?;
    if status.success() {
        return read(stdout);
    }
    let output = read(stderr)? + &read(stdout)?;
    let error = output.lines().find(|line| line.to_lowercase().contains("error")).or(output.lines().next());
    Err(io::Error::other(error.map_or(status.to_string(), str::to_owned)))
}
