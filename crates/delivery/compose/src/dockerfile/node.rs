//! Node.js: servers, and sites that a script builds.

use serde_json::Value;

use super::{GeneratedImage, Project, build_step, install_packages, run_with_variables, serve, site, version};
use crate::propose::ProposeError;

const PORT: u16 = 3000;
/// The release lines, the preferred one first.
const VERSIONS: [&str; 9] = ["26", "24", "22", "20", "25", "23", "18", "16", "14"];
const ENTRY_POINTS: [&str; 3] = ["server.js", "index.js", "app.js"];

/// The commands of development servers. A project that starts with one is meant to be built and served as files.
const DEVELOPMENT_SERVERS: [&str; 13] = [
    "astro dev",
    "craco start",
    "docusaurus start",
    "eleventy --serve",
    "ember serve",
    "gatsby develop",
    "ng serve",
    "parcel",
    "react-scripts start",
    "vite",
    "vue-cli-service serve",
    "webpack serve",
    "webpack-dev-server",
];

/// SvelteKit's default adapter. It builds a server for Node only if `GCP_BUILDPACKS` is set, as on Cloud Run.
const AUTO_ADAPTER: &str = "@sveltejs/adapter-auto";

/// Packages with which a build makes a server, each with its script. Their templates have no `start`.
const BUILT_SERVERS: [(&str, &str); 3] = [
    ("nuxt", ".output/server/index.mjs"),
    ("@sveltejs/adapter-node", "build"),
    ("@astrojs/node", "dist/server/entry.mjs"),
];

/// Moves the first of the usual output directories that has a page.
const FIND_SITE: &str = "RUN for site in dist dist/*/browser dist/* build out _site public; do \\\n      \
    if [ -f $site/index.html ]; then exec cp -rL $site /site; fi; \\\n    \
    done; echo 'the build made no index.html: add a start script, or a Dockerfile'; exit 1\n";

pub(super) fn generate(project: &Project<'_>) -> Result<Option<GeneratedImage>, ProposeError> {
    let package = Package::read(project)?;
    let has_manifest = project.has("package.json");
    // Scripts next to a page are assets of the site.
    let script = project.first(&ENTRY_POINTS).filter(|_| !project.has("index.html"));
    let command = match project.procfile {
        Some(_) if has_manifest || project.procfile_calls(&["node"]) => None,
        Some(_) => return Ok(None),
        None => match package.start().or(script.map(|script| format!("node {script}"))) {
            Some(command) => Some(format!("exec {command}")),
            None if package.script("build").is_some() => {
                let stages = package.build_stage("build", FIND_SITE)?;
                return Ok(Some(site::image("package.json", &stages, "--from=build /site")));
            }
            None => return Ok(None),
        },
    };
    let tag = package.tag()?;
    let (mut dockerfile, mut copy) = (String::new(), "");
    if has_manifest {
        dockerfile = format!("FROM node:{tag} AS dependencies\n{}\n", package.install());
        copy = "COPY --from=dependencies /app .\n";
    }
    // Unlike Debian's sh, bash replaces itself with the script's command, which thus gets the stop signal.
    let mut variables = "NODE_ENV=production HOST=0.0.0.0 npm_config_script_shell=bash".to_owned();
    if package.uses(AUTO_ADAPTER) {
        variables += " GCP_BUILDPACKS=true";
    }
    dockerfile += &format!(
        "FROM node:{tag}-slim\n{}{}WORKDIR /app\nENV {variables}\n{copy}COPY . .\n{}{}",
        install_packages(if package.uses("@prisma/client") { &["openssl"] } else { &[] }),
        package.manager.setup,
        package.build(),
        serve(PORT, command.as_deref())
    );
    let found = if has_manifest { "package.json" } else { script.unwrap_or("Procfile") };
    Ok(Some(GeneratedImage { found, dockerfile, port: PORT, ..GeneratedImage::default() }))
}

/// For a project in another language: returns the stage that runs its build script, if it has one, and the step that copies its files.
pub(super) fn assets(project: &Project<'_>) -> Result<(String, &'static str), ProposeError> {
    let package = Package::read(project)?;
    Ok(match package.script("build") {
        Some(_) => (package.build_stage("assets", "RUN rm -rf node_modules\n")?, "COPY --from=assets /app .\n"),
        None => (String::new(), "COPY . .\n"),
    })
}

/// True if the project's `package.json` says how to start a server.
pub(super) fn has_server(project: &Project<'_>) -> bool {
    Package::read(project).is_ok_and(|package| package.start().is_some())
}

struct Package<'a> {
    project: &'a Project<'a>,
    manifest: Value,
    manager: PackageManager,
}

struct PackageManager {
    name: &'static str,
    lock_file: Option<&'static str>,
    /// The step that installs the program itself.
    setup: String,
    install: &'static str,
    /// The directory of its downloads.
    cache: &'static str,
}

impl PackageManager {
    fn of(project: &Project<'_>, manifest: &Value) -> Self {
        let lock_file = project.first(&["pnpm-lock.yaml", "yarn.lock", "bun.lock", "bun.lockb", "package-lock.json"]);
        let declared = manifest["packageManager"].as_str().and_then(|text| text.split('+').next()?.split_once('@'));
        let declared =
            declared.filter(|(_, version)| version.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.'));
        let setup = |name: &str, package: &str, default: &str| {
            let version = declared.filter(|(declared, _)| *declared == name).map_or(default, |(_, version)| version);
            format!("RUN npm install --global --force {package}@{version}\n")
        };
        let lock = lock_file.map(|file| project.text(file)).unwrap_or_default();
        let (name, setup, install, cache) = match lock_file {
            Some("pnpm-lock.yaml") => {
                let version = match lock.trim_start_matches("lockfileVersion: ").trim_start_matches('\'').get(..2) {
                    Some("5.") => "7",
                    Some("6.") => "8",
                    _ => "10",
                };
                ("pnpm", setup("pnpm", "pnpm", version), "pnpm install --frozen-lockfile", "/root/.cache")
            }
            Some("yarn.lock") if lock.contains("\n__metadata:") || project.has(".yarnrc.yml") => {
                // Plug'n'Play would load the packages from the global cache.
                let setup = setup("yarn", "@yarnpkg/cli-dist", "4") + "ENV YARN_ENABLE_GLOBAL_CACHE=false\n";
                ("yarn", setup, "yarn install --immutable", "/root/.yarn")
            }
            Some("yarn.lock") => {
                ("yarn", setup("yarn", "yarn", "1"), "yarn install --frozen-lockfile", "/usr/local/share/.cache")
            }
            Some("bun.lock" | "bun.lockb") => {
                ("bun", setup("bun", "bun", "1"), "bun install --frozen-lockfile", "/root/.bun")
            }
            Some(_) => ("npm", String::new(), "npm ci", "/root/.npm"),
            None => ("npm", String::new(), "npm install", "/root/.npm"),
        };
        Self { name, lock_file, setup, install, cache }
    }
}

impl<'a> Package<'a> {
    /// Reads `package.json`; without one, the package is empty.
    fn read(project: &'a Project<'a>) -> Result<Self, ProposeError> {
        let mut manifest = Value::Null;
        if project.has("package.json") {
            manifest = serde_json::from_str(project.text("package.json").trim_start_matches('\u{feff}'))
                .map_err(|error| ProposeError::new(format!("invalid package.json: {error}")))?;
        }
        Ok(Self { project, manager: PackageManager::of(project, &manifest), manifest })
    }

    fn script(&self, name: &str) -> Option<&str> {
        self.manifest["scripts"][name].as_str()
    }

    fn dependencies(&self) -> impl Iterator<Item = (&String, &Value)> {
        ["dependencies", "devDependencies"].into_iter().filter_map(|kind| self.manifest[kind].as_object()).flatten()
    }

    fn uses(&self, package: &str) -> bool {
        self.dependencies().any(|(name, _)| name == package)
    }

    /// Returns the command of its server.
    fn start(&self) -> Option<String> {
        let is_for_development = |script: &str| {
            let words = format!(" {script} ");
            self.script("build").is_some()
                && DEVELOPMENT_SERVERS.iter().any(|server| words.contains(&format!(" {server} ")))
        };
        let is_server = |name: &&str| self.script(name).is_some_and(|script| !is_for_development(script));
        if let Some(script) = ["start:prod", "start"].into_iter().find(is_server) {
            // `next start` refuses to serve an export.
            let configs = ["js", "mjs", "ts"].map(|extension| self.project.text(&format!("next.config.{extension}")));
            let is_export = configs.iter().any(|text| text.replace([' ', '"', '\''], "").contains("\noutput:export"));
            return (!is_export).then(|| format!("{} run {script}", self.manager.name));
        }
        let is_automatic = self.uses(AUTO_ADAPTER) && !self.uses("@sveltejs/adapter-static");
        let found = BUILT_SERVERS.into_iter().find(|(package, _)| self.uses(package));
        found.or(is_automatic.then_some((AUTO_ADAPTER, "build"))).map(|(_, script)| format!("node {script}"))
    }

    fn tag(&self) -> Result<String, ProposeError> {
        let pinned = version::pinned(self.project, &[".nvmrc", ".node-version"], &["nodejs", "node"])?;
        let range = self.manifest["volta"]["node"].as_str().or(self.manifest["engines"]["node"].as_str());
        Ok(pinned.unwrap_or_else(|| version::allowed(range.unwrap_or_default(), &VERSIONS).to_owned()))
    }

    /// True if the installation reads more of the project than the lists of its dependencies.
    fn installs_from_source(&self) -> bool {
        let is_local = |version: &str| ["file:", "link:", "."].iter().any(|start| version.starts_with(start));
        ["preinstall", "install", "postinstall", "prepare"].iter().any(|name| self.script(name).is_some())
            || !self.manifest["workspaces"].is_null()
            || self.dependencies().any(|(_, version)| version.as_str().is_some_and(is_local))
            || self.project.text("pnpm-workspace.yaml").contains("packages:")
            || ["prisma", "patches", ".yarn"].iter().any(|path| self.project.has_directory(path))
    }

    fn install(&self) -> String {
        let PackageManager { lock_file, setup, install, cache, .. } = &self.manager;
        let files = match lock_file {
            _ if self.installs_from_source() => ". .".to_owned(),
            Some(lock) if self.manager.name != "npm" => {
                format!("package.json {lock} .npmrc* .yarnrc* pnpm-workspace.yaml* ./")
            }
            _ => "package*.json .npmrc* ./".to_owned(),
        };
        // The scripts of dependencies get the secrets only if a private registry needs one.
        let (run, mode) = match self.project.text(".npmrc").contains("${") {
            true => (run_with_variables(), "NODE_ENV=development "),
            false => ("RUN ".to_owned(), ""),
        };
        let run = run.replacen("RUN", &format!("RUN --mount=type=cache,target={cache}"), 1);
        format!("{setup}WORKDIR /app\nCOPY {files}\n{run}{mode}{install}\n")
    }

    fn build(&self) -> String {
        let script = ["heroku-postbuild", "build"].into_iter().find(|name| self.script(name).is_some());
        script.map(|script| build_step(&format!("{} run {script}", self.manager.name))).unwrap_or_default()
    }

    /// Returns a stage that builds the project, and ends with `last_step`.
    fn build_stage(&self, name: &str, last_step: &str) -> Result<String, ProposeError> {
        Ok(format!("FROM node:{} AS {name}\n{}COPY . .\n{}{last_step}\n", self.tag()?, self.install(), self.build()))
    }
}
