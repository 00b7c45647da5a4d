use std::fs;
use std::path::Path;

use icefield_api::{ApplyRequest, PlanReport, Stack};
use icefield_command::CommandError;
use icefield_spec::Spec;
use serde::{Deserialize, Serialize};

/// A plan saved to a file, which can be reviewed and then applied unless it has become stale.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SavedPlan {
    /// The version of the file format. Other files have no field of this name.
    icefield_plan: u32,
    /// The spec that was planned.
    spec: Spec,
    /// The stack, if it is not the fleet's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stack: Option<Stack>,
    /// True if the plan adopts services and jobs from other stacks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    take_over: bool,
    /// The changes that the spec would make, and the state of the cluster that they were computed from.
    report: PlanReport,
}

/// The version of the file format that this program writes and reads.
const FORMAT_VERSION: u32 = 1;

impl SavedPlan {
    pub(crate) fn new(request: ApplyRequest, report: PlanReport) -> Self {
        let ApplyRequest { spec, stack, take_over, .. } = request;
        Self { icefield_plan: FORMAT_VERSION, spec, stack, take_over, report }
    }

    /// Returns the request that was planned, and its changes.
    pub(crate) fn into_request(self) -> (ApplyRequest, PlanReport) {
        let Self { spec, stack, take_over, report, .. } = self;
        (ApplyRequest { stack, take_over, ..ApplyRequest::unconditional(spec) }, report)
    }

    /// Writes the plan to a file.
    pub(crate) fn write(&self, path: &Path) -> Result<(), CommandError> {
        let failed = |error: &dyn std::error::Error| {
            CommandError::caused_by(format!("cannot write the plan to {}", path.display()), error)
        };
        let text = serde_json::to_string_pretty(self).map_err(|error| failed(&error))?;
        fs::write(path, text + "\n").map_err(|error| failed(&error))
    }

    /// Reads a plan from a file; `None` if the file is something else.
    pub(crate) fn read(path: &Path) -> Result<Option<Self>, CommandError> {
        /// The size limit of a plan's file in bytes: twice that of a spec, because the file also has the changes.
        const MAX_BYTES: u64 = 512 << 20;
        // Directories, pipes and larger files are no plans. `Source` handles them, and reports the errors.
        let is_file = fs::metadata(path).is_ok_and(|metadata| metadata.is_file() && metadata.len() <= MAX_BYTES);
        if !is_file {
            return Ok(None);
        }
        let Ok(text) = fs::read_to_string(path) else { return Ok(None) };
        if !text.trim_start().starts_with('{') || !text.contains("\"icefield_plan\"") {
            return Ok(None);
        }
        let plan: Self = serde_json::from_str(&text).map_err(|error| {
            CommandError::caused_by(format!("{} is not a valid plan file", path.display()), &error)
                .hint("create a plan file with `icefield plan FILE --out PLAN`")
        })?;
        if plan.icefield_plan != FORMAT_VERSION {
            let form = plan.icefield_plan;
            return Err(CommandError::new(format!(
                "{} has plan format {form}, from another version of icefield",
                path.display()
            ))
            .hint("run `icefield plan` again with this version"));
        }
        Ok(Some(plan))
    }
}

#[cfg(test)]
mod tests {
    use icefield_api::SCHEMA;

    use super::*;

    fn plan() -> SavedPlan {
        let spec = Spec::from_json(r#"{"schema": 1, "cluster": "shop"}"#).unwrap();
        let report = PlanReport {
            schema: SCHEMA,
            changes: vec![],
            placement: Default::default(),
            unplaced: vec![],
            scaled: vec![],
            sizes: Default::default(),
            warnings: Default::default(),
            basis: None,
        };
        SavedPlan::new(ApplyRequest::unconditional(spec), report)
    }

    #[test]
    fn round_trips() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("plan");
        plan().write(&path).unwrap();
        assert_eq!(SavedPlan::read(&path).unwrap().unwrap().spec, plan().spec);
    }

    #[test]
    fn other_file_is_none_and_corrupt_plan_is_an_error() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("file");
        assert!(SavedPlan::read(&path).unwrap().is_none());
        assert!(SavedPlan::read(home.path()).unwrap().is_none());
        for text in ["cluster(\"c\")", "{\"schema\": 1}"] {
            fs::write(&path, text).unwrap();
            assert!(SavedPlan::read(&path).unwrap().is_none(), "{text}");
        }
        fs::write(&path, "{\"icefield_plan\": 1}").unwrap();
        assert!(SavedPlan::read(&path).unwrap_err().text().contains("missing field"));
        plan().write(&path).unwrap();
        let newer = fs::read_to_string(&path).unwrap().replace("\"icefield_plan\": 1", "\"icefield_plan\": 2");
        fs::write(&path, newer).unwrap();
        assert!(SavedPlan::read(&path).unwrap_err().text().contains("format 2"));
    }
}
