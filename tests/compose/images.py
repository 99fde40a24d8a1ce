"""Builds the images of the projects from a static busybox, in the format of `docker save`."""

import hashlib
import io
import json
import platform
import subprocess
import tarfile
from pathlib import Path

from . import programs

TOOLS = Path(__file__).with_name("tools")
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}

# The images `localhost/NAME:1`, which have the same layer.
CONFIGURATIONS: dict[str, dict[str, object]] = {
    "base": {},
    "volume": {"Volumes": {"/seed": {}, "/in/no/layer": {}}},
    "user": {"User": "app"},
    "configured": {
        "Env": ["PATH=/bin", "FROM_IMAGE=image", "OVERRIDDEN=image"],
        "WorkingDir": "/seed",
        "StopSignal": "SIGUSR2",
        "Entrypoint": ["env", "FROM_ENTRYPOINT=yes"],
    },
}

PASSWD = """\
root:x:0:0::/root:/bin/sh
app:x:1000:1001::/home/app:/bin/sh
grafana:x:472:0::/home/grafana:/bin/sh
"""
GROUP = """\
root:x:0:
wheel:x:10:root
audio:x:29:
staff:x:50:app,grafana
app:x:1001:
"""


class Archive:
    def __init__(self) -> None:
        self.buffer = io.BytesIO()
        self.tar = tarfile.TarFile(fileobj=self.buffer, mode="w")

    def file(self, path: str, content: bytes, mode: int = 0o644, owner: tuple[int, int] = (0, 0)) -> None:
        entry = self.entry(path, tarfile.REGTYPE, mode, owner)
        entry.size = len(content)
        self.tar.addfile(entry, io.BytesIO(content))

    def directory(self, path: str, mode: int = 0o755, owner: tuple[int, int] = (0, 0)) -> None:
        self.tar.addfile(self.entry(path, tarfile.DIRTYPE, mode, owner))

    def link(self, path: str, target: str) -> None:
        entry = self.entry(path, tarfile.SYMTYPE, 0o777, (0, 0))
        entry.linkname = target
        self.tar.addfile(entry)

    @staticmethod
    def entry(path: str, kind: bytes, mode: int, owner: tuple[int, int]) -> tarfile.TarInfo:
        entry = tarfile.TarInfo(path)
        entry.type, entry.mode = kind, mode
        entry.uid, entry.gid = owner
        return entry

    def finish(self) -> bytes:
        self.tar.close()
        return self.buffer.getvalue()


def build(directory: Path) -> list[Path]:
    """Writes one archive for each image."""
    layer = build_layer()
    paths = []
    for name, configuration in CONFIGURATIONS.items():
        defaults: dict[str, object] = {"Env": ["PATH=/bin"], "Cmd": ["idle"]}
        image = {
            "os": "linux",
            "architecture": ARCHITECTURES[platform.machine()],
            "config": defaults | configuration,
            "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
        }
        manifest = [{"Config": "config.json", "RepoTags": [f"localhost/{name}:1"], "Layers": ["layer.tar"]}]
        archive = Archive()
        archive.file("layer.tar", layer)
        archive.file("config.json", json.dumps(image).encode())
        archive.file("manifest.json", json.dumps(manifest).encode())
        paths.append(directory / f"{name}.tar")
        paths[-1].write_bytes(archive.finish())
    return paths


def build_layer() -> bytes:
    busybox = programs.find("busybox")
    layer = Archive()
    for path in ("bin", "etc", "root", "home"):
        layer.directory(path)
    layer.directory("tmp", 0o1777)
    layer.file("bin/busybox", busybox.read_bytes(), 0o755)
    for applet in subprocess.check_output([busybox, "--list"], text=True).split():
        if applet != "busybox":
            layer.link(f"bin/{applet}", "busybox")
    for tool in sorted(TOOLS.iterdir()):
        layer.file(f"bin/{tool.name}", tool.read_bytes(), 0o755)
    layer.file("etc/passwd", PASSWD.encode())
    layer.file("etc/group", GROUP.encode())
    # What a new volume is filled with.
    layer.directory("seed", 0o750, (1000, 1001))
    layer.file("seed/key", b"from the image\n", 0o600, (1000, 1001))
    layer.directory("seed/shared", 0o2775, (472, 50))
    layer.file("seed/shared/script", b"#!/bin/sh\n", 0o755, (0, 50))
    layer.link("seed/link", "key")
    layer.directory("empty", 0o700, (1000, 1001))
    return layer.finish()
