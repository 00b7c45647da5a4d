//! The secrets that a Dockerfile mounts.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fs, io};

use icefield_api::SecretValue;
use icefield_command::local_secret::{local_secret_bytes, secret_variable};
use icefield_spec::{Dockerfile, Image, SecretName, SecretVersion, Spec};

/// The secrets that builds may mount, each with its version.
pub type BuildSecrets = BTreeMap<SecretName, (SecretVersion, SecretValue)>;

/// Returns the names of the secrets that the Dockerfiles of `spec` mount, which may include [`Dockerfile::ENV_SECRET`]. `project` is the
/// directory of its file. A Dockerfile that cannot be read fails later, when it is built.
pub fn mounted_secrets(spec: &Spec, project: &Path) -> BTreeSet<SecretName> {
    let mut names = BTreeSet::new();
    for container in spec.units().flat_map(|(_, unit)| unit.run.containers()) {
        if let Image::Dockerfile(dockerfile) = &container.image
            && let Ok((_, text)) = super::podman::read(dockerfile, project)
        {
            names.extend(mounts(dockerfile, &text).into_values());
        }
    }
    names
}

/// Returns the secret for the ID of each secret mount in `text`.
fn mounts<'a>(dockerfile: &Dockerfile, text: &'a str) -> BTreeMap<&'a str, SecretName> {
    let flags = text.split_whitespace().filter_map(|word| word.strip_prefix("--mount="));
    let ids = flags.filter(|flag| flag.split(',').any(|field| field == "type=secret")).filter_map(|flag| {
        let field = |key| flag.split(',').find_map(|field| field.strip_prefix(key));
        field("id=").or_else(|| field("target=").or(field("dst="))?.rsplit('/').next())
    });
    ids.filter_map(|id| Some((id, dockerfile.secrets.get(id).cloned().or_else(|| id.parse().ok())?))).collect()
}

/// Writes the secrets that `text` mounts into `directory`, and returns the options of `podman build` for them.
pub(super) fn options(
    dockerfile: &Dockerfile,
    text: &str,
    known: &BuildSecrets,
    directory: &Path,
) -> io::Result<Vec<String>> {
    let mut options = Vec::new();
    for (number, (id, name)) in mounts(dockerfile, text).into_iter().enumerate() {
        let value = if name == Dockerfile::ENV_SECRET {
            let (mut script, mut versions) = (String::new(), String::new());
            for (name, (version, value)) in known.iter().filter(|(name, _)| name.is_variable()) {
                script.extend(value.text().map(|value| format!("export {name}='{}'\n", value.replace('\'', r"'\''"))));
                versions += &format!("{version}.");
            }
            options.push(format!("--build-arg={}={versions}", Dockerfile::ENV_VERSION_ARGUMENT));
            Some(script.into_bytes())
        } else {
            let local = local_secret_bytes(&name).map_err(|error| io::Error::other(error.text()))?;
            local.or_else(|| known.get(&name).map(|(_, value)| value.reveal().to_vec()))
        };
        let file = directory.join(format!("secret-{number}"));
        match value {
            Some(value) => fs::write(&file, value)?,
            // As with Docker, the mount is left out unless it says `required`.
            None if !dockerfile.secrets.contains_key(id) => continue,
            None => {
                let variable = secret_variable(&name);
                let how = format!("for a push, create it with `secret set {name}`; for an apply, set {variable}");
                return Err(io::Error::other(format!("the build needs the secret {name}\n{how}")));
            }
        }
        options.push(format!("--secret=id={id},src={}", file.display()));
    }
    Ok(options)
}

/// Hides the values of secrets in a line of output. Short ones, such as `true`, would hide ordinary words.
pub fn redact(line: String, known: &BuildSecrets) -> String {
    const MIN_LENGTH: usize = 6;
    let values = known.values().filter_map(|(_, value)| value.text()).flat_map(str::lines);
    values.filter(|value| value.len() >= MIN_LENGTH).fold(line, |line, value| {
        // Programs print strings with escapes.
        let escaped = value.replace('\\', r"\\");
        line.replace(&escaped.replace('"', "\\\""), "***").replace(&escaped, "***").replace(value, "***")
    })
}
