//! Python: Django, Flask, FastAPI, Streamlit and plain scripts.

use super::{GeneratedImage, Project, build_step, install_packages, node, serve, version, write_file};
use crate::propose::ProposeError;

const PORT: u16 = 8000;
/// The release lines, the preferred one first.
const VERSIONS: [&str; 8] = ["3.13", "3.12", "3.11", "3.10", "3.14", "3.15", "3.9", "3.8"];
const MANIFESTS: [&str; 3] = ["requirements.txt", "pyproject.toml", "Pipfile"];
const ENTRY_POINTS: [&str; 9] = [
    "app.py",
    "main.py",
    "server.py",
    "streamlit_app.py",
    "wsgi.py",
    "app/main.py",
    "app/__init__.py",
    "src/main.py",
    "src/app.py",
];
/// Packages that load a library which the slim image lacks, each with its Debian package.
const LIBRARIES: [(&str, &str); 3] = [("psycopg", "libpq5"), ("psycopg2", "libpq5"), ("mysqlclient", "libmariadb3")];
const DATA: &str = "/data";

/// The part of an image that depends on the framework.
#[derive(Default)]
struct Application {
    /// The packages that it needs, whether or not the project lists them.
    packages: Vec<String>,
    /// The steps after the source is copied.
    steps: String,
    command: Option<String>,
    image: GeneratedImage,
}

pub(super) fn generate(project: &Project<'_>) -> Result<Option<GeneratedImage>, ProposeError> {
    let manifest = project.first(&MANIFESTS);
    let listed = listed_packages(project);
    let application = match django(project, &listed) {
        Some(application) => application,
        None if manifest.is_none() && node::has_server(project) => return Ok(None),
        None => match (script(project), project.procfile) {
            (Some(application), _) => application,
            (None, Some(_)) if manifest.is_some() || project.procfile_calls(&["python", "python3"]) => {
                Application::default()
            }
            (None, _) => return Ok(None),
        },
    };
    let Application { mut packages, steps, command, image } = application;
    packages.retain(|package| !listed.contains(package));
    let tag = tag(project)?;
    let (mut dockerfile, copy_source) = node::assets(project)?;
    let mut copy_packages = "";
    if let Some(install) = install(project, &packages) {
        dockerfile += &format!("FROM python:{tag} AS dependencies\n{install}\n");
        copy_packages = "COPY --from=dependencies /venv /venv\nENV PATH=/venv/bin:$PATH\n";
    }
    let is_listed = |package: &str| listed.iter().any(|listed| listed == package);
    let libraries =
        LIBRARIES.iter().filter(|(package, _)| is_listed(package) && !is_listed(&format!("{package}-binary")));
    dockerfile += &format!(
        "FROM python:{tag}-slim\n{}WORKDIR /app\n{copy_packages}ENV PYTHONUNBUFFERED=1 FORWARDED_ALLOW_IPS=*{}\n{copy_source}{steps}{}",
        install_packages(&libraries.map(|(_, library)| *library).collect::<Vec<_>>()),
        if project.has_directory("src") { " PYTHONPATH=/app/src" } else { "" },
        serve(PORT, command.as_deref().filter(|_| project.procfile.is_none()))
    );
    let found = if image.found.is_empty() { manifest.unwrap_or("Procfile") } else { image.found };
    Ok(Some(GeneratedImage { found, dockerfile, port: PORT, ..image }))
}

/// Returns the words of the project's manifests, in lower case. The names of its dependencies are among them.
fn listed_packages(project: &Project<'_>) -> Vec<String> {
    let text = MANIFESTS.map(|file| project.text(file)).join("\n").to_ascii_lowercase().replace("[binary", "-binary");
    let lines = text.lines().filter_map(|line| line.split('#').next());
    let words = lines.flat_map(|line| line.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '-'));
    words.map(str::to_owned).collect()
}

/// Returns the first quoted text that follows `key` in a line.
fn string_after(text: &str, key: &str) -> Option<String> {
    let mut values = text.lines().filter_map(|line| line.trim_start().strip_prefix(key));
    values.find_map(|value| value.split(['"', '\'']).nth(1)).map(str::to_owned)
}

fn tag(project: &Project<'_>) -> Result<String, ProposeError> {
    let pinned = version::pinned(project, &[".python-version", "runtime.txt"], &["python"])?;
    let manifests = project.text("pyproject.toml") + "\n" + &project.text("Pipfile");
    let range = ["requires-python", "python =", "python_version"].iter().find_map(|key| string_after(&manifests, key));
    Ok(pinned.unwrap_or_else(|| version::allowed(&range.unwrap_or_default(), &VERSIONS).to_owned()))
}

/// Returns the steps that install the project's dependencies and `packages` into `/venv`; `None` if there are none.
fn install(project: &Project<'_>, packages: &[String]) -> Option<String> {
    let settings = project.text("pyproject.toml");
    let requirements = project.text("requirements.txt");
    let has_paths =
        requirements.lines().any(|line| ["-r", "-c", "-e", ".", "--req"].iter().any(|start| line.starts_with(start)))
            || ["path =", "workspace"].iter().any(|key| settings.contains(key));
    let (tool, files, command) = if project.has("uv.lock") {
        ("uv", "pyproject.toml uv.lock", "uv sync --active --frozen --inexact --no-dev --no-install-project")
    } else if project.has("poetry.lock") || settings.contains("[tool.poetry") && requirements.is_empty() {
        ("poetry", "pyproject.toml poetry.lock*", "poetry install --only main --no-root")
    } else if project.has("Pipfile.lock") {
        ("pipenv", "Pipfile Pipfile.lock", "pipenv sync")
    } else if project.has("requirements.txt") {
        ("", "requirements.txt", "pip install -r requirements.txt")
    } else if project.has("Pipfile") {
        ("pipenv", "Pipfile", "pipenv install")
    } else if settings.contains("[project]") {
        ("uv", "pyproject.toml", "uv pip install -r pyproject.toml")
    } else {
        ("", "", "")
    };
    let more = (!packages.is_empty()).then(|| format!("pip install {}", packages.join(" ")));
    let commands: Vec<&str> =
        [command].into_iter().filter(|command| !command.is_empty()).chain(more.as_deref()).collect();
    let setup = if tool.is_empty() { String::new() } else { format!("pip install {tool} && ") };
    let copy = match files {
        "" => String::new(),
        _ if has_paths => "COPY . .\n".to_owned(),
        files => format!("COPY {files} ./\n"),
    };
    (!commands.is_empty()).then(|| {
        format!(
            "RUN {setup}python -m venv /venv\nENV VIRTUAL_ENV=/venv PATH=/venv/bin:$PATH\nWORKDIR /app\n{copy}\
             RUN --mount=type=cache,target=/root/.cache {}\n",
            commands.join(" && ")
        )
    })
}

fn is_identifier(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_')
}

/// Returns the name and the text of a Django project's settings module.
pub(super) fn django_settings(project: &Project<'_>) -> Option<(String, String)> {
    let manage = project.text("manage.py");
    let mut strings = manage.split(['"', '\'']).skip_while(|text| *text != "DJANGO_SETTINGS_MODULE");
    let module = strings.nth(2).filter(|module| module.split('.').all(is_identifier))?;
    let path = module.replace('.', "/");
    let settings = [".py", "/__init__.py", "/base.py"].map(|end| project.text(&format!("{path}{end}"))).concat()
        + &path.rsplit_once('/').map(|(package, _)| project.text(&format!("{package}/base.py"))).unwrap_or_default();
    Some((module.to_owned(), settings))
}

/// Adapts a Django project by a settings module that extends its own.
fn django(project: &Project<'_>, listed: &[String]) -> Option<Application> {
    /// A `.env` often names another module, which ours then extends. Python runs this `.pth` line at each start, so unlike an entry point
    /// it also applies to `icefield exec`.
    const HOOK: &str = "import os; module = os.environ.get(\"DJANGO_SETTINGS_MODULE\", \"icefield_settings\"); \
        module == \"icefield_settings\" or os.environ.update(BASE_SETTINGS=module, DJANGO_SETTINGS_MODULE=\"icefield_settings\")";
    let (module, settings) = django_settings(project)?;
    let mut application = Application::default();
    let mut extended = String::from(
        "import os\nexec(\"from %s import *\" % os.environ[\"BASE_SETTINGS\"])\nALLOWED_HOSTS = [\"*\"]  # The gateway checks the host.\n\
         SECURE_PROXY_SSL_HEADER = (\"HTTP_X_FORWARDED_PROTO\", \"https\")\n",
    );
    let mut last_steps = String::new();
    // `startproject` writes no list of dependencies, but names its version.
    if project.first(&MANIFESTS).is_none() {
        let version = settings.split_once("using Django ").and_then(|(_, rest)| rest.split_whitespace().next());
        let version = version.filter(|version| version.chars().all(|letter| letter.is_ascii_digit() || letter == '.'));
        application.packages.push(format!(
            "django{}",
            version.map(|one| format!("~={}", one.trim_end_matches('.'))).unwrap_or_default()
        ));
    }
    if settings.contains("sqlite") {
        extended += &format!(
            "if \"sqlite3\" in DATABASES[\"default\"].get(\"ENGINE\", \"\"): DATABASES[\"default\"][\"NAME\"] = \"{DATA}/db.sqlite3\"\n"
        );
        last_steps += &format!("RUN mkdir {DATA} && if [ -f db.sqlite3 ]; then mv db.sqlite3 {DATA}; fi\n");
        application.image.data = Some(DATA);
    }
    if settings.contains("django.contrib.staticfiles") {
        extended += "STATIC_ROOT = globals().get(\"STATIC_ROOT\") or \"/app/staticfiles\"\n";
        if !listed.iter().any(|package| package == "whitenoise") {
            extended += "MIDDLEWARE = [\"whitenoise.middleware.WhiteNoiseMiddleware\", *MIDDLEWARE]\n";
            application.packages.push("whitenoise".to_owned());
        }
        last_steps += &build_step("python manage.py collectstatic --noinput");
    }
    last_steps.extend(application.image.data.map(|directory| format!("VOLUME {directory}\n")));
    application.steps = format!(
        "{}{}ENV DJANGO_SETTINGS_MODULE=icefield_settings BASE_SETTINGS={module}\n{last_steps}",
        write_file("icefield_settings.py", &extended),
        write_file("$(echo /venv/lib/*/site-packages)/icefield.pth", HOOK)
    );
    let package = module.split('.').next()?;
    let wsgi = match project.has(&format!("{package}/wsgi.py")) {
        true => format!("{package}.wsgi"),
        false => "'django.core.wsgi:get_wsgi_application()'".to_owned(),
    };
    application.command = Some(format!("python manage.py migrate --noinput && exec gunicorn --threads 8 {wsgi}"));
    application.packages.push("gunicorn".to_owned());
    for (is_due, warning) in [
        (settings.lines().any(|line| line.trim_end() == "DEBUG = True"), "DEBUG is on, so anybody can see tracebacks"),
        (settings.contains("MEDIA_ROOT"), "uploads in MEDIA_ROOT are lost at each release, unless it is on a volume"),
    ] {
        application.image.warnings.extend(is_due.then(|| format!("{module}: {warning}")));
    }
    application.image.found = "manage.py";
    Some(application)
}

/// Finds a Flask, FastAPI or Streamlit application, or else a script.
fn script(project: &Project<'_>) -> Option<Application> {
    let application = |found, packages: &[&str], command: String| Application {
        packages: packages.iter().map(ToString::to_string).collect(),
        command: Some(format!("exec {command}")),
        image: GeneratedImage { found, ..GeneratedImage::default() },
        ..Application::default()
    };
    for file in ENTRY_POINTS {
        let module = file.trim_end_matches(".py").trim_end_matches("/__init__").replace('/', ".");
        let text = project.text(file);
        // Returns the variable of the first line like `app = Flask(`; `None` inside if a function makes it.
        let variable = |class: &str| {
            text.lines().find_map(|line| {
                let (name, value) = line.split_once('=')?;
                let called = value.split_once('(')?.0.trim();
                let name = name.split(':').next()?.trim();
                (is_identifier(name) && called.rsplit('.').next() == Some(class))
                    .then(|| line.starts_with(name).then_some(name))
            })
        };
        if text.lines().any(|line| line.starts_with("import streamlit")) {
            let command = format!("streamlit run --server.headless true --server.port $PORT {file}");
            return Some(application(file, &["streamlit"], command));
        }
        if let Some(name) = variable("FastAPI") {
            let target = name.map_or(format!("--factory {module}:create_app"), |name| format!("{module}:{name}"));
            let command = format!("uvicorn --host 0.0.0.0 --port $PORT {target}");
            return Some(application(file, &["fastapi", "uvicorn"], command));
        }
        if let Some(name) = variable("Flask") {
            let command = format!("gunicorn --threads 8 '{module}:{}'", name.unwrap_or("create_app()"));
            return Some(application(file, &["flask", "gunicorn"], command));
        }
    }
    let file = project.first(&ENTRY_POINTS[..3])?;
    Some(application(file, &[], format!("python {file}")))
}
