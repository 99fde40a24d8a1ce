#!/usr/bin/env python3
"""A container image on its way from a registry to many hosts. Bytes are counted by the kernel.

  images.py NARUN FOLDER ROUNDS PART...
"""

import contextlib
import gzip
import hashlib
import io
import json
import os
import shutil
import sys
import tarfile
import time
from collections.abc import Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent / "cron"))

from nodes import Cluster, GivenUp, Node, Star, until

from blobs import MIB, limited, listens, on_host, origin_sent, say, spread

HOSTS = 8
SIZE = 120 * MIB
CHANGE = 200 << 10
PORT = 5000
# The registry has a host of its own, after those of the nodes.
REGISTRY = f"{Star.address(HOSTS)}:{PORT}"
# This machine's files stand in for a distribution: they compress as well, and many are small.
SOURCES = [("/usr/bin", 0.35), ("/usr/lib/x86_64-linux-gnu", 0.35), ("/usr/share", 0.2), ("/usr/lib", 1.0)]
FILE_LEN_MAX = 4 * MIB


def host_files() -> dict[str, bytes]:
    """About SIZE bytes of files by their paths, with a static busybox."""
    files = {"busybox": Path(shutil.which("busybox") or "").read_bytes()}
    left = SIZE - len(files["busybox"])
    for source, share in SOURCES:
        until_left = max(left - int(SIZE * share), 0)
        for path in sorted(Path(source).rglob("*")):
            name = f"data{path}"
            is_wanted = left > until_left and name not in files and not path.is_symlink() and path.is_file()
            if is_wanted and path.stat().st_size <= FILE_LEN_MAX:
                files[name] = path.read_bytes()
                left -= len(files[name]) + 768
    return files


def layer(files: dict[str, bytes], mtime: int) -> bytes:
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w", format=tarfile.GNU_FORMAT) as writer:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode, entry.mtime = len(content), 0o755, mtime
            writer.addfile(entry, io.BytesIO(content))
    return archive.getvalue()


def push(folder: Path, tag: str, tar: bytes) -> int:
    """Pushes an image of one layer. Returns its compressed size."""
    layout = folder / "layout"
    (layout / "blobs/sha256").mkdir(parents=True)

    def stored(kind: str, content: bytes) -> dict[str, object]:
        digits = hashlib.sha256(content).hexdigest()
        (layout / "blobs/sha256" / digits).write_bytes(content)
        return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": f"sha256:{digits}", "size": len(content)}

    packed = gzip.compress(tar, 6)
    config = {"os": "linux", "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine],
              "config": {"Cmd": ["/busybox", "sleep", "3600"]},
              "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(tar).hexdigest()}"]}}
    manifest = {"schemaVersion": 2, "config": stored("config.v1+json", json.dumps(config).encode()),
                "layers": [stored("layer.v1.tar+gzip", packed)]}
    index = {"schemaVersion": 2, "manifests": [stored("manifest.v1+json", json.dumps(manifest).encode())]}
    (layout / "index.json").write_text(json.dumps(index))
    (layout / "oci-layout").write_text('{"imageLayoutVersion": "1.0.0"}')
    with on_host(HOSTS, "skopeo", "copy", "--insecure-policy", "--dest-tls-verify=false", f"oci:{layout}",
                 f"docker://{REGISTRY}/app:{tag}") as skopeo:
        if skopeo.wait():
            raise GivenUp("the push has failed")
    shutil.rmtree(layout)
    return len(packed)


@contextlib.contextmanager
def registry(folder: Path) -> Iterator[None]:
    config = {"version": "0.1", "storage": {"filesystem": {"rootdirectory": str(folder / "registry")}},
              "http": {"addr": REGISTRY}}
    (folder / "registry.yaml").write_text(json.dumps(config))
    with on_host(HOSTS, "docker-registry", "serve", folder / "registry.yaml") as server:
        until("the registry listens", lambda: listens(server, PORT))
        yield


@contextlib.contextmanager
def cluster(binary: str, folder: Path, count: int, star: Star) -> Iterator[list[Node]]:
    with Cluster(binary, folder / "nodes", count, star, options=("--http", "off")) as running:
        until("the ledger has a leader", running.leader)
        running.nodes[0].ask("POST", "/v1/secrets", {"name": f"registry:{REGISTRY}", "value": '{"plain_http": true}'})
        yield running.nodes
    shutil.rmtree(folder / "nodes")


def deploy(nodes: list[Node], tag: str) -> dict[str, float]:
    """Times count from the request, until the first node has pulled and until all instances are ready."""
    spec = {"name": "app", "tag": tag, "image": f"{REGISTRY}/app:{tag}", "network": "host", "stopSignal": "KILL",
            "nodes": [{"name": "all"}]}
    os.sync()
    sent, began = origin_sent(), time.monotonic()
    revision = nodes[0].ask("POST", "/v1/services", {"spec": json.dumps(spec), "images": []})["revision"]
    pulled = time.monotonic()

    def is_ready() -> bool:
        instances = nodes[0].ask("GET", "/v1/services/app")["instances"]
        return len([one for one in instances if one["ready"] and one["revision"] == revision]) == len(nodes)

    until("all instances are ready", is_ready)
    return {"seconds": time.monotonic() - began, "pull_seconds": pulled - began, "sent": origin_sent() - sent}


def pull_everywhere(folder: Path) -> float:
    """Each host downloads the image and unpacks it. Nothing is started."""
    script = ('skopeo copy --insecure-policy --src-tls-verify=false "docker://$1/app:1" "oci:$2/image:1" && '
              'umoci raw unpack --image "$2/image:1" "$2/root"')
    places = [folder / "pulls" / str(number) for number in range(HOSTS)]
    for place in places:
        place.mkdir(parents=True)
    os.sync()
    with contextlib.ExitStack() as stack:
        began = time.monotonic()
        pulls = [stack.enter_context(on_host(number, "sh", "-c", script, "sh", REGISTRY, place))
                 for number, place in enumerate(places)]
        if {pull.wait() for pull in pulls} != {0}:
            raise GivenUp("a pull has failed")
        seconds = time.monotonic() - began
    shutil.rmtree(folder / "pulls")
    return seconds


def main() -> None:
    binary, root, rounds, *wanted = sys.argv[1:]
    folder, star, files = Path(root), limited(HOSTS + 1), host_files()
    parts, first = wanted or ["spread", "registry", "delta"], layer(files, 1)
    with registry(folder):
        say("the image", files=len(files), mib=round(len(first) / MIB, 1),
            gzip_mib=round(push(folder, "1", first) / MIB, 1))
        if "spread" in parts:
            taken = []
            for _ in range(int(rounds)):
                with cluster(binary, folder, HOSTS, star) as nodes:
                    taken.append(deploy(nodes, "1"))
            say("an image runs on all", nodes=HOSTS,
                **{key: spread([one[key] for one in taken]) for key in ("seconds", "pull_seconds")})
        if "registry" in parts:
            say("an image is unpacked on all", peer="docker-registry, skopeo and umoci", nodes=HOSTS,
                seconds=spread([pull_everywhere(folder) for _ in range(int(rounds))]))
        if "delta" in parts:
            middle = list(files)[len(files) // 2]
            with cluster(binary, folder, 2, star) as nodes:
                deploy(nodes, "1")
                for tag, mtime in [("2", 1), ("3", 2)]:
                    push(folder, tag, layer(files | {middle: os.urandom(CHANGE)}, mtime))
                    sent = deploy(nodes, tag)["sent"]
                    say("200 KiB changed", file_times_changed=mtime > 1, mib_between_nodes=round(sent / MIB, 2),
                        percent_of_layer=round(sent / len(first) * 100, 1))


if __name__ == "__main__":
    main()
