//! The recipe for a Python project. Pure.

use super::recipe::{Project, READS_PORT, Recipe, Server, Wanted, word};

/// The files in which a project without Django usually creates its application.
const ENTRIES: [&str; 8] =
    ["wsgi.py", "app.py", "main.py", "server.py", "application.py", "app/main.py", "app/__init__.py", "src/main.py"];

/// Writes the dependencies of `pyproject.toml` as requirements. Installing the project itself needs a build system.
const LIST_DEPENDENCIES: &str = r#"python3 -c 'import tomllib; print(*tomllib.load(open("pyproject.toml", "rb"))["project"]["dependencies"], sep="\n")' >requirements.txt"#;

const GUNICORN: &str = "python3 -m gunicorn --bind 127.0.0.1:$PORT --workers 2";

pub(super) fn recipe(project: &dyn Project, wanted: Wanted<'_>) -> Recipe {
    let mut recipe = Recipe {
        runtime: Some("Python 3 and pip"),
        env: vec![("PYTHONPATH", "vendor".to_owned()), ("PYTHONUNBUFFERED", "1".to_owned())],
        ignored: vec!["__pycache__/", "/.venv/", "/venv/", "*.sqlite3"],
        ..Recipe::default()
    };
    let mut packages = match django_settings(project) {
        Some(settings) => django(project, &settings, wanted, &mut recipe),
        None => ENTRIES.iter().find_map(|file| application(project, file, &mut recipe)).unwrap_or_default(),
    };
    if recipe.server == Server::Unknown
        && let Some(file) = ENTRIES.iter().find(|file| project.read(file).is_some_and(|it| it.contains("PORT")))
    {
        recipe.server = Server::Command(format!("python3 {file}"));
        recipe.notes.push(READS_PORT.to_owned());
    }
    packages.retain(|name| !["requirements.txt", "pyproject.toml"].iter().any(|file| project.mentions(file, name)));
    let is_listed = !project.has("requirements.txt") && project.mentions("pyproject.toml", "\ndependencies");
    let source = match () {
        () if is_listed || project.has("requirements.txt") => Some("-r requirements.txt"),
        () => project.has("pyproject.toml").then_some("."),
    };
    let arguments: Vec<&str> = source.into_iter().chain(packages).collect();
    let install =
        (!arguments.is_empty()).then(|| format!("pip3 install --quiet --target vendor {}", arguments.join(" ")));
    recipe.build.splice(..0, is_listed.then(|| LIST_DEPENDENCIES.to_owned()).into_iter().chain(install));
    recipe
}

/// The module that `manage.py` names.
fn django_settings(project: &dyn Project) -> Option<String> {
    let text = project.read("manage.py")?;
    Some(text.split_once("DJANGO_SETTINGS_MODULE")?.1.split(['"', '\'']).nth(2)?.to_owned())
}

/// Returns the packages that the command needs.
fn django(project: &dyn Project, settings: &str, wanted: Wanted<'_>, recipe: &mut Recipe) -> Vec<&'static str> {
    let package = settings.split('.').next().unwrap_or_default();
    let files = [format!("{}.py", settings.replace('.', "/")), format!("{package}/settings/base.py")];
    let mentions = |word: &str| files.iter().any(|file| project.mentions(file, word));
    recipe.server = Server::Command(format!("{GUNICORN} {}", word(&format!("{package}.wsgi"))));
    recipe.is_synchronous = true;
    recipe.build.extend(mentions("STATIC_ROOT").then(|| "python3 manage.py collectstatic --noinput".to_owned()));
    let (file, host) = (&files[0], wanted.host);
    if mentions("ALLOWED_HOSTS = []") && !super::is_local(host) {
        recipe.notes.push(format!("add `{host}` to `ALLOWED_HOSTS` in `{file}`, or Django refuses every request"));
    }
    if mentions("\nDEBUG = True") {
        recipe.notes.push(format!("`{file}` has `DEBUG = True`, which shows your code and settings to visitors"));
    }
    if wanted.has_postgres && (mentions("DATABASE_URL") || mentions("dj_database_url") || mentions("env.db(")) {
        recipe.pre_deploy = Some("python3 manage.py migrate".to_owned());
    } else if mentions("sqlite3") {
        let first = if wanted.has_postgres { "" } else { "use `--with postgres`, " };
        recipe.notes.push(format!(
            "SQLite cannot write to a release: {first}read `DATABASE_URL` in `{file}`, and migrate in `preDeploy`"
        ));
    }
    vec!["django", "gunicorn"]
}

/// Looks for a line such as `app = Flask(__name__)`. Returns the packages that the command needs.
fn application(project: &dyn Project, file: &str, recipe: &mut Recipe) -> Option<Vec<&'static str>> {
    let text = project.read(file)?;
    let module = file.trim_end_matches(".py").trim_end_matches("/__init__").replace('/', ".");
    let variable = |class: &str| {
        let mut assignments = text.lines().filter(|it| !it.starts_with(' ')).filter_map(|line| line.split_once('='));
        assignments.find(|(_, value)| value.contains(&format!("{class}("))).map(|(name, _)| name.split(':').next())?
    };
    let target = |name: &str| word(&format!("{module}:{}", name.trim()));
    for (class, package) in [("FastAPI", "fastapi"), ("Starlette", "starlette"), ("Quart", "quart")] {
        if let Some(name) = variable(class) {
            recipe.server =
                Server::Command(format!("python3 -m uvicorn --host 127.0.0.1 --port $PORT {}", target(name)));
            return Some(vec![package, "uvicorn"]);
        }
    }
    let factory = text.contains("def create_app(").then_some("create_app()");
    let name = variable("Flask").or_else(|| variable("create_app")).or(factory);
    let name = name.or_else(|| (file == "wsgi.py").then_some("application"));
    let is_defined =
        |name: &&str| text.contains(&format!("\ndef {name}(")) || text.starts_with(&format!("def {name}("));
    let name = name.or_else(|| ["application", "app"].into_iter().find(is_defined))?;
    (recipe.server, recipe.is_synchronous) = (Server::Command(format!("{GUNICORN} {}", target(name))), true);
    Some(text.contains("flask").then_some("flask").into_iter().chain(["gunicorn"]).collect())
}
