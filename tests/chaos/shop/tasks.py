"""The programs of the app that serve no requests. The first argument selects one."""

import os
import sys
import time
from pathlib import Path

from . import release
from .database import query

# How long a migration waits for a database that is restarting.
DATABASE_WAIT_SECONDS = 20


def build() -> None:
    """Embeds a variable, as bundlers do, and creates an incompressible asset."""
    if release.DEFECT == "build":
        sys.exit("syntax error in checkout.js")
    Path("built-banner").write_text(os.environ["BANNER"])
    Path("asset").write_bytes(os.urandom(release.ASSET_BYTES))


def migrate() -> None:
    if release.DEFECT == "migration":
        sys.exit("column `price` does not exist")
    time.sleep(release.MIGRATION_SECONDS)
    deadline = time.monotonic() + DATABASE_WAIT_SECONDS
    while True:
        try:
            query(f"insert into migrations values ({release.NUMBER})")
            break
        except OSError as error:
            if "password" in str(error) or time.monotonic() > deadline:
                sys.exit(f"database: {error}")
            time.sleep(0.5)
    release.record("migrations")


def worker() -> None:
    release.require_valid_key()
    if release.DEFECT == "worker":
        sys.exit("cannot import the module `mailer`")
    while True:
        release.record("worker")
        time.sleep(1)


def report() -> None:
    release.record("slots", slot=os.environ["NARUN_JOB_SCHEDULED_TIME"])


{"build": build, "migrate": migrate, "worker": worker, "report": report}[sys.argv[1]]()
