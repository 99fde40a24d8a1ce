"""What a program knows about its own release. The test writes `release.json` into each checkout."""

import json
import os
import sys
import time
from pathlib import Path

_release = json.loads(Path("release.json").read_text())
NUMBER: int = _release["number"]
DEFECT: str | None = _release["defect"]
MIGRATION_SECONDS: int = _release["migration_seconds"]
ASSET_BYTES: int = _release["asset_bytes"]


def identity() -> dict[str, object]:
    return {
        "release": NUMBER,
        "key": os.environ["API_KEY"],
        "part": os.environ["NARUN_APP_NAME"],
        "instance": os.environ["NARUN_INSTANCE_ID"],
        "node": os.environ["NARUN_NODE_ID"],
    }


def require_valid_key() -> None:
    if not os.environ["API_KEY"].startswith("valid-"):
        sys.exit("API_KEY is invalid")


def record(kind: str, **details: object) -> None:
    """Appends one line to the evidence of this kind, in a single write."""
    line = json.dumps({"time": time.time(), **identity(), **details})
    with Path(os.environ["EVIDENCE"], kind).open("a") as evidence:
        evidence.write(line + "\n")
