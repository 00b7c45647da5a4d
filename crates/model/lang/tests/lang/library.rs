//! The built-in library. The acceptance suite runs its services.

use std::fmt::Write as _;

use icefield_lang::LIBRARY_FILES;

use crate::common::{rendered, run};

const PRELUDE: &str = r#"
load("@icefield/postgres.star", "postgres")
load("@icefield/s3.star", "s3_store")
load("@icefield/valkey.star", "valkey")
cluster("c")
pool("n", count = 3, cpu = 4, memory = "8GiB")
"#;

const STORES: &str = r#"
db = postgres("main-db", replicas = 3, backup = dict(schedule = "0 * * * *"), env = {"TZ": "UTC"})
postgres("small", package = ".#postgres", backup = False, settings = {"search_path": "$user", "max_connections": 20})
cache = valkey("page-cache", package = "valkey")
files = s3_store("files")
service("web", run = exec(["true"]), env = files.env | {"DB": db.url, "CACHE": cache.url}, uses = [db.name, cache.name, files.name])
"#;

#[test]
fn a_copy_of_the_library_declares_the_same_services() {
    let built_in = run(&format!("{PRELUDE}{STORES}"), &[]);
    assert_eq!(rendered(&built_in), "");
    assert_eq!(built_in.files, ["icefield.star"], "only the project's files are watched");
    let url = &built_in.spec.as_ref().unwrap().services["web"].unit.secret_env["DB"];
    assert_eq!(url.texts(), ["postgresql://app_v${ICEFIELD_VERSION_MAIN_DB_PASSWORD}:", "@${MAIN_DB_HOST}:5432/app"]);
    assert_eq!(url.secrets()[0].0.as_str(), "main-db-password");

    let mut project = PRELUDE.replace("@icefield", "lib") + STORES;
    for (name, text) in LIBRARY_FILES {
        write!(project, "# file: lib/{name}\n{text}").unwrap();
    }
    assert_eq!(run(&project, &[]).spec, built_in.spec);
}

#[test]
fn the_library_has_the_same_path_in_a_subdirectory() {
    let module = "# file: a/b.star\nload('@icefield/valkey.star', 'valkey')\ncache = valkey('cache')";
    assert_eq!(rendered(&run(&format!("load('a/b.star', 'cache'){PRELUDE}{module}"), &[])), "");
}

#[test]
fn errors_lead_to_the_users_file() {
    for (line, message) in [
        ("load('@icefield/mysql.star', 'mysql')", "no such file in the built-in library"),
        ("postgres('db', replicas = 2)", "replicas = 1 or 3"),
        ("postgres('db', database = 'a/b')", "invalid database name"),
        ("postgres('db', memroy = '1GiB')", "memroy"),
        ("postgres('db', backup = backup())", "a dict with arguments of backup()"),
        ("valkey('cache', replicas = 2)", "runs with 1 replica"),
        ("valkey('cache', settings = {'dir': '/tmp'})", "managed by this module"),
        ("postgres('db', settings = {'port': 1})", "managed by this module"),
        ("postgres('db', volumes = {'data': volume()})", "declared by `size` and `backup`"),
        ("postgres('db', replicas = 3, image = 'postgres:17-alpine')", "a Debian variant"),
        ("postgres('db', replicas = 3, settings = {'max_connections': 20})", "max_connections = 25 or more"),
        ("s3_store('files', bucket = 'a b')", "invalid bucket name"),
        ("service('web', run = exec(['true']), env = {'URL': postgres('db').url})", "unknown variable $DB_HOST"),
        ("format_secret('{}{}', secret('a'))", "exactly once"),
    ] {
        let errors = rendered(&run(&format!("{PRELUDE}{line}"), &[]));
        assert!(errors.contains(message) && errors.contains("icefield.star:7"), "{line}: {errors}");
    }
}
