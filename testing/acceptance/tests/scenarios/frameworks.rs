//! Projects as their frameworks' generators make them, pushed unedited to an installed Debian 13 and used over HTTPS. They download their
//! dependencies from npm and PyPI. The base images are those of `testing/base-images`.

mod platforms {
    use icefield_acceptance::{Hosting, Machine, wait_for};
    use icefield_lab::require;

    const FLASK: &str = r#"import os
from flask import Flask, request
app = Flask(__name__)
@app.get("/")
def index():
    return f"{os.environ.get('GREETING', 'hello')} over {request.scheme}"
"#;

    const FASTAPI: &str = r#"from fastapi import FastAPI
api = FastAPI()
@api.get("/")
def index():
    return {"framework": "fastapi"}
"#;

    const GO: &str = r#"package main
import "net/http"
func main() {
    http.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) { w.Write([]byte("hello from Go")) })
    panic(http.ListenAndServe(":8080", nil))
}
"#;

    /// Returns the first quoted path in `page` that starts and ends like this.
    fn link<'a>(page: &'a str, start: &str, end: &str) -> &'a str {
        page.split('"').find(|text| text.starts_with(start) && text.ends_with(end)).unwrap_or_else(|| panic!("{page}"))
    }

    #[test]
    fn vite_express_and_next_js() {
        require::program("npm");
        let hosting = Hosting::install(&["vite", "express", "next"], Machine::copy_program);
        hosting.generate("vite", "npx --yes create-vite@8.0.2 vite --template react-ts --no-interactive");
        hosting.push("vite");
        let page = hosting.expect("vite", "/", r#"<div id="root">"#);
        hosting.expect("vite", link(&page, "/assets/", ".js"), "javascript");
        hosting.expect("vite", "/orders/7", r#"<div id="root">"#);
        for hidden in ["/assets/", "/src/main.tsx", "/package.json", "/.gitignore"] {
            hosting.expect("vite", hidden, " 404 ");
        }

        hosting.generate(
            "express",
            "npx --yes express-generator@4.16.1 --view pug --git express; npm install --prefix express --package-lock-only",
        );
        assert!(hosting.push("express").contains("npm ci"));
        hosting.expect("express", "/", "Welcome to Express");
        hosting.run("sed -i s/Express/Icefield/ express/routes/index.js");
        assert!(!hosting.push("express").contains(" packages in "), "the dependencies were installed again");
        hosting.expect("express", "/", "Welcome to Icefield");

        // The other templates download fonts from Google while they are built.
        hosting.generate("next", "npx --yes create-next-app@16.0.10 next --yes --empty --disable-git");
        hosting.push("next");
        let page = hosting.expect("next", "/", "Hello world!");
        hosting.expect("next", link(&page, "/_next/static/", ".js"), "javascript");
    }

    #[test]
    fn django_keeps_its_data_and_its_image() {
        require::program("pip3");
        let mut hosting = Hosting::install(&["shop"], Machine::copy_program);
        hosting.generate(
            "shop",
            "pip3 install --target lib django==5.2.7; PYTHONPATH=lib python3 -m django startproject shop",
        );
        assert!(hosting.push("shop").contains("DEBUG is on"));
        hosting.expect("shop", "/static/admin/css/base.css", "text/css");
        hosting.run(
            "ssh -p 7722 git@git.apps.test run shop/web -- \
             env DJANGO_SUPERUSER_PASSWORD=sesame python manage.py createsuperuser --noinput --username alice --email a@apps.test",
        );
        hosting.run(
            "echo DJANGO_SETTINGS_MODULE=shop.settings | ssh -p 7722 git@git.apps.test secret import --namespace shop",
        );
        hosting.run("icefield exec shop/web -- python manage.py dumpdata auth.user | grep alice");
        // The files that `init` writes deploy the same application, with its data.
        hosting.run("cd shop; icefield init; grep collectstatic Dockerfile");
        assert!(hosting.push("shop").contains("found icefield.star"));

        let layers =
            "sync; cd /var/lib/icefield/agent/containers/podman; test -z \"$(ls unsynced)\"; stat -c '%n %y' images/*";
        let before = wait_for("the images to be on the disk", || hosting.vps.shell().try_run(layers));
        hosting.vps.power_off();
        hosting.vps.power_on();
        let login = "site=https://shop.apps.test; curl -fsS -c jar $site/admin/login/ >/dev/null
            curl -fsSL -b jar -e $site -d csrfmiddlewaretoken=$(awk '/csrftoken/ { print $7 }' jar) \
                -d username=alice -d password=sesame -d next=/admin/ $site/admin/login/ | grep 'Site administration'";
        wait_for("the login", || hosting.laptop.shell().try_run(login));
        assert_eq!(hosting.vps.shell().run(layers), before, "the images were unpacked again");
    }

    #[test]
    fn flask_fastapi_and_go() {
        let hosting = Hosting::install(&["flask", "fastapi", "go"], Machine::copy_program);
        hosting.write("flask/app.py", FLASK);
        hosting.write("flask/requirements.txt", "Flask==3.1.2\n");
        hosting.push("flask");
        hosting.expect("flask", "/", "hello over https");
        hosting.run("echo 'GREETING=\"good day\"' | ssh -p 7722 git@git.apps.test secret import --namespace flask");
        wait_for("the secret", || hosting.laptop.shell().try_run("curl -sS https://flask.apps.test | grep 'good day'"));

        hosting.write("fastapi/main.py", FASTAPI);
        hosting.write(
            "fastapi/pyproject.toml",
            "[project]\nname = 'api'\nversion = '1'\ndependencies = ['fastapi==0.120.0']\n",
        );
        hosting.push("fastapi");
        hosting.expect("fastapi", "/", r#"{"framework":"fastapi"}"#);

        hosting.write("go/go.mod", "module example.com/hello\n\ngo 1.24\n");
        hosting.write("go/main.go", GO);
        hosting.push("go");
        hosting.expect("go", "/", "hello from Go");

        // The tag of the base image moves to one without Go.
        hosting.run(
            "cd data/docker/registry/v2/repositories/library; rm -r golang; cp -r debian golang
            mv golang/_manifests/tags/trixie-slim golang/_manifests/tags/1.24",
        );
        hosting.run("echo >>go/main.go");
        hosting.push("go");
        let pulled = hosting.run(
            "cd go; git commit -qm Pull --allow-empty; ! git push -o pull ssh://git@git.apps.test:7722/go main 2>&1",
        );
        assert!(pulled.contains("go: not found"), "{pulled}");
    }
}
