//! Tells `starlark_lsp` about Icefield's dialect, globals and `load()` paths. Its trait prescribes `String` errors.

use std::path::{Component, Path};

use icefield_lang::{LIBRARY_PREFIX, library_file};
use starlark::docs::DocModule;
use starlark_lsp::server::{LspContext, LspEvalResult, LspUri, StringLiteralResult};

use crate::document::{Documents, read_file};
use crate::{builtins, recovery};

pub(crate) struct Context<'a> {
    pub(crate) documents: &'a Documents,
}

impl LspContext for Context<'_> {
    fn parse_file_with_contents(&self, _: &LspUri, content: String) -> LspEvalResult {
        // The evaluation reports syntax errors.
        LspEvalResult { diagnostics: Vec::new(), ast: recovery::parse(content) }
    }

    fn resolve_load(&self, path: &str, current_file: &LspUri, _: Option<&Path>) -> Result<LspUri, String> {
        if let Some(name) = path.strip_prefix(LIBRARY_PREFIX) {
            return Ok(LspUri::Starlark(Path::new("/").join(name)));
        }
        // Symbolic links stay unresolved, so that the path matches that of the editor's buffer.
        let mut resolved = current_file.path().to_owned();
        resolved.pop();
        for component in Path::new(path).components() {
            match component {
                Component::Normal(name) => resolved.push(name),
                Component::ParentDir => {
                    resolved.pop();
                }
                Component::CurDir => {}
                Component::RootDir | Component::Prefix(_) => return Err(format!("{path:?} is not a relative path")),
            }
        }
        Ok(LspUri::File(resolved))
    }

    fn render_as_load(&self, _: &LspUri, _: &LspUri, _: Option<&Path>) -> Result<String, String> {
        Err("automatic imports are not supported".to_owned())
    }

    fn resolve_string_literal(
        &self,
        literal: &str,
        current_file: &LspUri,
        workspace_root: Option<&Path>,
    ) -> Result<Option<StringLiteralResult>, String> {
        let uri = self.resolve_load(literal, current_file, workspace_root)?;
        Ok(uri.path().is_file().then_some(StringLiteralResult { uri, location_finder: None }))
    }

    fn get_load_contents(&self, uri: &LspUri) -> Result<Option<String>, String> {
        if let LspUri::Starlark(path) = uri {
            return Ok(path.file_name().and_then(|name| library_file(name.to_str()?)).map(str::to_owned));
        }
        Ok(match self.documents.get(uri.path()) {
            Some(document) => Some(document.text.to_string()),
            None => read_file(uri.path()),
        })
    }

    fn get_environment(&self, _: &LspUri) -> DocModule {
        builtins::environment()
    }

    fn get_uri_for_global_symbol(&self, _: &LspUri, _: &str) -> Result<Option<LspUri>, String> {
        Ok(None)
    }
}
