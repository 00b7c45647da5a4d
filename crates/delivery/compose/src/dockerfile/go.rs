//! Go modules.

use super::{DEBIAN, GeneratedImage, Project, node, serve};
use crate::propose::ProposeError;

const PORT: u16 = 8080;

/// The usual places of a module's server, if it has several programs.
const MAIN_FILES: [&str; 5] =
    ["main.go", "cmd/server/main.go", "cmd/web/main.go", "cmd/api/main.go", "cmd/app/main.go"];

pub(super) fn generate(project: &Project<'_>) -> Result<Option<GeneratedImage>, ProposeError> {
    if !project.has("go.mod") {
        return Ok(None);
    }
    let module = project.text("go.mod");
    let minor = |directive: &str| {
        let version = module.lines().find_map(|line| line.strip_prefix(directive))?;
        version.split(|character: char| !character.is_ascii_digit()).next()?.parse::<u16>().ok()
    };
    // Before 1.21, the directive names only the language's version, and dependencies may need a newer compiler.
    let tag = match minor("toolchain go1.").or_else(|| minor("go 1.")) {
        Some(minor @ 21..) => format!("1.{minor}"),
        _ => "1".to_owned(),
    };
    let (build, command) = match (project.procfile, project.first(&MAIN_FILES)) {
        (Some(_), _) => ("GOBIN=/out go install ./...".to_owned(), None),
        (None, Some(file)) => {
            (format!("go build -o /out/server ./{}", file.trim_end_matches("main.go")), Some("exec server"))
        }
        (None, None) => {
            let programs = r#"$(go list -f '{{if eq .Name "main"}}{{.ImportPath}}{{end}}' ./...)"#;
            (format!("go build -o /out/server {programs}"), Some("exec server"))
        }
    };
    let (assets, copy_source) = node::assets(project)?;
    let dockerfile = format!(
        "{assets}FROM golang:{tag} AS build\nWORKDIR /app\n{copy_source}\
         RUN --mount=type=cache,target=/go/pkg --mount=type=cache,target=/root/.cache \\\n    {build}\n\n\
         FROM {DEBIAN}\nWORKDIR /app\nCOPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/\n\
         {copy_source}COPY --from=build /out bin\nENV PATH=/app/bin:$PATH\n{}",
        serve(PORT, command)
    );
    Ok(Some(GeneratedImage { found: "go.mod", dockerfile, port: PORT, ..GeneratedImage::default() }))
}
