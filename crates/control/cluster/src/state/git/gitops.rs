//! GitOps sources. Only one server's git endpoint at a time syncs each source.

use icefield_api::{GitLease, GitopsSource, GitopsSourceRequest, GitopsStatus, SyncStep};
use icefield_spec::{Name, StackName, Timestamp};

use crate::state::{Effect, GitRejection, State};

impl State {
    /// Returns a stack's GitOps source; `None` selects the fleet's.
    pub fn gitops_source(&self, stack: Option<&StackName>) -> Option<&GitopsStatus> {
        self.gitops_sources.iter().find(|status| status.stack.as_ref() == stack)
    }

    /// Creates, updates or removes a GitOps source, with the permissions of `user`.
    pub(in crate::state) fn set_gitops_source(
        &mut self,
        at: Timestamp,
        user: Option<Name>,
        GitopsSourceRequest { stack, source }: GitopsSourceRequest,
    ) -> Result<Effect, GitRejection> {
        let before = self.gitops_source(stack.as_ref());
        if before.is_none() && source.is_none() {
            return Err(GitRejection::NoGitopsSource(stack));
        }
        let team = stack.as_ref().map(StackName::team);
        let of_team = self.gitops_sources.iter().filter(|other| other.stack.as_ref().map(StackName::team) == team);
        let limit = self.spec.as_ref().map(|spec| spec.push_policy()).unwrap_or_default().stacks;
        if before.is_none() && team.is_some() && of_team.count() >= limit as usize {
            return Err(GitRejection::Stacks { limit });
        }
        self.gitops_sources.retain(|status| status.stack != stack);
        // A sync in progress loses its lock, and so applies nothing more.
        self.gitops_sources.extend(source.map(|source| GitopsStatus {
            stack,
            source,
            user,
            due: at,
            ticket: None,
            report: None,
        }));
        self.gitops_sources.sort_by(|a, b| a.stack.cmp(&b.stack));
        Ok(Effect::Noted)
    }

    /// Applies one step of a GitOps sync.
    pub(in crate::state) fn step_sync(&mut self, at: Timestamp, step: SyncStep) -> Result<Effect, GitRejection> {
        let status = self.gitops_sources.iter_mut().find(|status| match &step {
            SyncStep::Wake { hook } => status.source.hook == *hook,
            SyncStep::Claim { stack, .. } | SyncStep::Report { stack, .. } => status.stack == *stack,
        });
        let status = status.ok_or(GitRejection::LockLost)?;
        let holder = status.ticket.filter(|ticket| ticket.until > at).map(|ticket| ticket.id);
        match step {
            SyncStep::Wake { .. } if status.due <= at => return Ok(Effect::Nothing),
            SyncStep::Wake { .. } => status.due = at,
            SyncStep::Claim { ticket, .. } => {
                match holder {
                    Some(holder) if holder == ticket => {}
                    // Schedule the next sync now, so that a webhook arriving during this one is not lost.
                    None if status.due <= at || status.ticket.is_some() => {
                        status.due = at + status.source.interval.max(GitopsSource::MIN_INTERVAL)
                    }
                    _ => return Err(GitRejection::LockLost),
                }
                status.ticket = Some(GitLease { id: ticket, until: at + GitLease::LEASE });
            }
            SyncStep::Report { ticket, report, .. } if holder == Some(ticket) => {
                status.ticket = None;
                status.report = Some(report)
            }
            SyncStep::Report { .. } => return Err(GitRejection::LockLost),
        }
        Ok(Effect::Noted)
    }
}

#[cfg(test)]
mod tests {
    use icefield_api::{SyncOutcome, SyncReport};
    use icefield_spec::Revision;
    use serde_json::json;

    use super::*;
    use crate::state::sample::{Sample, time};
    use crate::state::{Applied, Command};

    #[test]
    fn one_server_at_a_time_runs_a_round_and_no_webhook_is_lost() {
        let mut sample = Sample::default();
        let hook = Revision::of("secret");
        let source =
            json!({"url": "https://a.example/r", "branch": "main", "interval": "60s", "heal": true, "hook": hook});
        let request = GitopsSourceRequest { stack: None, source: serde_json::from_value(source).unwrap() };
        sample.done(Command::SetGitopsSource { at: time(0), user: None, change: request });
        let mut works =
            |at, step| !matches!(sample.command(Command::Round { at: time(at), step }), Applied::Rejected(_));
        let claim = |ticket| SyncStep::Claim { stack: None, ticket };
        let report = |ticket| {
            let outcome = SyncOutcome::InSync;
            let details = Vec::new();
            let report = SyncReport {
                at: time(0),
                outcome,
                fetched: None,
                applied: None,
                compared: None,
                details,
                failures: 0,
                recommended: None,
            };
            SyncStep::Report { stack: None, ticket, report }
        };
        assert!(works(1, claim(1)) && !works(2, claim(2)) && works(3, report(1)));
        assert!(!works(4, claim(2)), "it is not due");
        assert!(!works(5, SyncStep::Wake { hook: Revision::of("guess") }));
        assert!(works(5, SyncStep::Wake { hook }) && works(6, claim(2)));
        assert!(works(7, SyncStep::Wake { hook }) && works(8, report(2)) && works(9, claim(3)));
        assert!(works(30_000, claim(4)) && !works(30_001, report(3)), "a dead server's round is taken over");
    }
}
