"""A container image on its way from a registry to hosts with limited links, beside a pull by every host."""

import gzip
import hashlib
import io
import json
import os
import shutil
import tarfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import network
from host import background, listens, output, until
from nodes import Cluster
from results import NARUN, record, record_version, run_parts, size

HOSTS = size(8, 2)
LENGTH = size(120, 5) << 20
PORT = 5000
# The registry has its own host, after those of the nodes.
REGISTRY = f"{network.address(HOSTS)}:{PORT}"
# This machine's files stand in for a distribution: they compress as well, and many are small.
SHARES = {"/usr/bin": 0.35, "/usr/lib": 0.45, "/usr/share": 0.2}
FILE_LEN_MAX = 4 << 20


def files_below(top: str, length: float) -> Iterator[Path]:
    for folder, subfolders, names in os.walk(top):
        subfolders.sort()
        for path in (Path(folder, name) for name in sorted(names)):
            if not path.is_symlink() and path.is_file() and path.stat().st_size <= FILE_LEN_MAX:
                yield path
                length -= path.stat().st_size + tarfile.BLOCKSIZE
                if length <= 0:
                    return


def layer() -> bytes:
    files = {f"data{path}": path for top, share in SHARES.items() for path in files_below(top, LENGTH * share)}
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w", format=tarfile.GNU_FORMAT) as writer:
        for name, path in {"busybox": Path(shutil.which("busybox") or ""), **files}.items():
            entry, content = tarfile.TarInfo(name), path.read_bytes()
            entry.size, entry.mode = len(content), 0o755
            writer.addfile(entry, io.BytesIO(content))
    return archive.getvalue()


def push(tar: bytes) -> None:
    blobs = Path("layout/blobs/sha256")
    blobs.mkdir(parents=True)

    def stored(kind: str, content: bytes) -> dict[str, object]:
        digits = hashlib.sha256(content).hexdigest()
        (blobs / digits).write_bytes(content)
        return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": f"sha256:{digits}", "size": len(content)}

    config = {
        "os": "linux",
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine],
        "config": {"Cmd": ["/busybox", "sleep", "3600"]},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(tar).hexdigest()}"]},
    }
    manifest = {
        "schemaVersion": 2,
        "config": stored("config.v1+json", json.dumps(config).encode()),
        "layers": [stored("layer.v1.tar+gzip", gzip.compress(tar, 4))],
    }
    index = {"schemaVersion": 2, "manifests": [stored("manifest.v1+json", json.dumps(manifest).encode())]}
    Path("layout/index.json").write_text(json.dumps(index))
    Path("layout/oci-layout").write_text('{"imageLayoutVersion": "1.0.0"}')
    copy = ["skopeo", "copy", "--insecure-policy", "--dest-tls-verify=false"]
    output(*network.on(HOSTS), *copy, "oci:layout", f"docker://{REGISTRY}/app:1")


def narun() -> None:
    spec = {"name": "app", "tag": "v1", "image": f"{REGISTRY}/app:1", "network": "host", "stopSignal": "KILL"}
    with Cluster(NARUN, "nodes", HOSTS, on_hosts=True) as cluster:
        node = cluster.first
        node.call("POST", "/v1/secrets", {"name": f"registry:{REGISTRY}", "value": '{"plain_http": true}'})
        os.sync()
        began = time.monotonic()
        node.call("POST", "/v1/services", {"spec": json.dumps({**spec, "nodes": [{"name": "all"}]}), "images": []})

        def ready() -> int:
            return sum(instance["ready"] for instance in node.get("/v1/services/app")["instances"])

        until("all instances are ready", lambda: ready() == HOSTS, every=0.05)
        record("images.spread", time.monotonic() - began, "s")


def pull(host: int) -> None:
    """Downloads the image and unpacks it. Nothing is started."""
    copy = ["skopeo", "copy", "--insecure-policy", "--src-tls-verify=false"]
    output(*network.on(host), *copy, f"docker://{REGISTRY}/app:1", f"oci:image-{host}:1")
    output("umoci", "raw", "unpack", "--image", f"image-{host}:1", f"root-{host}")


def pulls() -> None:
    record_version("skopeo", "skopeo", "--version")
    os.sync()
    began = time.monotonic()
    with ThreadPoolExecutor(HOSTS) as pool:
        list(pool.map(pull, range(HOSTS)))
    record("images.spread", time.monotonic() - began, "s", "skopeo and umoci")


def main() -> None:
    network.create(HOSTS + 1, is_limited=True)
    storage = {"filesystem": {"rootdirectory": str(Path("registry").resolve())}}
    Path("registry.yaml").write_text(json.dumps({"version": "0.1", "storage": storage, "http": {"addr": REGISTRY}}))
    with background(*network.on(HOSTS), "docker-registry", "serve", "registry.yaml") as registry:
        until("the registry listens", lambda: listens(registry.pid, PORT))
        push(layer())
        run_parts(narun, pulls)


if __name__ == "__main__":
    main()
