use std::collections::BTreeMap;
use std::path::Path;

use icefield_api::SecretValue;
use icefield_plan::{Endpoint, SecretVersions};
use icefield_runtime::StartError;
use icefield_runtime::data::{DataDir, record};
use icefield_spec::template::{Peer, TemplateData, TemplateError};
use icefield_spec::{
    Bytes, FileContent, FileMode, ReplicaContext, Revision, Run, SecretName, ServiceName, ServiceRef, Unit,
    replica_variables,
};
use zeroize::Zeroizing;

use super::{FileError, RenderedFile};
use crate::secrets::LiveSecrets;

/// The inputs for rendering files, besides the unit and the replica.
pub(crate) struct FileData<'a> {
    pub(crate) secrets: &'a BTreeMap<SecretName, SecretValue>,
    pub(crate) live_secrets: LiveSecrets,
    pub(crate) endpoints: BTreeMap<ServiceRef, Vec<Peer>>,
}

/// The hashes of what a replica's templates are rendered from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TemplateRevision {
    /// That of the templates and all their data. If it is unchanged, so are the rendered texts.
    all: Revision,
    /// That of the versions of live secrets, if there are any.
    pub(crate) secret_versions: Option<Revision>,
}

/// True if any file of a unit contains a secret. Then all of its files are kept in memory.
pub(crate) fn has_secret_files(unit: &Unit) -> bool {
    matches!(unit.run, Run::Gateway {}) || unit.files.values().any(|file| !file.secrets().is_empty())
}

/// The files of a replica before its templates are rendered.
pub(crate) struct FileDrafts {
    files: Vec<RenderedFile>,
    templates: Vec<Template>,
    /// The data for rendering the templates.
    data: TemplateData,
    size_limit: Option<Bytes>,
}

struct Template {
    /// The path of its file, as declared.
    name: String,
    text: String,
    /// The index of its file in the list of all files.
    at: usize,
}

/// Collects the inputs for a replica's files, which will be written to `directory`.
///
/// # Errors
/// Something is missing. The message names it, but reveals no content of the files.
pub(crate) fn draft(
    unit: &Unit,
    context: &ReplicaContext<'_>,
    directory: &Path,
    data: &FileData<'_>,
) -> Result<FileDrafts, StartError> {
    let variables = replica_variables(unit, context).map_err(StartError::permanent)?;
    let is_container = matches!(unit.run, Run::Container(_) | Run::Nixos(_));
    let mut files = Vec::new();
    let mut templates = Vec::new();
    for (path, file) in &unit.files {
        let content = match &file.content {
            FileContent::Text { text } => text.clone().into_bytes(),
            FileContent::Template { template, .. } => {
                templates.push(Template { name: path.clone(), text: template.clone(), at: files.len() });
                Vec::new()
            }
            FileContent::Secret { secret } => {
                let value = data.secrets.get(secret);
                value.ok_or_else(|| StartError::retryable(format!("secret {secret} not found")))?.reveal().to_vec()
            }
        };
        let is_root_owned = matches!(unit.run, icefield_spec::Run::Nixos(_));
        files.push(RenderedFile {
            path: directory.join(path.trim_start_matches('/')),
            content: Zeroizing::new(content),
            // Only the container sees the file, and which of its users needs it is not known here.
            mode: match file.mode {
                mode if is_root_owned && mode.bits() & 0o111 != 0 => 0o555,
                mode if is_root_owned || is_container && mode == FileMode::SECRET => 0o444,
                mode => mode.bits(),
            },
            is_root_owned,
            is_mounted: is_container,
            reload: file.reload,
        });
    }
    let data = match templates.is_empty() {
        true => TemplateData::default(),
        false => template_data(unit, context, data, &variables).map_err(StartError::retryable)?,
    };
    Ok(FileDrafts { files, templates, data, size_limit: None })
}

impl FileDrafts {
    /// Limits the total size of the files.
    pub(crate) const fn limit_size(&mut self, limit: Bytes) {
        self.size_limit = Some(limit);
    }

    /// Adds a file that needs no rendering.
    pub(crate) fn add(&mut self, file: RenderedFile) {
        self.files.push(file);
    }

    /// True if any file is a template. Rendering it takes time and a separate process.
    pub(crate) fn has_templates(&self) -> bool {
        !self.templates.is_empty()
    }

    pub(crate) fn revision(&self) -> TemplateRevision {
        let templates: Vec<&str> = self.templates.iter().map(|template| template.text.as_str()).collect();
        let live = self.data.secret_versions.iter();
        let versions: SecretVersions = live.map(|(name, all)| (name.clone(), all.keys().copied().collect())).collect();
        TemplateRevision {
            all: Revision::of(&(&self.data, templates)),
            secret_versions: (!versions.is_empty()).then(|| Revision::of(&versions)),
        }
    }

    /// Completes the files without writing them. `render` returns the texts of the templates in order, or the index and error of
    /// the first that fails.
    ///
    /// # Errors
    /// A template fails. The message names its file, but reveals nothing of its content.
    pub(crate) fn finish(
        mut self,
        render: impl FnOnce(&TemplateData, &[&str]) -> Result<Vec<Zeroizing<String>>, (usize, TemplateError)>,
    ) -> Result<Vec<RenderedFile>, FileError> {
        let templates: Vec<&str> = self.templates.iter().map(|template| template.text.as_str()).collect();
        let texts = render(&self.data, &templates).map_err(|(at, source)| {
            let file = self.templates.get(at).map_or_else(|| "?".to_owned(), |template| template.name.clone());
            FileError::Template { file, source }
        })?;
        for (template, text) in self.templates.iter().zip(texts) {
            self.files[template.at].content = Zeroizing::new(text.as_bytes().to_vec());
        }
        let size: u64 = self.files.iter().map(|file| file.content.len() as u64).sum();
        match self.size_limit {
            Some(limit) if size > limit.get() => Err(FileError::TooLarge { limit }),
            _ => Ok(self.files),
        }
    }
}

fn template_data(
    unit: &Unit,
    context: &ReplicaContext<'_>,
    data: &FileData<'_>,
    variables: &BTreeMap<String, String>,
) -> Result<TemplateData, FileError> {
    let text = |name: &SecretName, value: &SecretValue| {
        value.text().map(str::to_owned).ok_or_else(|| FileError::NotUtf8(name.clone()))
    };
    let secret = |(name, value): (&SecretName, &SecretValue)| Ok((name.clone(), text(name, value)?));
    let versions = data.live_secrets.iter().map(|(name, all)| {
        let texts = all.iter().map(|(version, value)| Ok((*version, text(name, value)?)));
        Ok((name.clone(), texts.collect::<Result<_, FileError>>()?))
    });
    let in_templates: Vec<SecretName> =
        unit.files.values().filter(|file| is_template(&file.content)).flat_map(|file| file.pinned_secrets()).collect();
    let secrets = data.secrets.iter().filter(|(name, _)| in_templates.contains(name)).map(secret);
    Ok(TemplateData {
        secrets: secrets.collect::<Result<_, FileError>>()?,
        secret_versions: versions.collect::<Result<_, FileError>>()?,
        endpoints: data.endpoints.clone(),
        ..TemplateData::of(unit, context, variables)
    })
}

fn is_template(content: &FileContent) -> bool {
    matches!(content, FileContent::Template { .. })
}

/// Returns the endpoints of the services that the templates of `unit` refer to, as a server last sent them. `user` is the
/// unit's service.
pub(crate) fn endpoints(dirs: &DataDir, user: &ServiceName, unit: &Unit) -> BTreeMap<ServiceRef, Vec<Peer>> {
    let services = unit.files.values().flat_map(|file| file.peers());
    let read = |service: ServiceRef| {
        // An unreadable file counts as empty here. `EndpointFiles` replaces it.
        let known: Vec<Endpoint> = record::read_or_warn(&dirs.endpoints_of(user, &service)).unwrap_or_default();
        let peer = |endpoint: Endpoint| Peer {
            index: endpoint.index,
            node: endpoint.node,
            address: endpoint.address,
            ports: endpoint.ports,
        };
        (service, known.into_iter().map(peer).collect())
    };
    services.map(read).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use icefield_spec::{Bytes, ConfigFile, Cpu, FileMode, ReplicaIndex, Run};

    use super::*;
    use icefield_runtime::data::Access;

    fn name<N: std::str::FromStr<Err = icefield_spec::InvalidName>>(text: &str) -> N {
        text.parse().unwrap()
    }

    fn unit(files: &[(&str, FileContent)]) -> Unit {
        let run = Run::Exec { command: vec!["true".into()] };
        let mut unit = Unit::new(run, Cpu::from_millis(1), Bytes::new(1));
        let file =
            |content: &FileContent| ConfigFile { content: content.clone(), mode: FileMode::SECRET, reload: None };
        unit.files = files.iter().map(|(path, content)| ((*path).to_owned(), file(content))).collect();
        unit
    }

    fn rendered(unit: &Unit, directory: &Path, secret: &[u8]) -> Result<Vec<RenderedFile>, String> {
        let service = name("web");
        let revision = unit.revision();
        let context = ReplicaContext {
            cluster: &service,
            service: &service.clone().into(),
            uses: &BTreeMap::new(),
            index: ReplicaIndex::new(3),
            lineage: None,
            node: &service,
            address: "10.0.0.1",
            ip: "10.0.0.1",
            revision: &revision,
            ports: &BTreeMap::new(),
            endpoints: "/e",
            package: None,
            volumes: &unit.volume_paths("/v"),
            files: directory.to_str().unwrap(),
            credentials: None,
        };
        let peer = Peer {
            index: ReplicaIndex::new(0),
            node: name("n1"),
            address: "10.0.0.2".into(),
            ports: [(name("http"), 80)].into(),
        };
        let secrets = BTreeMap::from([(name("key"), SecretValue::from(secret.to_vec()))]);
        let data = FileData {
            secrets: &secrets,
            live_secrets: BTreeMap::new(),
            endpoints: BTreeMap::from([(name("api"), vec![peer])]),
        };
        let drafts = draft(unit, &context, context.files.as_ref(), &data).map_err(|error| error.message)?;
        let files = drafts.finish(|data, templates| {
            let render = |(at, text): (usize, &&str)| {
                icefield_template::render(text, data).map(Zeroizing::new).map_err(|error| (at, error))
            };
            templates.iter().enumerate().map(render).collect()
        });
        files.map_err(|error| error.to_string())
    }

    fn templated(text: &str) -> FileContent {
        FileContent::Template {
            template: text.into(),
            references: icefield_template::references(text).unwrap_or_default(),
        }
    }

    #[test]
    fn files_are_written_atomically_with_their_modes() {
        let directory = tempfile::tempdir().unwrap();
        let unit = unit(&[
            ("conf/app", templated("{{ index }} {{ secrets.key }} {{ endpoints.api.http | join }}")),
            ("key", FileContent::Secret { secret: name("key") }),
            ("plain", FileContent::Text { text: "{{ index }}".into() }),
        ]);
        assert!(has_secret_files(&unit));
        let files = rendered(&unit, directory.path(), b"hunter2").unwrap();
        for file in &files {
            assert!(file.differs_from_disk());
            file.write(Access::Agent).unwrap();
            file.write(Access::Agent).unwrap();
            assert!(!file.differs_from_disk());
        }
        let text = |path: &str| fs::read_to_string(directory.path().join(path)).unwrap();
        assert_eq!(text("conf/app"), "3 hunter2 10.0.0.2:80");
        assert_eq!((text("key"), text("plain")), ("hunter2".into(), "{{ index }}".into()));
        assert_eq!(fs::metadata(directory.path().join("key")).unwrap().permissions().mode() & 0o777, 0o400);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 3, "no draft is left");
    }

    #[test]
    fn render_errors_name_the_file_and_leak_no_secret() {
        let directory = tempfile::tempdir().unwrap();
        let bytes =
            unit(&[("app", templated("{{ secrets.key }}")), ("key", FileContent::Secret { secret: name("key") })]);
        let error = rendered(&bytes, directory.path(), b"hunter2\xff").err().unwrap();
        assert!(
            error.contains("cannot use the secret key in a template: it is not UTF-8 text")
                && !error.contains("hunter2"),
            "{error}"
        );
        let alone = unit(&[("key", FileContent::Secret { secret: name("key") })]);
        assert!(rendered(&alone, directory.path(), b"hunter2\xff").is_ok(), "a file of its own takes any bytes");
        let wrong = unit(&[("app", templated("\n{{ secrets.key | int }}"))]);
        let error = rendered(&wrong, directory.path(), b"hunter2").err().unwrap();
        assert!(error.starts_with("cannot render the file app: line 2: ") && !error.contains("hunter2"), "{error}");
    }
}
