//! Static sites, served by nginx.

use super::{GeneratedImage, Project, write_file};

/// Well-known roots of a site, each after its index page.
const ROOTS: [(&str, &str); 4] =
    [("public/index.html", "public"), ("dist/index.html", "dist"), ("index.html", "."), ("docs/index.html", "docs")];

/// A path without a file extension is a route of a single-page app, unless the site has a page for errors.
const CONFIG: &str = r"types { application/javascript mjs; }
server {
  listen 80; root /srv; absolute_redirect off; error_page 403 404 =404 /404.html;
  add_header Cache-Control no-cache;
  gzip on; gzip_types text/css application/javascript application/json image/svg+xml;
  location ~ /\.(?!well-known/)|^/(Dockerfile|icefield\.star)$ { return 404; }
  location ~ \.\w+$ { try_files $uri $uri/ =404; }
  location / { try_files $uri $uri.html $uri/ @app; }
  location @app { if (-f /srv/404.html) { return 404; } rewrite ^ /index.html last; }
}";

pub(super) fn generate(project: &Project<'_>) -> Option<GeneratedImage> {
    let (found, root) = ROOTS.into_iter().find(|(page, _)| project.has(page))?;
    Some(image(found, "", root))
}

/// Returns the image that serves the `source` of a `COPY`, after the `stages` that make it.
pub(super) fn image(found: &'static str, stages: &str, source: &str) -> GeneratedImage {
    let config = write_file("/etc/nginx/conf.d/default.conf", CONFIG);
    let dockerfile = format!("{stages}FROM nginx:stable-alpine\n{config}COPY {source} /srv\nEXPOSE 80\n");
    GeneratedImage { found, dockerfile, port: 80, is_static: true, ..GeneratedImage::default() }
}
