//! Tests of `narun init` in temporary folders.

use std::os::unix::fs::MetadataExt;

use clap::Parser;

use narun_spec::EnvFiles;
use narun_spec::app::App;
use narun_spec::traffic::{Target, Tls};

use super::*;

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    init: Init,
}

fn project(files: &[(&str, &str)]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).and_then(|()| fs::write(path, text)).unwrap();
    }
    dir
}

fn init(dir: &Path, options: &str) -> Result<App, Failure> {
    let words = ["init", dir.to_str().unwrap(), "--name", "shop"].into_iter().chain(options.split_whitespace());
    Line::parse_from(words).init.run(&Connection::default(), &mut Output::to(Box::new(io::sink())))?;
    let read = |name: &str| fs::read_to_string(dir.join(name)).map_err(|error| error.to_string());
    let app = App::parse_with(&read(APP_FILE).unwrap(), &mut EnvFiles::new(&read)).unwrap();
    app.check_variables().unwrap();
    assert_eq!(app.unknown_references(), []);
    Ok(app)
}

const MANAGE: &str = "os.environ.setdefault('DJANGO_SETTINGS_MODULE', 'site1.settings')";

#[test]
fn each_kind_gets_its_build_and_its_command() {
    let nest = r#"{"scripts": {"build": "nest build", "start": "nest start", "start:prod": "node dist/main"}}"#;
    type Files<'a> = &'a [(&'a str, &'a str)];
    let cases: [(Files<'_>, &str, &str); 9] = [
        (&[("manage.py", MANAGE), ("package.json", "{}")], "vendor django gunicorn", "site1.wsgi"),
        (&[("requirements.txt", "Flask"), ("app.py", "import flask\nweb = Flask(a)")], "txt gunicorn", "app:web"),
        (&[("pyproject.toml", "[project]\ndependencies = []"), ("main.py", "app = FastAPI()")], "tomllib", "main:app"),
        (&[("package.json", nest), ("package-lock.json", "")], "npm ci", "npm run start:prod"),
        (&[("package.json", "\u{feff}{}"), ("server.js", "")], "npm install", "node server.js"),
        (&[("Gemfile", "gem 'sqlite3'"), ("config.ru", ""), ("bin/rails", "")], "bundle install", "rails server"),
        (&[("go.mod", ""), ("cmd/my tool/main.go", "")], "'./cmd/my tool'", "./bin/server"),
        (&[("Cargo.toml", "[package]\r\nname = \"site\" # x\r\n")], "cargo install", "./bin/site"),
        (&[("Procfile", "web: echo 'a: #b'\r\nclock: b"), ("requirements.txt", "")], "pip3", "echo 'a: #b'"),
    ];
    for (files, build, command) in cases {
        let app = init(project(files).path(), "").unwrap();
        let (spec, text) = (&app.parts[0].spec, app.parts[0].spec.to_yaml());
        assert!(spec.release.build.as_ref().unwrap().contains(build), "{text}");
        assert!(spec.command.as_ref().unwrap().contains(command) && spec.health.is_some(), "{text}");
        assert_eq!(text.contains("bufferRequests"), text.contains("gunicorn --bind"), "{text}");
        assert_eq!((spec.traffic.routes[0].host.as_str(), &spec.traffic.routes[0].tls), ("shop.localhost", &Tls::Off));
    }
}

#[test]
fn sites_and_images_need_no_command() {
    let vite = r#"{"scripts": {"build": "vite build"}, "devDependencies": {"vite": "7"}}"#;
    for (files, expected) in [([("package.json", vite)], "dist"), ([("public/index.html", "")], "public")] {
        let app = init(project(&files).path(), "").unwrap();
        assert!(matches!(&app.parts[0].spec.traffic.routes[0].target, Target::Files { dir, .. } if dir == expected));
    }
    let app = init(project(&[("Dockerfile", "FROM a\nEXPOSE 3000")]).path(), "--host https://Bücher.example/").unwrap();
    let (part, route) = (&app.parts[0], &app.parts[0].spec.traffic.routes[0]);
    assert!(part.image_build.is_some() && part.source.is_empty() && part.spec.ports[0].target == Some(3000));
    assert_eq!((route.host.as_str(), &route.tls), ("xn--bcher-kva.example", &Tls::Auto));
}

#[test]
fn databases_get_passwords_and_nothing_is_overwritten() {
    let files = [("Dockerfile", "FROM a"), (".narunignore", "own"), (".gitignore", "own")];
    let dir = project(&files);
    let app = init(dir.path(), "--with redis,postgres,redis").unwrap();
    let read = |name| fs::read_to_string(dir.path().join(name)).unwrap();
    assert_eq!((&*read(".narunignore"), &*read(".gitignore")), ("own", "own\n.env.narun*\n"));
    assert_eq!(read(".dockerignore"), ".env.narun*\n");
    assert_eq!(fs::metadata(dir.path().join(secrets::OWN_FILE)).unwrap().mode() & 0o777, 0o600);
    assert!(app.parts[1..].iter().all(|part| part.spec.volumes[0].backup.is_some() && part.spec.secrets().len() == 1));
    assert_eq!((app.parts.len(), app.secrets.len()), (3, 2));
    assert_ne!(app.secrets[0].1, app.secrets[1].1);

    assert_eq!(init(dir.path(), "").unwrap_err().code(), 1);
    fs::remove_file(dir.path().join(APP_FILE)).unwrap();
    assert_eq!(init(dir.path(), "--with postgres,redis").unwrap(), app);
}

#[test]
fn a_procfile_keeps_its_variables() {
    let dir = project(&[("Procfile", "web: ./web"), (".env", "API_KEY=real")]);
    assert_eq!(init(dir.path(), "--with redis").unwrap().secrets.len(), 2);
}

#[test]
fn a_site_does_not_publish_what_git_ignores() {
    let dir = project(&[("index.html", ""), (".gitignore", "id_rsa")]);
    init(dir.path(), "").unwrap();
    let rules = ignore::Rules::parse(&fs::read_to_string(dir.path().join(ignore::FILE)).unwrap()).unwrap();
    assert!(rules.excludes(Path::new("id_rsa"), false).is_some());
}

#[test]
fn a_refusal_writes_nothing() {
    let dir = project(&[("package.json", "{}")]);
    for options in ["", "--kind go", "--command a --host a/b", "--command a --host a,b"] {
        assert!(init(dir.path(), options).is_err(), "{options}");
    }
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}
