use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use icefield_api::operations::{ListGitopsSources, SetGitopsSource};
use icefield_api::{BranchName, ErrorCode, GitUrl, GitopsSource, GitopsSourceRequest, SyncOutcome, TagPattern};
use icefield_client::{Client, ClientError};
use icefield_command::CommandError;
use icefield_command::exit_code::{FAILED, UNFINISHED};
use icefield_fleet::ssh_keys::{read_ssh_keys, read_text};
use icefield_spec::{Millis, Revision, SecretName, StackName};

use crate::args::{ClusterArgs, JsonArgs, StackArgs};
use crate::source::variables;
use crate::{connect, output, render};

/// Syncs a stack from a branch of a remote git repository
///
/// The cluster polls the branch, applies each new commit with your permissions, and reverts or reports drift. The command waits for the
/// first sync. Without a URL, it lists the GitOps sources. At least one server must run `icefield git serve`.
#[derive(Debug, Args)]
pub(crate) struct GitopsArgs {
    /// The repository: https://HOST/PATH, ssh://USER@HOST/PATH or USER@HOST:PATH; also http:// and git://
    url: Option<GitUrl>,
    #[command(flatten)]
    part: StackArgs,
    /// The branch
    #[arg(long, default_value = "main", requires = "url")]
    branch: BranchName,
    /// Sync from this tag instead, or from the highest version that matches a pattern such as 'v1.*'
    #[arg(long, value_name = "PATTERN", requires = "url", conflicts_with = "branch")]
    tag: Option<TagPattern>,
    /// The stack's directory within the repository
    #[arg(long, value_name = "PATH", requires = "url")]
    directory: Option<String>,
    /// The poll interval, at least 5s. The webhook that this command prints triggers a sync immediately
    #[arg(long, value_name = "TIME", default_value = "1m", requires = "url")]
    interval: Millis,
    /// The policy for drift, such as a manual `apply` or `service scale`
    #[arg(long, value_enum, default_value_t = Drift::Heal, requires = "url")]
    drift: Drift,
    /// Apply only commits signed by an SSH or OpenPGP key in this file; may be repeated
    #[arg(long, value_name = "FILE", requires = "url")]
    signer: Vec<PathBuf>,
    /// The secret with USER:PASSWORD or a private SSH key for the repository, in the namespace of the stack's team
    #[arg(long, value_name = "SECRET", requires = "url")]
    credentials: Option<SecretName>,
    /// Push the cluster's own changes (image digests, replica counts) to this branch for review
    #[arg(long, value_name = "BRANCH", requires = "url")]
    review: Option<BranchName>,
    /// Set var("NAME") in the file; may be repeated
    #[arg(short = 'D', long = "define", value_name = "NAME=VALUE", requires = "url")]
    define: Vec<String>,
    /// Do not wait for the first sync
    #[arg(long, requires = "url")]
    no_wait: bool,
    /// Stop syncing, and leave the stack unchanged
    #[arg(long, conflicts_with = "url")]
    stop: bool,
    #[command(flatten)]
    json: JsonArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Drift {
    /// Revert drift
    Heal,
    /// Only report drift, here and as an event
    Report,
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &GitopsArgs) -> Result<u8, CommandError> {
    let client = connect::require(cluster)?;
    let stack = arguments.part.stack.clone();
    let name = StackName::describe(stack.as_ref());
    connect::runtime()?.block_on(async {
        if arguments.stop {
            client.call(SetGitopsSource, [], &GitopsSourceRequest { stack, source: None }).await?;
            return output::line(&format!("stopped syncing {name}; its services are unchanged")).map(|()| 0);
        }
        let Some(url) = &arguments.url else {
            let mut found = client.call(ListGitopsSources, [], &()).await?;
            found.sources.retain(|status| stack.is_none() || status.stack == stack);
            return match (arguments.json.json, found.sources.is_empty()) {
                (true, _) => output::json(&found),
                (false, true) => output::line("No GitOps source is configured; add one with `icefield gitops URL`."),
                (false, false) => output::print(&render::gitops_sources(&found.sources)),
            }
            .map(|()| 0);
        };
        let secret = icefield_pki::random_hex()?;
        let source = arguments.source(url, &secret)?;
        let followed = source.describe_ref();
        let request = GitopsSourceRequest { stack, source: Some(source) };
        client.call(SetGitopsSource, [], &request).await.map_err(|error| match &error {
            ClientError::Rejected(body) if body.code == ErrorCode::Forbidden && request.stack.is_none() => {
                CommandError::new(body.message.clone()).hint("to sync a team's stack, pass -s NAMESPACE")
            }
            _ => error.into(),
        })?;
        output::line(&format!("{name} syncs from {followed} of {url}"))?;
        output::line(&format!("its webhook is POST /hooks/{secret} at the HTTPS address of any git endpoint"))?;
        if arguments.no_wait { Ok(0) } else { first_sync(&client, request.stack.as_ref()).await }
    })
}

impl GitopsArgs {
    fn source(&self, url: &GitUrl, secret: &str) -> Result<GitopsSource, CommandError> {
        let mut signers = Vec::new();
        for file in &self.signer {
            match read_text(file)? {
                text if text.starts_with("-----BEGIN PGP PUBLIC KEY BLOCK") => signers.push(text),
                _ => signers.extend(read_ssh_keys(std::slice::from_ref(file))?.iter().map(ToString::to_string)),
            }
        }
        Ok(GitopsSource {
            url: url.clone(),
            branch: self.branch.clone(),
            tag: self.tag.clone(),
            directory: self.directory.as_deref().unwrap_or_default().trim_end_matches('/').to_owned(),
            interval: self.interval,
            heal: self.drift == Drift::Heal,
            signers,
            credentials: self.credentials.clone(),
            review: self.review.clone(),
            variables: variables(&self.define)?,
            hook: Revision::of(secret),
        })
    }
}

/// Waits for the first sync, and shows its outcome.
async fn first_sync(client: &Client, stack: Option<&StackName>) -> Result<u8, CommandError> {
    /// The time within which a running endpoint claims a sync.
    const CLAIM_TIMEOUT: Duration = Duration::from_secs(10);
    let start = Instant::now();
    loop {
        let sources = client.call(ListGitopsSources, [], &()).await?.sources;
        let status = sources.into_iter().find(|status| status.stack.as_ref() == stack);
        let status = status.ok_or_else(|| CommandError::new("the GitOps source was removed in the meantime"))?;
        if let Some(outcome) = status.report.as_ref().map(|report| report.outcome) {
            output::print(&render::gitops_sources(&[status]))?;
            return Ok(if matches!(outcome, SyncOutcome::Failed | SyncOutcome::Unreachable) { FAILED } else { 0 });
        }
        if status.ticket.is_none() && start.elapsed() > CLAIM_TIMEOUT {
            let error = CommandError::new("no server has started syncing the branch").code(UNFINISHED);
            return Err(
                error.hint("syncing starts once a server runs `icefield git serve`; for `icefield dev`, pass --push")
            );
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
