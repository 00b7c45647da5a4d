use std::ffi::OsString;
use std::fs;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use console::Term;
use icefield_command::CommandError;
use icefield_command::rollout::RolloutScope;
use icefield_dev_cluster::{Layout, Running, UNSET_SECRET_PREFIX, nodes_to_start, skip_unrunnable};

use super::local_drivers;
use super::published::addresses;
use super::session::{Options, already_running, reject_second_cluster};
use crate::args::build::build_services;
use crate::commands::apply::follow;
use crate::commands::dashboard;
use crate::compose::build_secrets;
use crate::open_files::set_cloexec_on_inherited_fds;
use crate::render::LiveText;
use crate::source::Evaluated;
use crate::{connect, output};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Starts the cluster in the background and waits until all of it is healthy, for `limit` at most.
pub(crate) fn detach(options: &Options, arguments: &[OsString], limit: Duration) -> Result<u8, CommandError> {
    // Errors in the file are shown here, and not in the log of the background process.
    let Evaluated { mut spec, secrets, .. } = options.source.load()?;
    for line in skip_unrunnable(&mut spec, &local_drivers(&options.build.nix))? {
        output::line(&line)?;
    }
    let build = icefield_build::BuildOptions { secrets: build_secrets(&secrets), ..options.build.clone() };
    build_services(&mut spec, options.source.directory(), &build)?;
    nodes_to_start(&spec, options.sample)?;
    reject_second_cluster(options)?;
    let layout = Layout::prepare(&options.data)?;
    if layout.is_locked() {
        return Err(already_running(&layout));
    }
    let log = layout.root().join("dev.log");
    let file = File::create(&log)
        .map_err(|error| CommandError::caused_by(format!("cannot write {}", log.display()), &error))?;
    // Keep the log open: a failing cluster removes its directory.
    let mut written = File::open(&log)?;
    set_cloexec_on_inherited_fds();
    let mut child = Command::new(icefield_command::environment::own_binary())
        .arg("dev")
        .args(arguments)
        .arg("--background")
        .stdin(crate::stdin::replay()?.unwrap_or_else(Stdio::null))
        .stdout(file.try_clone()?)
        .stderr(file)
        .spawn()
        .map_err(|error| CommandError::caused_by("cannot start the dev cluster", &error))?;
    let start = Instant::now();
    let running = loop {
        if let Some(running) = layout.read_running().filter(|running| running.pid == child.id()) {
            break running;
        }
        ensure_running(&mut child, &mut written)?;
        if start.elapsed() > limit {
            return Err(CommandError::new("the dev cluster failed to start").hint(format!("see {}", log.display())));
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    connect::runtime()?.block_on(async {
        let client = running.client();
        let mut live = LiveText::new(Term::stderr());
        // There is no rollout to wait for until the servers are up and the spec is applied.
        let (revision, forwarded) = loop {
            if let Some(Running { applied: Some(revision), forwarded, .. }) = layout.read_running() {
                break (revision, forwarded);
            }
            ensure_running(&mut child, &mut written)?;
            if start.elapsed() > limit {
                return Err(
                    CommandError::new("the file has not been applied yet").hint(format!("see {}", log.display()))
                );
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        follow(&client, &revision, RolloutScope::default(), limit.saturating_sub(start.elapsed()), &mut live)
            .await
            .map_err(|error| error.hint("the cluster keeps running; stop it with `icefield dev --stop`"))?;
        for line in fs::read_to_string(&log)?.lines().filter(|line| line.starts_with(UNSET_SECRET_PREFIX)) {
            output::line(line)?;
        }
        output::line("running in the background (stop it with `icefield dev --stop`)")?;
        let status = client.status(None, connect::NO_WAIT).await?;
        for address in client.spec().await?.iter().flat_map(|spec| addresses(spec, &status, &forwarded)) {
            output::line(&format!("  {address}"))?;
        }
        let api = &running.urls()[0];
        running
            .token()
            .iter()
            .try_for_each(|token| output::line(&format!("  dashboard: {}", dashboard::address(api, token))))?;
        output::line(&format!("  log, with errors in later edits: {}", log.display()))?;
        // The API requires the token.
        output::line(&format!("  API: curl -H \"Authorization: Bearer $(icefield dev token)\" {api}/v1/status"))?;
        if let Some(git) = running.git {
            while std::net::TcpStream::connect(("127.0.0.1", git.ssh)).is_err() {
                if start.elapsed() > limit {
                    return Err(CommandError::new("the git endpoint failed to start")
                        .hint(format!("see {}", layout.log("git").display())));
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            output::line(&git.push_instructions())?;
        }
        Ok(0)
    })
}

/// Fails with the tail of the log if the background process has exited.
fn ensure_running(child: &mut Child, log: &mut File) -> Result<(), CommandError> {
    match child.try_wait()? {
        None => Ok(()),
        Some(status) => {
            output::print_to_stderr(&tail(log));
            Err(CommandError::new(format!("the dev cluster exited ({status})")))
        }
    }
}

/// Returns the last 4 KiB of a log.
fn tail(log: &mut File) -> String {
    const LENGTH: u64 = 4096;
    let mut text = Vec::new();
    let length = log.metadata().map_or(0, |metadata| metadata.len());
    let _ = log.seek(SeekFrom::Start(length.saturating_sub(LENGTH)));
    let _ = log.read_to_end(&mut text);
    String::from_utf8_lossy(&text).into_owned()
}
