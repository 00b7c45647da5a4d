//! Runs the user's start and stop commands in the background, so that a slow one delays no other machine.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::process::Command;
use std::process::Stdio;

use icefield_process::Run;
use icefield_spec::Name;
use tokio::task::JoinSet;

use super::decide::{Hook, TIMEOUT};

type Finished = (Hook, Name, io::Result<()>);

#[derive(Default)]
pub(super) struct Hooks {
    running: BTreeSet<(Hook, Name)>,
    tasks: JoinSet<Finished>,
}

impl Hooks {
    pub(super) fn start(&mut self, script: &str, node: Name, join_token: &str) {
        let mut command = shell(script, &node);
        command.env("ICEFIELD_JOIN_TOKEN", join_token);
        self.spawn(Hook::Start, node, run(command, Stdio::null()));
    }

    /// Runs the stop command, which fails while an earlier one still holds `lock_file`.
    ///
    /// A stop command can outlive a killed autoscaler, and would power off the next machine of that name. It inherits the lock as its
    /// stdin, so no later attempt succeeds, and frees the name, before it has exited.
    pub(super) fn stop(&mut self, script: &str, node: Name, lock_file: PathBuf) {
        let command = shell(script, &node);
        self.spawn(Hook::Stop, node, async move {
            let lock = File::options().read(true).append(true).create(true).open(&lock_file)?;
            lock.try_lock().map_err(|_| io::Error::other("an earlier stop command is still running"))?;
            run(command, lock.into()).await?;
            fs::remove_file(lock_file)
        });
    }

    pub(super) const fn running(&self) -> &BTreeSet<(Hook, Name)> {
        &self.running
    }

    pub(super) fn next_finished(&mut self) -> Option<Finished> {
        let (hook, node, result) = self.tasks.try_join_next()?.expect("hook tasks neither panic nor are aborted");
        self.running.remove(&(hook, node.clone()));
        Some((hook, node, result))
    }

    fn spawn(&mut self, hook: Hook, node: Name, task: impl Future<Output = io::Result<()>> + Send + 'static) {
        self.running.insert((hook, node.clone()));
        self.tasks.spawn(async move { (hook, node, task.await) });
    }
}

fn shell(script: &str, node: &Name) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", script]).env("ICEFIELD_NODE", node.as_str());
    command
}

async fn run(mut command: Command, stdin: Stdio) -> io::Result<()> {
    let run = Run::new(&mut command, TIMEOUT.duration()).stdin(stdin).stdout(Stdio::inherit()).stderr(Stdio::inherit());
    let status = run.output_async().await?.status;
    if status.success() { Ok(()) } else { Err(io::Error::other(format!("the command failed ({status})"))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stop_cannot_succeed_while_a_process_of_an_earlier_one_lives() {
        let directory = tempfile::tempdir().unwrap();
        let stop = async |script: &str| {
            let mut hooks = Hooks::default();
            hooks.stop(script, "web-1".parse().unwrap(), directory.path().join("lock"));
            hooks.tasks.join_next().await.unwrap().unwrap().2
        };
        stop("true").await.unwrap();
        let orphan = format!("(kill -9 $$; while [ -e {:?} ]; do sleep 0.1; done) >&- 2>&-; true", directory.path());
        stop(&orphan).await.unwrap_err();
        assert!(stop("true").await.unwrap_err().to_string().contains("still running"));
    }
}
