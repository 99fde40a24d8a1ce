"""Finds the programs that a run needs, and prepares what all its clusters share."""

import lzma
import os
import shutil
from dataclasses import dataclass
from pathlib import Path

from .system import APP_USER, SetupError, execute

REPOSITORY = Path(__file__).resolve().parents[2]
RELEASE_FILE = "narun-e1a1781.xz"  # 0.13.0
DATABASE_PASSWORD = "valid-database-password"
SYSTEM_TOOLS = {"ip": "iproute2", "tc": "iproute2", "nft": "nftables", "nsenter": "util-linux", "setpriv": "util-linux"}

# A killed host keeps the page cache, so `fsync` would only cost time.
POSTGRES_SETTINGS = """
fsync = off
shared_buffers = 8MB
dynamic_shared_memory_type = sysv
max_connections = 200
autovacuum = off
listen_addresses = '127.0.0.1'
unix_socket_directories = ''
"""
SCHEMA = """
create table rows (id text)
create table migrations (release int)
"""


@dataclass(frozen=True)
class Programs:
    narun: Path
    packed_release: Path | None
    minio: Path
    postgres: Path

    @staticmethod
    def find() -> "Programs":
        if os.geteuid() != 0:
            raise SetupError("the chaos test needs root, because it creates namespaces and cgroups")
        for tool, package in SYSTEM_TOOLS.items():
            if not shutil.which(tool):
                raise SetupError(f"`{tool}` is missing; install the package {package}")
        target = Path(os.environ.get("CARGO_TARGET_DIR", REPOSITORY / "target"))
        narun = Path(os.environ.get("NARUN_BIN", target / "debug/narun"))
        if not narun.is_file():
            raise SetupError(f"`{narun}` does not exist; build narun, or set NARUN_BIN")
        minio = shutil.which("minio") or shutil.which("minio", path=target / "minio-server/bin")
        postgres = max(Path("/usr/lib/postgresql").glob("*/bin/postgres"), default=None)
        if not minio or not postgres:
            raise SetupError("MinIO or PostgreSQL is missing; `scripts/test.sh --all` installs them")
        releases = os.environ.get("NARUN_TEST_RELEASES")
        packed = Path(releases, RELEASE_FILE).resolve() if releases else None
        return Programs(narun.resolve(), packed, Path(minio).resolve(), postgres)

    def copy_narun(self, directory: Path) -> Path:
        """Copies the binary, so that a build during the run does not change it."""
        return Path(shutil.copy(self.narun, directory / "narun"))

    def unpack_release(self, directory: Path) -> Path:
        assert self.packed_release
        binary = directory / "narun-0.13.0"
        if not binary.exists():
            binary.write_bytes(lzma.decompress(self.packed_release.read_bytes()))
            binary.chmod(0o755)
        return binary

    def create_empty_database(self, directory: Path) -> Path:
        """Runs `initdb` once. An instance that starts on an empty volume copies the result."""
        directory.mkdir()
        shutil.chown(directory, APP_USER)
        data, password = directory / "data", directory / "password"
        password.write_text(DATABASE_PASSWORD)
        password.chmod(0o644)
        as_user = ("setpriv", "--reuid", APP_USER, "env", "--chdir", directory)
        options = ("--no-sync", "--no-locale", "--wal-segsize=1", "--username=shop", "--auth=password")
        execute(*as_user, self.postgres.with_name("initdb"), *options, f"--pwfile={password}", data)
        with (data / "postgresql.conf").open("a") as settings:
            settings.write(POSTGRES_SETTINGS)
        # Without the templates, a snapshot has a third of the size.
        templates = "".join(
            f"alter database {name} is_template false\ndrop database {name}\n" for name in ("template0", "template1")
        )
        execute(*as_user, self.postgres, "--single", "-D", data, "postgres", stdin=SCHEMA + templates)
        return data
