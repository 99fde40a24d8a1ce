"""Finds the programs that the test runs, including those that scripts/test-programs.sh has installed."""

import os
import shutil
from pathlib import Path

from chaos.system import SetupError

REPOSITORY = Path(__file__).resolve().parents[2]
TARGET = REPOSITORY / os.environ.get("CARGO_TARGET_DIR", "target")
INSTALLED = (TARGET / "docker/usr/bin", TARGET / "docker/usr/sbin", TARGET / "docker-compose/bin")
SEARCH_PATH = os.pathsep.join([*map(str, INSTALLED), os.environ["PATH"]])
INSTALL_COMMAND = "bash -c 'source scripts/test-programs.sh && install_programs && install_docker'"


def find(name: str) -> Path:
    found = shutil.which(name, path=SEARCH_PATH)
    if found is None:
        raise SetupError(f"`{name}` is not installed\nhint: {INSTALL_COMMAND}")
    return Path(found)


def find_narun() -> Path:
    binary = Path(os.environ.get("NARUN_BIN", TARGET / "debug/narun")).resolve()
    if not binary.is_file():
        raise SetupError(f"`{binary}` does not exist\nhint: build narun, or set NARUN_BIN")
    return binary
