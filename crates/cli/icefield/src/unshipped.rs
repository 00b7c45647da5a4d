//! Files of the project that a host process names, but that no node gets. `icefield dev` runs such processes in the project's directory,
//! so they work there and nowhere else.

use std::path::{Component, Path, PathBuf};

use icefield_command::paint::style;
use icefield_spec::{Run, ServiceName, Spec};

/// The files that a service or job names without shipping them.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Unshipped {
    pub(crate) name: ServiceName,
    /// Files and directories, relative to the project's directory. There is at least one.
    pub(crate) paths: Vec<PathBuf>,
}

impl Unshipped {
    /// Looks for the words of each command in `directory`.
    pub(crate) fn find(spec: &Spec, directory: &Path) -> Vec<Self> {
        let services = spec.services.iter().map(|(name, service)| (name, &service.unit));
        let units = services.chain(spec.jobs.iter().map(|(name, job)| (name, &job.unit)));
        let found = units.filter(|(_, unit)| unit.process.workdir.is_none()).filter_map(|(name, unit)| {
            let Run::Exec { command } = &unit.run else { return None };
            let mut paths = candidates(command);
            paths.retain(|path| directory.join(path).exists());
            (!paths.is_empty()).then(|| Self { name: name.clone(), paths })
        });
        found.collect()
    }

    /// Returns the warning for the user.
    pub(crate) fn warning(&self) -> String {
        format!(
            "{} {} uses {}, which is in the project but is not shipped, so it works only under `icefield dev`\n\
             hint: add `package = directory(\".\")` to its exec()\n",
            style("warning:").for_stderr().yellow().bold(),
            self.name,
            self.paths[0].display(),
        )
    }
}

/// Returns the relative paths that the words of `command` may stand for.
fn candidates(command: &[String]) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    let mut previous = None;
    // A shell's script is one argument.
    for word in command.iter().flat_map(|argument| argument.split_whitespace()) {
        let value = word.split_once('=').map_or(word, |(_, value)| value);
        paths.push(match (previous, word.split_once(':')) {
            (_, _) if ["npm", "pnpm", "yarn"].contains(&word) => "package.json".to_owned(),
            // A program is looked up in PATH.
            (None, _) if !word.contains('/') => String::new(),
            (Some("-m"), _) => format!("{}.py", word.replace('.', "/")),
            // The application of a WSGI or ASGI server.
            (_, Some((module, _))) => format!("{}.py", module.replace('.', "/")),
            _ => value.to_owned(),
        });
        previous = Some(word);
    }
    let is_in_project =
        |path: &PathBuf| path.is_relative() && path.components().any(|part| matches!(part, Component::Normal(_)));
    paths.into_iter().map(PathBuf::from).filter(is_in_project).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_ways_to_name_a_program_are_understood() {
        for (command, expected) in [
            ("python3 app.py", "app.py"),
            ("./serve", "./serve"),
            ("python3 -m shop.web", "shop/web.py"),
            ("gunicorn shop.wsgi:application", "shop/wsgi.py"),
            ("npm start", "package.json"),
            ("nginx --conf=nginx.conf", "nginx.conf"),
        ] {
            assert!(candidates(&[command.into()]).contains(&expected.into()), "{command}");
        }
        assert_eq!(candidates(&["web . /etc/passwd".into()]), [] as [PathBuf; 0]);
    }
}
