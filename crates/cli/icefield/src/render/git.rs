use std::collections::BTreeMap;

use icefield_api::{GitopsStatus, Repository, SyncOutcome};
use icefield_command::paint::style;
use icefield_spec::{RepositoryName, ServiceName, StackName};

use crate::render::{Table, size, time};

/// Returns a line for each stack of a team.
pub(crate) fn stacks(declared_by: &BTreeMap<ServiceName, StackName>) -> String {
    let mut parts: BTreeMap<&StackName, Vec<&str>> = BTreeMap::new();
    for (service, owner) in declared_by {
        parts.entry(owner).or_default().push(service.as_str());
    }
    if parts.is_empty() {
        return "There is only the fleet's stack.\n".into();
    }
    let mut table = Table::new(["STACK", "SERVICES"]);
    parts.into_iter().for_each(|(name, services)| table.row([name.to_string(), services.join(", ")]));
    table.render()
}

/// Returns a line for each branch of the repositories.
pub(crate) fn repositories(repositories: &BTreeMap<RepositoryName, Repository>) -> String {
    if repositories.is_empty() {
        return "There is no repository yet; the first push creates one.\n".into();
    }
    let mut table = Table::new(["REPOSITORY", "BRANCH", "COMMIT", "SIZE", "CREATED BY"]);
    for (name, repository) in repositories {
        let mut facts = [size(repository.packs.iter().map(|pack| pack.bytes).sum()), repository.creator.clone()];
        for (branch, commit) in &repository.branches {
            let [size, creator] = std::mem::take(&mut facts);
            table.row([name.to_string(), branch.to_string(), commit.short().into(), size, creator]);
        }
    }
    table.render()
}

/// Returns a line for each GitOps source, followed by their errors.
pub(crate) fn gitops_sources(sources: &[GitopsStatus]) -> String {
    let mut table = Table::new(["STACK", "SOURCE", "REF", "APPLIED", "STATE", "CHECKED"]);
    let mut details = String::new();
    for GitopsStatus { stack, source, report, .. } in sources {
        let name = stack.as_ref().map_or_else(|| "(fleet)".into(), ToString::to_string);
        let mut applied = String::new();
        let mut state = "waiting".to_owned();
        let mut checked = String::new();
        if let Some(report) = report {
            applied.extend(report.applied.as_ref().map(|commit| commit.short()));
            let words = style(report.outcome.label());
            state = match report.outcome {
                SyncOutcome::InSync | SyncOutcome::Healed => words.green(),
                SyncOutcome::Drifted => words.yellow(),
                SyncOutcome::Unreachable | SyncOutcome::Failed => words.red(),
            }
            .to_string();
            checked = time(report.at, "%Y-%m-%d %H:%M:%S");
            if !report.details.is_empty() {
                details += &format!("\n{name}:\n");
                details.extend(report.details.iter().map(|line| format!("  {}\n", line.as_str())));
            }
        }
        table.row([name, source.url.to_string(), source.describe_ref(), applied, state, checked]);
    }
    table.render() + &details
}
