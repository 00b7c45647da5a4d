use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use icefield_fs::check_room;
use icefield_fs::untrusted::remove_tree;
use icefield_process::{Run, checked, name_of};
use rustix::process::{Signal, set_parent_process_death_signal};

use crate::context::Context as _;

/// Runs Podman, nft or a similar tool to completion, with the timeout `limit`.
///
/// # Errors
/// The command fails or times out. The message is the tool's own.
pub fn run_tool(command: &mut Command, limit: Duration) -> io::Result<()> {
    finish(&name_of(command), tool(command, limit).stdout(Stdio::null()), || Ok(())).map(drop)
}

/// Runs a tool like [`run_tool`], with `input` as its stdin, and returns its stdout.
pub(crate) fn query_tool(command: &mut Command, input: &[u8], limit: Duration) -> io::Result<String> {
    finish(&name_of(command), tool(command, limit).input(input), || Ok(()))
}

/// Like [`run_tool`], but kills the command before it fills the disk that contains `directory`.
pub(crate) fn run_tool_with_disk_guard(directory: &Path, command: &mut Command, limit: Duration) -> io::Result<()> {
    check_room(directory, 0)?;
    finish(&name_of(command), tool(command, limit).stdout(Stdio::null()), || check_room(directory, 0)).map(drop)
}

/// Prepares a run that the kernel kills when the calling thread ends. Nothing else enforces the timeout once this process is gone, and a
/// Podman that hangs holds a lock that all others on the machine share (containers/podman#29646).
#[expect(unsafe_code, reason = "the standard library cannot set a parent-death signal")]
fn tool(command: &mut Command, limit: Duration) -> Run<'_> {
    // SAFETY: the closure makes one system call, and allocates nothing.
    unsafe { command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::KILL))?)) };
    Run::new(command, limit)
}

fn finish(name: &str, run: Run<'_>, may_go_on: impl FnMut() -> io::Result<()>) -> io::Result<String> {
    let output = run.start()?.follow(|_| {}, may_go_on)?;
    checked(name, &output).map_err(|error| match message_in(&output.stderr).trim_start_matches("Error: ") {
        _ if output.status.code().is_none() => io::Error::other(format!("{name} was killed")),
        "" => error,
        message => io::Error::other(message.to_owned()),
    })
}

fn message_in(stderr: &[u8]) -> String {
    let text = String::from_utf8_lossy(&stderr[stderr.len().saturating_sub(4 << 10)..]);
    // nft follows its message with the statement, and a line that points into it.
    let skipped = if text.trim_end().ends_with(['^', '~']) { 2 } else { 0 };
    crun_message(&text).unwrap_or_else(|| text.trim().lines().nth_back(skipped).unwrap_or_default().trim().to_owned())
}

/// Returns the message of the JSON record that ends `text`. That of crun 1.28 has several lines, so the last one is only a brace.
fn crun_message(text: &str) -> Option<String> {
    let record: serde_json::Value = serde_json::from_str(&text[text.rfind("{\n")?..]).ok()?;
    Some(record["msg"].as_str()?.to_owned())
}

/// Deletes a file or a directory, if it exists.
pub(crate) fn delete(path: &Path) -> io::Result<()> {
    remove_tree(path).context(format_args!("delete {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sh(script: &str, limit: u64) -> String {
        run_tool(Command::new("sh").args(["-c", script]), Duration::from_millis(limit)).unwrap_err().to_string()
    }

    #[test]
    fn a_tool_that_fails_or_hangs_says_so() {
        assert_eq!(sh("yes | head -c 1000000 >&2; echo Error: no space >&2; exit 1", 20_000), "no space");
        assert_eq!(sh(r#"printf '{\n  "msg": "no init",\n  "level": "error"\n}\n' >&2; exit 1"#, 20_000), "no init");
        assert_eq!(sh(r"printf 'Error: no such chain\njump a\n     ^\n' >&2; exit 1", 20_000), "no such chain");
        assert_eq!(sh("kill -9 $$", 20_000), "sh was killed");
        assert_eq!(sh("sleep 1000", 10), "sh timed out after 0.01 s");
    }
}
