use std::path::PathBuf;

use clap::Args;
use clap::builder::FalseyValueParser;
use icefield_agent::GuestConfig;
use icefield_command::environment::variable;

/// The options of a node for virtual machines.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Virtual machines")]
pub(crate) struct GuestArgs {
    /// The kernel for containers with isolation = "vm", instead of the one in /boot that this machine runs
    #[arg(long, env = "ICEFIELD_GUEST_KERNEL", value_name = "FILE")]
    guest_kernel: Option<PathBuf>,
    /// The initrd for that kernel, unless it has the drivers for virtio and ext4 built in
    #[arg(long, env = "ICEFIELD_GUEST_INITRD", value_name = "FILE", requires = "guest_kernel")]
    guest_initrd: Option<PathBuf>,
    /// Use QEMU emulation even if KVM is available
    #[arg(long, env = "ICEFIELD_NO_KVM", value_parser = FalseyValueParser::new())]
    no_kvm: bool,
}

impl GuestArgs {
    /// Reads the guest kernel options that dev cluster agents inherit from the environment.
    pub(crate) fn from_environment() -> Self {
        let file = |name: &str| variable(name).map(PathBuf::from);
        Self { guest_kernel: file("ICEFIELD_GUEST_KERNEL"), guest_initrd: file("ICEFIELD_GUEST_INITRD"), no_kvm: false }
    }

    pub(crate) fn config(&self) -> GuestConfig {
        GuestConfig { kernel: self.guest_kernel.clone(), initrd: self.guest_initrd.clone(), no_kvm: self.no_kvm }
    }
}
