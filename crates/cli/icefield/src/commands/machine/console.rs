use std::io;
use std::io::{IsTerminal as _, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;

use clap::Args;
use icefield_command::CommandError;
use icefield_fleet::local::Site;
use icefield_spec::Name;

use crate::commands::replica::terminal::RawTerminal;
use crate::output;

/// The key that leaves the console: Ctrl-].
const ESCAPE: u8 = 0x1d;

/// Attaches to a VM's serial console, which has a root shell; Ctrl-] detaches
#[derive(Debug, Args)]
pub(super) struct ConsoleArgs {
    /// The machine
    name: Name,
    /// Print the console output since power-on instead
    #[arg(long)]
    log: bool,
}

pub(super) fn run(arguments: &ConsoleArgs) -> Result<(), CommandError> {
    let name = &arguments.name;
    let machine = Site::require()?.machine(name)?;
    if arguments.log {
        let log = machine.console_log(4 << 20);
        return output::line(&console::strip_ansi_codes(&log).replace('\r', ""));
    }
    if !io::stdin().is_terminal() {
        return Err(CommandError::new("the console needs a terminal").hint("use --log to print the console output"));
    }
    let mut screen = machine.console().map_err(|_| {
        CommandError::new(format!("{name} is off")).hint(format!(
            "start it with `icefield machine start {name}`, or use --log to print its last console output"
        ))
    })?;
    let keyboard = screen.try_clone()?;
    output::line(&format!("connected to {name}; press Enter for a prompt, and Ctrl-] to detach"))?;
    let terminal = RawTerminal::enter()?;
    // The thread may wait for a key until the process ends.
    std::thread::spawn(move || {
        let _ = forward_input(&keyboard);
        let _ = keyboard.shutdown(Shutdown::Both);
    });
    let mut out = io::stdout();
    let mut chunk = [0; 4_096];
    while let Ok(read @ 1..) = screen.read(&mut chunk) {
        out.write_all(&chunk[..read])?;
        out.flush()?;
    }
    drop(terminal);
    output::line("")
}

/// Forwards keyboard input to the machine until [`ESCAPE`].
fn forward_input(mut machine: &UnixStream) -> io::Result<()> {
    for key in io::stdin().lock().bytes() {
        match key? {
            ESCAPE => break,
            key => machine.write_all(&[key])?,
        }
    }
    Ok(())
}
