//! Cloud machines and other resources, through OpenTofu or Terraform.
//!
//! A [`PlanSet`] holds the plans of all states, for the user to review. [`Applier`] applies them, and [`Clusters`] drains, seeds and awaits
//! the machines in between. Each step is re-planned, and rejected if it exceeds the reviewed plan.

mod clusters;
mod plans;
mod steps;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use icefield_command::CommandError;
use icefield_command::environment::variable;
use icefield_command::local_secret::local_secret;
use icefield_infra::{Infrastructure, Layout, secret_variable};
use icefield_provision::terraform::Terraform;
use icefield_spec::{Name, Spec};

pub use self::clusters::{Clusters, MemberState, MemberStates};
pub use self::plans::{PlanSet, machine_names};
pub use self::steps::{Applier, ApplyOptions};
use crate::kubernetes::infrastructure_directory;

/// An evaluated file, and the Terraform that provisions its resources.
pub struct Project<'a> {
    spec: &'a Spec,
    /// The declared cloud resources.
    pub infrastructure: &'a Infrastructure,
    layout: Layout<'a>,
    terraform: Terraform,
    /// The local state directory of the cluster's infrastructure.
    pub directory: PathBuf,
}

impl<'a> Project<'a> {
    /// Locks the Terraform state. Without `executable`, `tofu` and then `terraform` are looked up in `PATH`.
    pub fn open(
        spec: &'a Spec,
        infrastructure: &'a Infrastructure,
        executable: Option<&Path>,
    ) -> Result<Self, CommandError> {
        let directory = infrastructure_directory(&spec.cluster)?;
        // A file without cloud resources is valid if it destroys earlier ones.
        if !infrastructure.uses_terraform() && infrastructure.backend.is_none() && !directory.join("terraform").exists()
        {
            return Err(CommandError::new("the file declares no cloud resources").hint(
                "declare a cloud pool, such as pool(\"web\", machine = hetzner(type = \"cx32\", location = \"fsn1\")); see \
                 docs/clouds.md",
            ));
        }
        let layout = Layout::new(spec, infrastructure);
        let secrets = layout.secrets().into_iter().map(|name| Ok((secret_variable(&name), local_secret(&name)?)));
        let mut variables = secrets.collect::<Result<Vec<_>, CommandError>>()?;
        variables.push(("seeds".into(), directory.join(Self::SEEDS_DIR).to_string_lossy().into_owned()));
        let terraform = Terraform::open(program(executable)?, &directory.join("terraform"), variables)?;
        Ok(Self { spec, infrastructure, layout, terraform, directory })
    }

    /// The directory with the user data of machines being created.
    const SEEDS_DIR: &'static str = "seeds";
}

/// Finds the Terraform executable. The path is absolute, because it runs in other directories.
fn program(given: Option<&Path>) -> Result<PathBuf, CommandError> {
    let names = given.map_or_else(|| vec![Path::new("tofu"), Path::new("terraform")], |given| vec![given]);
    let path = variable("PATH").unwrap_or_default();
    let places = |name: &Path| match name.components().count() {
        1 => std::env::split_paths(&path).map(|directory| directory.join(name)).collect(),
        _ => vec![name.to_path_buf()],
    };
    match (names.into_iter().flat_map(places).find(|place| place.is_file()), given) {
        (Some(found), _) => Ok(std::path::absolute(found)?),
        (None, Some(given)) => Err(CommandError::new(format!("executable {} not found", given.display()))),
        (None, None) => Err(CommandError::new("neither OpenTofu nor Terraform is installed")
            .hint("install OpenTofu or Terraform, 1.6 or newer: https://opentofu.org")),
    }
}

/// Formats machine names, collapsing consecutive ones into ranges: `web-1 to web-40, web-43`.
pub fn names<'a>(nodes: impl IntoIterator<Item = &'a Name>) -> String {
    const MAX_SHOWN: usize = 8;
    let split = |node: &'a Name| node.as_str().rsplit_once('-').and_then(|(pool, at)| Some((pool, at.parse().ok()?)));
    let mut runs: Vec<(&str, u32, u32)> = Vec::new();
    for (pool, number) in nodes.into_iter().filter_map(split).collect::<BTreeSet<(&str, u32)>>() {
        match runs.last_mut() {
            Some((same, _, last)) if *same == pool && *last + 1 == number => *last = number,
            _ => runs.push((pool, number, number)),
        }
    }
    let run = |(pool, first, last): &(&str, u32, u32)| match last - first {
        0 => format!("{pool}-{first}"),
        1 => format!("{pool}-{first}, {pool}-{last}"),
        _ => format!("{pool}-{first} to {pool}-{last}"),
    };
    let rest: u32 = runs.iter().skip(MAX_SHOWN).map(|(_, first, last)| last - first + 1).sum();
    let shown = runs.iter().take(MAX_SHOWN).map(run).chain((rest > 0).then(|| format!("and {rest} more")));
    shown.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_machines_are_shown_as_a_range() {
        let all = ["web-10", "web-9", "web-8", "db-a-1", "db-a-2", "web-12"].map(|name| name.parse().unwrap());
        assert_eq!(names(&all), "db-a-1, db-a-2, web-8 to web-10, web-12");
    }
}
