"""The app's checkout: what the operator edits before `narun up`."""

import json
import shutil
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from .programs import DATABASE_PASSWORD
from .settings import Settings
from .system import APP_USER

APP = "shop"
SITE = "shop.test"
SLOT_SECONDS = 3
SNAPSHOT_SECONDS = 15
FAILOVER_SECONDS = 12
# A secret of another environment, whose files are in the same folder.
STAGING_KEY = "valid-staging-key"
PYTHON = ["/usr/bin/python3", "-B", "-S", "-m"]


@dataclass(frozen=True)
class Names:
    """The keys of the parts, and the name of the database's volume."""

    web: str = "web"
    worker: str = "worker"
    schedule: str = "report"
    database: str = "db"
    volume: str = "data"

    def service(self, role: str) -> str:
        return f"{APP}-{getattr(self, role)}"

    @property
    def database_instance(self) -> str:
        return f"{self.service('database')}-0"


@dataclass(frozen=True)
class Revision:
    """The content of the checkout."""

    replicas: int
    release: int = 1
    # One of the defects that the programs in `shop/` implement, or `specification`.
    defect: str | None = None
    migration_seconds: int = 0
    key: str = "valid-key-0"
    password: str = DATABASE_PASSWORD
    banner: str = "banner-0"
    names: Names = Names()
    # The names that the file states in `renamedFrom`, where they differ.
    former_names: Names | None = None


@dataclass(frozen=True)
class App:
    settings: Settings
    postgres: Path
    empty_database: Path
    evidence: Path

    def write(self, revision: Revision, folder: Path) -> None:
        shutil.rmtree(folder, ignore_errors=True)
        shutil.copytree(Path(__file__).parent / "shop", folder / "shop", ignore=shutil.ignore_patterns("__pycache__"))
        release = {
            "number": revision.release,
            "defect": revision.defect,
            "migration_seconds": revision.migration_seconds,
            "asset_bytes": self.settings.asset_bytes,
        }
        files = {
            "release.json": json.dumps(release),
            "narun.yaml": json.dumps(self.app_file(revision), indent=2),
            "config/logging.conf": "level = info\n",
            ".gitignore": "*.env\n",
            self.settings.secrets_file: f"API_KEY={revision.key}\nDATABASE_PASSWORD={revision.password}\n",
        }
        if self.settings.has_staging:
            files["staging.env"] = f"API_KEY={STAGING_KEY}\n"
            files["narun.staging.yaml"] = json.dumps({"name": f"{APP}-staging", "secretsFile": "staging.env"})
        (folder / "config").mkdir()
        for name, text in files.items():
            (folder / name).write_text(text)
            (folder / name).chmod(0o600 if name.endswith(".env") else 0o644)

    def app_file(self, revision: Revision) -> dict[str, Any]:
        names = revision.names
        worker: dict[str, Any] = {"command": [*PYTHON, "shop.tasks", "worker"]}
        if self.settings.worker_host:
            worker["nodes"] = [{"name": self.settings.worker_host}]
        if self.settings.mounts_config:
            worker["files"] = ["config"]
        if revision.defect == "specification":
            worker["replica"] = 2
        schedule = {
            "command": [*PYTHON, "shop.tasks", "report"],
            "cronSchedule": f"*/{SLOT_SECONDS} * * * * *",
            "historyLimit": 1000,
        }
        return {
            "name": APP,
            "user": APP_USER,
            "env": {"EVIDENCE": str(self.evidence)},
            "secretsFile": self.settings.secrets_file,
            "preDeploy": [*PYTHON, "shop.tasks", "migrate"],
            "services": {
                names.web: self.web(revision),
                names.worker: worker,
                names.schedule: schedule,
                names.database: self.database(revision),
            },
        }

    def web(self, revision: Revision) -> dict[str, Any]:
        database = revision.names.database
        part: dict[str, Any] = {
            "command": [*PYTHON, "shop.web"],
            "env": {"BANNER": revision.banner, "DATABASE": f"${{NARUN_CONNECT_{database.upper()}_ADDRESS}}"},
            "replicas": revision.replicas,
            "ports": [{"name": "http"}],
            "routes": [{"host": SITE, "tls": "off"}],
            "health": {"http": {"path": "/health"}, "intervalSeconds": 3, "timeoutSeconds": 3, "startSeconds": 5},
            "connect": [database],
            "dependsOn": [database],
        }
        if self.settings.order:
            part["order"] = self.settings.order
        if self.settings.asset_bytes:
            part["build"] = " ".join([*PYTHON, "shop.tasks", "build"])
        return part

    def database(self, revision: Revision) -> dict[str, Any]:
        # A snapshot contains the PID file of a server that may still be running on another host.
        prepare = f"test -d data/db || {{ cp -aT {self.empty_database} data/new && mv -T data/new data/db; }}"
        record = '''printf '{"time": %s}\\n' "$(date +%s.%N)" >>"$EVIDENCE/database"'''
        backup = {"schedule": f"*/{SNAPSHOT_SECONDS} * * * * *", "keep": 4, "to": list(self.settings.backup_to)}
        part: dict[str, Any] = {
            "source": "none",
            "command": str(self.postgres),
            "env": {"PGDATA": "data/db", "PGPORT": "${NARUN_PORT_SQL}"},
            "ports": [{"name": "sql"}],
            "preStart": ["sh", "-ec", f"{prepare}; rm -f data/db/postmaster.pid; {record}"],
            "health": {"exec": {"command": ["grep", "-q", "^ready", "data/db/postmaster.pid"]}, "timeoutSeconds": 10},
            "stopSignal": "SIGINT",
            "volumes": [{"name": revision.names.volume, "path": "data", "backup": backup}],
        }
        if not self.settings.starts_on_release:
            part["sharedSecrets"] = []
        former = revision.former_names or revision.names
        if former.database != revision.names.database:
            part["renamedFrom"] = former.database
        if former.volume != revision.names.volume:
            part["volumes"][0]["renamedFrom"] = former.volume
        if self.settings.has_failover:
            part |= {"singleton": True, "failover": {"afterSeconds": FAILOVER_SECONDS}}
        return part
