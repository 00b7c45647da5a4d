use std::collections::BTreeMap;

use super::*;

struct Files<'a>(BTreeMap<&'a str, &'a str>);

impl ProjectFiles for Files<'_> {
    fn kind(&self, path: &str) -> ProjectEntry {
        match self.0.keys().any(|file| file.starts_with(&format!("{path}/"))) {
            true => ProjectEntry::Directory,
            false if self.0.contains_key(path) => ProjectEntry::File,
            false => ProjectEntry::Empty,
        }
    }

    fn read(&self, path: &str) -> Option<String> {
        self.0.get(path).map(ToString::to_string)
    }
}

/// Returns the Dockerfile, or the reason why there is none.
fn dockerfile(files: &[(&str, &str)]) -> String {
    let files = Files(files.iter().copied().collect());
    match generate(&files, files.0.get("Procfile").copied()) {
        Ok(image) => image.map_or("unknown".to_owned(), |image| image.dockerfile),
        Err(error) => error.to_string(),
    }
}

const SERVER: (&str, &str) = ("package.json", r#"{"scripts": {"start": "node ."}, "engines": {"node": "22.x"}}"#);
const SITE: (&str, &str) = ("package.json", r#"{"scripts": {"start": "vite --open", "build": "vite build"}}"#);
const FLASK: (&str, &str) = ("app.py", "site: Flask = flask.Flask (__name__)");

#[test]
fn lock_files_version_files_and_frameworks_are_honoured() {
    type Files = &'static [(&'static str, &'static str)];
    let cases: [(Files, &[&str]); 16] = [
        (&[SERVER], &["FROM node:22 AS", "COPY package*.json", "npm install", "exec npm run start"]),
        (&[SERVER, ("package-lock.json", ""), (".nvmrc", "v20.11.1\n")], &["node:20.11.1-slim", "npm ci"]),
        (&[SERVER, ("pnpm-lock.yaml", "lockfileVersion: '6.0'")], &["pnpm@8", "--frozen-lockfile"]),
        (
            &[SERVER, ("yarn.lock", "\n__metadata:"), ("prisma/schema.prisma", "")],
            &["COPY . .\nRUN --mount", "--immutable"],
        ),
        (&[SITE, ("index.html", "")], &["npm run build", "FROM nginx", "COPY --from=build /site /srv"]),
        (&[("index.html", ""), ("app.js", ""), ("package.json", "{}")], &["COPY . /srv"]),
        (
            &[FLASK, ("requirements.txt", "Flask\npsycopg2"), SITE],
            &["install gunicorn\n", "libpq5", "--from=assets", "'app:site'"],
        ),
        (&[FLASK, ("uv.lock", ""), ("pyproject.toml", "requires-python = '<3.12'")], &["python:3.11-slim", "uv sync"]),
        (
            &[("app/main.py", "def create_app():\n  api=FastAPI()")],
            &["install fastapi uvicorn", "--factory app.main:create_app"],
        ),
        (&[("streamlit_app.py", "import streamlit as st")], &["install streamlit", "exec streamlit run"]),
        (
            &[(
                "package.json",
                r#"{"scripts": {"build": "vite build"}, "devDependencies": {"@sveltejs/adapter-auto": "7"}}"#,
            )],
            &["GCP_BUILDPACKS", "exec node build"],
        ),
        (&[("Procfile", "web: python a.py"), ("runtime.txt", "python-3.12.4")], &["FROM python:3.12.4-slim"]),
        (&[("go.mod", "go 1.24.1\n"), ("cmd/web/main.go", "")], &["golang:1.24 ", "./cmd/web/"]),
        (&[("Gemfile", ""), SITE, ("Procfile", "web: bundle exec puma")], &["unknown"]),
        (&[FLASK, (".python-version", "pypy3.10")], &["add a Dockerfile"]),
        (&[("package.json", "{")], &["invalid package.json"]),
    ];
    for (files, parts) in cases {
        let text = dockerfile(files);
        assert!(parts.iter().all(|part| text.contains(part)), "{files:?} lacks one of {parts:?}:\n{text}");
    }
}

#[test]
fn a_new_django_project_gets_its_dependencies_static_files_and_a_place_for_its_database() {
    insta::assert_snapshot!(dockerfile(&[
        ("manage.py", "os.environ.setdefault('DJANGO_SETTINGS_MODULE', 'shop.settings')"),
        ("shop/settings.py", "using Django 5.2.7.\n'django.contrib.staticfiles', 'django.db.backends.sqlite3'"),
        ("shop/wsgi.py", ""),
    ]));
}

#[test]
fn sqlite_is_noticed_in_the_settings_of_django() {
    let manage = ("manage.py", "os.environ.setdefault('DJANGO_SETTINGS_MODULE', 'shop.settings.dev')");
    let warning = |engine| sqlite_warning(&Files([manage, ("shop/settings/base.py", engine)].into()));
    assert!(warning("django.db.backends.sqlite3").is_some_and(|text| text.contains("VOLUME /data")));
    assert_eq!(warning("django.db.backends.postgresql"), None);
}
