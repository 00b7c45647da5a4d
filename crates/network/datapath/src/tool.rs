use std::ffi::OsStr;
use std::io::{self};
use std::process::{Command, Output};

use icefield_process::{Run, SHORT};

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
        capture(Command::new(program).args(arguments), input).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => DatapathError::MissingTool { program, package },
            _ => DatapathError::Tool { program, message: error.to_string() },
        })
    }
}

fn capture(command: &mut Command, input: &str) -> io::Result<String> {
    let Output { status, stdout, stderr } = Run::new(command, SHORT).input(input.as_bytes()).output()?;
    if status.success() {
        return Ok(String::from_utf8_lossy(&stdout).into_owned());
    }
    let output = String::from_utf8_lossy(&[stderr, stdout].concat()).into_owned();
    let error = output.lines().find(|line| line.to_lowercase().contains("error")).or(output.lines().next());
    Err(io::Error::other(error.map_or(status.to_string(), str::to_owned)))
}
