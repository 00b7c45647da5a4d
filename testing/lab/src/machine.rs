use std::io::{self, BufRead as _, BufReader};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::Hosts;

/// The first process of a machine. It writes a new boot id to the file in its argument, and mounts that over the
/// kernel's. The sockets of `wireguard-go` have the same names on all machines, so it hides those of others. Then it
/// reaps processes whose parents have ended, which a shell does while it waits for another process.
const INIT: &str = r#"cat /proc/sys/kernel/random/uuid > "$1" && mount --bind "$1" /proc/sys/kernel/random/boot_id &&
mkdir -p /run/wireguard && mount -t tmpfs tmpfs /run/wireguard && echo up &&
exec >/dev/null && while :; do sleep 86400; done"#;

/// The longest time that the start of a machine or a program may take.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// A machine that is switched on. Its processes see only each other. All of them are killed when this value is dropped,
/// or when the thread that started the machine ends.
#[derive(Debug)]
pub struct Machine {
    outside: Child,
    init: Pid,
}

impl Machine {
    /// Switches a host on. The file `boot` gets the boot id.
    ///
    /// # Errors
    /// The kernel refuses it, or `unshare` or `setpriv` is missing.
    pub fn start(hosts: &Hosts, host: u16, boot: &Path) -> io::Result<Self> {
        let mut command = hosts.command(host);
        command.args(["setpriv", "--pdeathsig", "KILL", "unshare", "--mount", "--pid", "--fork", "--kill-child"]);
        command.args(["--mount-proc", "sh", "-c", INIT, "sh"]).arg(boot);
        // A process group of its own, so that Ctrl-C at the terminal reaches only the program that runs the machines.
        command.process_group(0);
        let mut outside = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let mut printed = String::new();
        if let Some(stdout) = outside.stdout.take() {
            BufReader::new(stdout).read_line(&mut printed)?;
        }
        match only_child(&outside)? {
            Some(init) if printed == "up\n" => Ok(Self { outside, init }),
            _ => {
                let _ = outside.kill();
                let _ = outside.wait();
                Err(io::Error::other(format!("host {host} cannot be switched on")))
            }
        }
    }

    /// Returns a command that runs a program on this machine. The program and its arguments must still be added.
    pub fn command(&self) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.init.as_raw_nonzero().to_string(), "--net", "--mount", "--pid", "--"]);
        command.process_group(0);
        command
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // When the first process of a PID namespace ends, the kernel kills all others.
        let _ = kill_process(self.init, Signal::KILL);
        let _ = self.outside.wait();
    }
}

/// A program that runs on a machine.
#[derive(Debug)]
pub struct Program {
    /// The process of `nsenter`, which ends together with the program and with the same status.
    outside: Child,
    inside: Pid,
}

impl Program {
    /// Starts a command made by [`Machine::command`].
    ///
    /// # Errors
    /// The program cannot be started.
    pub fn start(command: &mut Command) -> io::Result<Self> {
        let mut outside = command.spawn()?;
        let start = Instant::now();
        while start.elapsed() < WAIT_TIMEOUT {
            if let Some(inside) = only_child(&outside)? {
                return Ok(Self { outside, inside });
            }
            if let Some(status) = outside.try_wait()? {
                return Err(io::Error::other(format!("{command:?} has ended at once: {status}")));
            }
            sleep(Duration::from_millis(1));
        }
        let _ = outside.kill();
        let _ = outside.wait();
        Err(io::Error::other(format!("{command:?} does not start")))
    }

    /// Stops the program for `time`.
    ///
    /// # Errors
    /// The program has ended.
    pub fn stall(&self, time: Duration) -> io::Result<()> {
        kill_process(self.inside, Signal::STOP)?;
        std::thread::sleep(time);
        kill_process(self.inside, Signal::CONT)?;
        // `nsenter` stops together with its child.
        Ok(kill_process(Pid::from_child(&self.outside), Signal::CONT)?)
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        if self.outside.try_wait().is_ok_and(|ended| ended.is_none()) {
            let _ = kill_process(self.inside, Signal::KILL);
            let _ = self.outside.wait();
        }
    }
}

/// Returns the child process of `parent`, once there is one.
fn only_child(parent: &Child) -> io::Result<Option<Pid>> {
    let parent = parent.id();
    let children = std::fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).unwrap_or_default();
    let first = children.split_whitespace().next().and_then(|number| number.parse().ok());
    Ok(first.and_then(Pid::from_raw))
}
