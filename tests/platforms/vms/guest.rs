//! Virtual machines.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use icefield_lab::Hosts;

use super::image::Image;
use super::run;

/// The timeout for operations on an emulated machine, such as booting a nested one.
const WAIT_TIMEOUT: Duration = Duration::from_secs(600);

/// The emulator of a small machine. KVM would be ten times faster, but can hang where it does not work.
const EMULATOR: [&str; 8] = ["qemu-system-x86_64", "-accel", "tcg", "-smp", "1", "-nodefaults", "-display", "none"];

/// The emulator's options for an ordinary machine, and for one with AMD-V and the memory for guests of its own.
const SMALL: &[&str] = &["-m", "1024"];
const WITH_AMD_V: &[&str] = &["-m", "3072", "-cpu", "EPYC,+svm,+npt"];

/// A virtual machine with a disk and an address of its own. It loses its power when this value is dropped.
pub(crate) struct Guest {
    name: String,
    number: u16,
    hardware: &'static [&'static str],
    kernel: PathBuf,
    disk: PathBuf,
    console: PathBuf,
    emulator: Option<Child>,
}

impl Guest {
    /// Creates a machine that boots from a copy of the image, and switches it on. Its files are beside the image.
    pub(crate) fn start(hosts: &mut Hosts, image: &Image, name: &str) -> Self {
        Self::start_with(hosts, image, name, SMALL)
    }

    /// Like [`start`](Self::start), for a machine that has `/dev/kvm`. Its kernel's KVM is real; the CPU beneath it is emulated.
    pub(crate) fn start_with_kvm(hosts: &mut Hosts, image: &Image, name: &str) -> Self {
        let guest = Self::start_with(hosts, image, name, WITH_AMD_V);
        guest.shell("modprobe kvm_amd; udevadm settle");
        guest
    }

    fn start_with(hosts: &mut Hosts, image: &Image, name: &str, hardware: &'static [&'static str]) -> Self {
        let number = hosts.add_guest().unwrap();
        let disk = image.disk.with_file_name(format!("{name}.disk"));
        run(Command::new("cp").arg("--sparse=always").arg(&image.disk).arg(&disk));
        let kernel = image.kernel.clone();
        let console = disk.with_extension("console");
        let mut guest = Self { name: name.to_owned(), number, hardware, kernel, disk, console, emulator: None };
        guest.power_on(hosts);
        guest
    }

    pub(crate) fn address(&self) -> Ipv4Addr {
        Hosts::address(self.number)
    }

    /// Switches the machine on, and waits until it accepts commands.
    pub(crate) fn power_on(&mut self, hosts: &Hosts) {
        let name = &self.name;
        let address = self.address();
        let port = self.number;
        let mut command = hosts.command(0);
        // The emulator exits with its test's thread, even if that is killed.
        command.args(["setpriv", "--pdeathsig", "KILL"]);
        // With ASLR, the emulator would retranslate a binary each time it starts.
        command.args(EMULATOR).args(self.hardware).arg("-kernel").arg(&self.kernel).arg("-append").arg(format!(
            "console=ttyS0 root=/dev/nvme0n1 rootwait rw mitigations=off init_on_alloc=0 norandmaps no_timer_check net.ifnames=0 \
             systemd.hostname={name} ip={address}:::255.255.0.0::eth0:off"
        ));
        command.arg("-drive").arg(format!("id=disk,if=none,format=raw,file={}", self.disk.display()));
        command.args(["-device", "nvme,drive=disk,serial=disk"]);
        command.arg("-netdev").arg(format!("tap,id=net,ifname=port{port},script=no,downscript=no"));
        command.arg("-device").arg(format!("virtio-net-pci,netdev=net,mac=52:54:00:00:00:{port:02x}"));
        command.args(["-serial", "stdio"]).stdin(Stdio::null());
        let console = File::options().create(true).append(true).open(&self.console).unwrap();
        command.stderr(console.try_clone().unwrap()).stdout(console);
        self.emulator = Some(command.spawn().unwrap());
        self.until("it accepts commands", |guest| guest.try_shell("true").is_ok());
    }

    /// Cuts the machine's power: what it has not written to its disk is lost.
    pub(crate) fn cut_power(&mut self) {
        if let Some(mut emulator) = self.emulator.take() {
            emulator.kill().unwrap();
            emulator.wait().unwrap();
        }
    }

    /// Runs a script as root, expects success and returns its output.
    pub(crate) fn shell(&self, script: &str) -> String {
        self.try_shell(script).unwrap_or_else(|error| panic!("{}: {error}\n{script}", self.name))
    }

    /// Like [`shell`](Self::shell), but returns an error if the machine does not answer, or if the script fails.
    pub(crate) fn try_shell(&self, script: &str) -> io::Result<String> {
        let mut stream = TcpStream::connect_timeout(&(self.address(), 9).into(), Duration::from_secs(1))?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        write!(stream, "exec 2>&1; (set -e\n{script}\n) </dev/null && printf '\\nsuccess\\n'\n")?;
        stream.shutdown(Shutdown::Write)?;
        let mut output = String::new();
        stream.read_to_string(&mut output)?;
        match output.strip_suffix("\nsuccess\n") {
            Some(output) => Ok(output.to_owned()),
            None => Err(io::Error::other(output)),
        }
    }

    /// Waits until `condition` is true.
    pub(crate) fn until(&self, what: &str, condition: impl Fn(&Self) -> bool) {
        let start = Instant::now();
        while !condition(self) {
            assert!(start.elapsed() < WAIT_TIMEOUT, "waited in vain for {} until {what}", self.name);
            // Each poll slows down the emulator.
            sleep(Duration::from_millis(500));
        }
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- {}\n{}", self.name, fs::read_to_string(&self.console).unwrap_or_default());
            eprintln!("{}", self.try_shell("journalctl -n 40 -u icefield-agent").unwrap_or_default());
        }
        self.cut_power();
    }
}
