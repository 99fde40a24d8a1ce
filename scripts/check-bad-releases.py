#!/usr/bin/env python3
"""Deploys bad releases of the example shop under load, and follows the guide's recipe for a new database password.

Each bad release must exit with code 1, fail no request, and leave the earlier code and secrets in force, also after the
instances restart. Run it through `scripts/check-tutorials.sh NARUN --bad-releases`, which provides a private network
and the shop's dependencies.
"""

import hashlib
import os
import re
import shutil
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Self

REPOSITORY = Path(__file__).resolve().parent.parent
CLUSTER = REPOSITORY / "scripts/local-cluster.sh"
INGRESS = "127.0.0.1:18000"
PASSWORD = "first/pass@word"
SECRETS = f"""POSTGRES_PASSWORD={PASSWORD}
DB_USER=shop
DB_PASSWORD={PASSWORD}
REDIS_PASSWORD=redis-password
SECRET_KEY=django-key
"""
# The file that each change edits, the text that it replaces, and the new text. An empty text appends.
Change = tuple[str, str, str]
IMPORT_ERROR: Change = ("shop/wsgi.py", "", "import sentry_sdk\n")
FAILING_MIGRATION = """from django.db import migrations
class Migration(migrations.Migration):
    dependencies = [("shop", "0001_initial")]
    operations = [migrations.RunSQL("SELECT 1 / 0")]
"""
RELEASES: dict[str, list[Change]] = {
    "import error": [IMPORT_ERROR],
    "crash after 8 s of loading": [("shop/wsgi.py", "", "import time\ntime.sleep(8)\nraise SystemExit(3)\n")],
    "wrong port": [("narun.yaml", "127.0.0.1:${NARUN_PORT_HTTP}", "127.0.0.1:8000")],
    "hang": [("shop/wsgi.py", "", "import time\ntime.sleep(3600)\n")],
    "failing migration": [("shop/migrations/0002_broken.py", "", FAILING_MIGRATION)],
    "wrong secret": [(".env", "", "DB_PASSWORD=wrong-password\n")],
    "missing secret": [(".env", "SECRET_KEY=django-key", ""), ("narun.yaml", ", SECRET_KEY]", "]")],
    "failing build": [("requirements.txt", "", "no-such-package-for-the-shop\n")],
    "too little memory": [("narun.yaml", "    nodes: [{name: n2}]", "    nodes: [{name: n2}]\n    memoryMaxMB: 16")],
    "broken worker beside a good site": [("shop/worker.py", "import django", "import no_such_module")],
    "renamed part with a new secret": [
        IMPORT_ERROR,
        ("narun.yaml", "  web:", "  site:"),
        (".env", "django-key", "another-key"),
    ],
    "host of the dump is down": [IMPORT_ERROR, ("narun.yaml", "0 3 * * *", "0 4 * * *")],
}


def get(host: str) -> str:
    request = urllib.request.Request(f"http://{INGRESS}/", headers={"Host": host})
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=30) as response:
        return str(response.read().decode())


class Load:
    """Requests both sites in turn for as long as the context lasts."""

    def __init__(self) -> None:
        self.count = 0
        self.failures: list[str] = []
        self.is_over = threading.Event()
        self.thread = threading.Thread(target=self.run)

    def run(self) -> None:
        while not self.is_over.wait(0.05):
            self.count += 1
            try:
                get("shop.localhost" if self.count % 4 else "stats.shop.localhost")
            except OSError as error:
                self.failures.append(str(error))

    def __enter__(self) -> Self:
        self.thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.is_over.set()
        self.thread.join()


def run(*words: str | Path, check: bool = True) -> subprocess.CompletedProcess[str]:
    result = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if check and result.returncode != 0:
        sys.exit(f"{words} has failed:\n{result.stdout}{result.stderr}")
    return result


def check_out(folder: Path, changes: list[Change]) -> None:
    shutil.rmtree(folder, ignore_errors=True)
    shutil.copytree(REPOSITORY / "examples/shop", folder, ignore=shutil.ignore_patterns("node_modules", "__pycache__"))
    version = max(int(path.name) for path in Path("/usr/lib/postgresql").iterdir())
    registry = [f"{name}={value}\n" for name, value in os.environ.items() if re.match("(?i)pip_|npm_config_", name)]
    setup = [
        (".env", "", SECRETS),
        ("registry.env", "", "".join(registry)),
        ("narun.yaml", "postgresql/15", f"postgresql/{version}"),
        ("narun.yaml", "", "user: nobody\nenvFile: registry.env\n"),
    ]
    for name, old, new in setup + changes:
        text = (folder / name).read_text() if (folder / name).exists() else ""
        if old not in text:
            sys.exit(f"{name} does not have `{old}`")
        (folder / name).write_text(text.replace(old, new) if old else text + new)


def is_unchanged(parts: list[str]) -> bool:
    """Restarts parts, and returns whether the site has its first code and secrets."""
    for part in parts:
        run("narun", "service", "restart", f"shop-{part}", "--wait")
    digest = run("narun", "exec", "shop-web-0", "--", "sh", "-c", 'printf %s "$DB_PASSWORD$SECRET_KEY" | sha256sum')
    expected = hashlib.sha256(f"{PASSWORD}django-key".encode()).hexdigest()
    return expected in digest.stdout and "Welcome" in get("shop.localhost")


def measure(name: str, act: Callable[[], str | None]) -> bool:
    """Runs `act`, which returns what is wrong, under load."""
    began = time.monotonic()
    with Load() as load:
        wrong = act()
    print(f"{name}: {len(load.failures)} of {load.count} requests failed, {time.monotonic() - began:.0f} s", flush=True)
    for line in [wrong, *sorted(set(load.failures))]:
        if line:
            print(f"  {line}", flush=True)
    return not wrong and not load.failures and load.count > 0


def deploy_bad_release(folder: Path, changes: list[Change]) -> str | None:
    check_out(folder, [("shop/urls.py", "Welcome", "Broken"), *changes])
    result = run("narun", "up", "--yes", folder, check=False)
    if "VERBOSE" in os.environ:
        print(result.stderr, flush=True)
    if result.returncode != 1:
        return f"exit code {result.returncode}: {result.stderr}"
    return None if is_unchanged(["web", "worker"]) else "the code or the secrets have changed"


def change_password(folder: Path) -> str | None:
    guide = (REPOSITORY / "docs/guides/apps.md").read_text().split("## Changing a database password")[1]
    recipe = guide.split("```sh\n")[1].split("```")[0]
    check_out(folder, [])
    database = run("narun", "exec", "shop-db-0", "--", "head", "-3", "data/db/postmaster.pid").stdout
    for old, new in [("", "shop_a"), ("shop_a", "shop_b")]:
        run("env", "-C", folder, f"old={old}", f"new={new}", "bash", "-ec", recipe)
    if run("narun", "exec", "shop-db-0", "--", "head", "-3", "data/db/postmaster.pid").stdout != database:
        return "the database has restarted"
    logins = run("narun", "exec", "shop-db-0", "--", "psql", "-Atc", "SELECT usename FROM pg_user ORDER BY 1").stdout
    return None if logins.split() == ["shop", "shop_b"] else f"the logins are {logins.split()}"


def check_all(work: Path) -> bool:
    folder, results = work / "shop", []
    check_out(folder, [])
    run("narun", "up", folder)
    for name, changes in RELEASES.items():
        if name == "host of the dump is down":
            run("narun", "stop", "--data-dir", work / "cluster/n3/data")
        results.append(measure(name, partial(deploy_bad_release, folder, changes)))
    results.append(is_unchanged(["db", "redis", "stats", "web", "worker"]))
    results.append(measure("new database password", lambda: change_password(folder)))
    return all(results)


def main() -> None:
    with tempfile.TemporaryDirectory(prefix="narun-shop.") as directory:
        work = Path(directory)
        work.chmod(0o755)
        (work / "narun").symlink_to(Path(sys.argv[1]).resolve())
        os.environ["PATH"] = f"{work}:{os.environ['PATH']}"
        os.environ["NARUN_BIN"] = str((work / "narun").resolve())
        os.environ["NARUN_CLUSTER_DIR"] = str(work / "cluster")
        os.environ["NARUN_DATA_DIR"] = str(work / "cluster/n1/data")
        try:
            run(CLUSTER, "up", "3", f"--ingress={INGRESS}")
            has_passed = check_all(work)
        finally:
            run(CLUSTER, "down", check=False)
    sys.exit(0 if has_passed else 1)


if __name__ == "__main__":
    main()
