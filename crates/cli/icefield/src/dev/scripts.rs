use std::collections::BTreeMap;
use std::path::Path;

use icefield_dev_cluster::WatchedFiles;
use icefield_spec::{ServiceName, Spec};

use crate::unshipped::Unshipped;

/// The files that services run straight from the project's directory. They are in no revision, so a change needs a restart.
#[derive(Debug, Default)]
pub(super) struct Scripts(BTreeMap<ServiceName, WatchedFiles>);

impl Scripts {
    /// Watches the scripts of `spec` instead of the earlier ones.
    pub(super) fn follow(&mut self, spec: &Spec, directory: &Path) {
        let mut earlier = std::mem::take(&mut self.0);
        for Unshipped { name, paths } in Unshipped::find(spec, directory) {
            // A command also names the files that it writes, and a restart for each write would never end.
            let scripts = paths.iter().map(|path| directory.join(path)).filter(|path| is_script(path));
            if spec.services.contains_key(&name) {
                let mut watched = earlier.remove(&name).unwrap_or_else(|| WatchedFiles::new([]));
                watched.follow(scripts);
                self.0.insert(name, watched);
            }
        }
    }

    /// Returns the services whose scripts have changed since the last call.
    pub(super) fn changed(&mut self) -> Vec<ServiceName> {
        self.0.iter_mut().filter_map(|(name, files)| files.have_changed().then(|| name.clone())).collect()
    }
}

fn is_script(path: &Path) -> bool {
    const EXTENSIONS: [&str; 11] = ["cjs", "jar", "js", "lua", "mjs", "php", "pl", "py", "rb", "sh", "ts"];
    let has_extension = |known: &str| path.extension().is_some_and(|extension| extension == known);
    EXTENSIONS.into_iter().any(has_extension) || crate::addon::is_executable(path)
}
