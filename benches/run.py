"""Runs sections of the benchmarks, each in its own namespaces and cgroups, and then renders the page."""

import argparse
import hashlib
import importlib.util
import json
import os
import platform
import re
import resource
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

import render
from host import Cgroups, output

ROOT = Path(__file__).resolve().parent.parent
# The files of all sections stay until the end. On a disk that is nearly full, nodes stop queueing logs for export.
FREE_GIB_MIN = 25


@dataclass(frozen=True)
class Section:
    # The usual duration on two cores.
    seconds: int
    # Programs and Python modules.
    needs: str = ""

    def timeout(self) -> int:
        return 2 * self.seconds + 40


# The files of sections/, the most important first.
SECTIONS = {
    "schedules": Section(85, "apscheduler"),
    "jobs": Section(45, "tsp"),
    "gossip": Section(350, "serf"),
    "transfers": Section(40, "curl nft nginx tc"),
    "nomad": Section(150, "nomad"),
    "failover": Section(50),
    "restart": Section(520),
    "ui": Section(35, "chromium node playwright-core"),
    "snapshots": Section(150, "restic"),
    "freeze": Section(60, "b3sum pgbench"),
    "logs": Section(50),
    "notifications": Section(20),
    "upgrade": Section(80, "nginx"),
    "traffic": Section(160, "caddy curl h2load haproxy nft nginx openssl"),
    "starts": Section(10, "bwrap cbor2 runc"),
    "instances": Section(15, "s6-svscan"),
    "folders": Section(15, "rsync"),
    "api": Section(30),
    "updates": Section(40, "curl h2load nft nginx"),
    "routes": Section(130, "caddy curl h2load nft nginx"),
    "images": Section(65, "busybox docker-registry nft skopeo tc umoci"),
    # These results do not depend on the machine's load.
    "outage": Section(75),
    "quiet": Section(1_950, "h2load nft"),
    "growth": Section(500),
    "simulator": Section(30),
}

APT = "apt-get install --no-install-recommends "
CONDA = "micromamba create -c conda-forge --no-deps -p target/"
PIP = "/usr/bin/python3 -m pip install --target target/bench-python "
# How to install each program or module, unless a Debian package has its name.
PACKAGES = {
    "apscheduler": PIP + "apscheduler",
    "busybox": APT + "busybox-static",
    "bwrap": APT + "bubblewrap",
    "cbor2": PIP + "cbor2",
    "cc": APT + "gcc libc6-dev",
    "h2load": APT + "nghttp2-client",
    "ip": APT + "iproute2",
    "nft": APT + "nftables",
    "nginx": APT + "nginx-light",
    "node": APT + "nodejs npm",
    "nomad": CONDA + "nomad nomad",
    "pgbench": APT + "postgresql",
    "playwright-core": "npm ci --prefix tests/page",
    "restic": CONDA + "restic restic",
    "s6-svscan": APT + "s6",
    "tc": APT + "iproute2",
    "tsp": APT + "task-spooler",
}

# Runs as the first process of the new namespaces. All other processes end with it, and it reaps the orphans. The names
# of further network namespaces are in its private /run.
ENTER = 'ip link set lo up && mount -t tmpfs none /run && mkdir /run/netns && {mounts} && "$@"; exit $?'
NAMESPACES = ["unshare", "--cgroup", "--mount", "--net", "--pid", "--mount-proc", "--fork", "--kill-child"]


def is_installed(need: str) -> bool:
    if need == "pgbench":
        return any(Path("/usr/lib/postgresql").glob("*/bin/pgbench"))
    if need == "playwright-core":
        return (ROOT / "tests/page/node_modules" / need).exists()
    return bool(importlib.util.find_spec(need) if PIP in PACKAGES.get(need, "") else shutil.which(need))


def require(names: list[str]) -> None:
    needs = {"cc", "ip"}.union(*(SECTIONS[name].needs.split() for name in names))
    if missing := [f"  {need}: {PACKAGES.get(need, APT + need)}" for need in sorted(needs) if not is_installed(need)]:
        sys.exit("\n".join(["the benchmarks need programs that are not installed:", *missing]))
    if os.geteuid() != 0:
        sys.exit("the benchmarks need root, for namespaces and cgroups")


def binary(target: Path) -> Path:
    if named := os.environ.get("NARUN"):
        return Path(named)
    subprocess.run(["cargo", "build", "--profile", "dist", "--locked"], check=True)
    return target / "dist/narun"


def simulator() -> str:
    """The path of the simulator's test program, or nothing. A run with a given binary compiles no Rust."""
    if os.environ.get("NETSIM") or os.environ.get("NARUN"):
        return os.environ.get("NETSIM", "")
    built = output("scripts/test.sh", "-O", "--test", "netsim", "--no-run", "--message-format", "json")
    messages = map(json.loads, built.splitlines())
    return str(next(it["executable"] for it in messages if it.get("executable") and it["target"]["name"] == "netsim"))


def describe(narun: Path) -> dict[str, str]:
    """The first row of each section's results. `narun` is on the file system that the nodes use."""
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    file_system = output("findmnt", "--noheadings", "--output", "FSTYPE", "--target", narun).split()[-1]
    cpu = re.sub(r"\((R|TM)\)| Processor| CPU", "", model[1]) if model else platform.machine()
    kernel = platform.release().split("-")[0]
    return {
        "binary": hashlib.sha256(narun.read_bytes()).hexdigest(),
        "version": output(narun, "--version").strip(),
        "commit": output("git", "rev-parse", "--short", "HEAD").strip(),
        "machine": f"{os.cpu_count()} cores ({cpu}), {memory:.0f} GiB of memory, {file_system} and Linux {kernel}",
    }


def run(name: str, folder: Path, environment: dict[str, str]) -> str:
    """Runs a section in `folder`, and returns its outcome."""
    folder.mkdir()
    os.sync()
    with Cgroups(f"{folder.parent.name}-{name}") as cgroups:
        command = [*NAMESPACES, "sh", "-c", ENTER.format(mounts=cgroups.mounts()), "sh", sys.executable, "-m"]
        process = subprocess.Popen(
            [*command, f"sections.{name}"],
            cwd=folder,
            env=environment | {"HOME": str(folder), "TMPDIR": str(folder)},
            stdin=subprocess.DEVNULL,
            preexec_fn=cgroups.enter,  # noqa: PLW1509 (this process has no threads)
            start_new_session=True,
        )
        try:
            return "FAILED" if process.wait(SECTIONS[name].timeout()) else "ok"
        except subprocess.TimeoutExpired:
            return "TIMED OUT"
        finally:
            process.kill()
            process.wait()


def measure(names: list[str], narun: Path, scratch: Path, results: Path, is_smoke: bool) -> dict[str, str]:
    """Returns the outcome of each section that has started. SIGINT and SIGTERM skip the remaining sections."""
    scratch.chmod(0o755)
    # A build that finishes during the run must not change the binary.
    shutil.copy(narun, scratch / "narun")
    for program in ("stamp", "floor"):
        output("cc", "-O2", "-static", "-o", scratch / program, ROOT / f"benches/programs/{program}.c")
    context = describe(scratch / "narun") | {"profile": os.environ.get("PROFILE") or narun.parent.name}
    for name, found in render.contexts(results).items():
        if name not in names and not render.is_same_run(found, context):
            sys.exit(f"{results} has results of another binary or machine; run all sections, or remove the directory")
    environment = {key: value for key, value in os.environ.items() if key == "PATH" or key.startswith("PYTHON")}
    environment |= {"BENCH_PROGRAMS": str(scratch), "BENCH_SMOKE": "1" if is_smoke else ""}
    environment |= {"NETSIM": simulator()} if "simulator" in names else {}
    outcomes = {}
    try:
        for name in names:
            print(f"==> {name}", flush=True)
            rows, began = results / f"{name}.jsonl", time.monotonic()
            rows.write_text(json.dumps(context) + "\n")
            outcomes[name] = "INTERRUPTED"
            outcome = run(name, scratch / name, environment | {"BENCH_ROWS": str(rows)})
            outcomes[name] = f"{outcome}, {time.monotonic() - began:.0f} s"
            print(f"==> {name}: {outcomes[name]}", flush=True)
    except KeyboardInterrupt:
        print("interrupted", file=sys.stderr)
    return outcomes


def interrupt(*_: object) -> None:
    """Interrupts only once, so that a second signal cannot stop the cleanup."""
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)
    raise KeyboardInterrupt


def main() -> int:
    parser = argparse.ArgumentParser(prog="benches/all.sh", description=__doc__)
    parser.add_argument("sections", nargs="*", metavar="SECTION", help=f"default: {' '.join(SECTIONS)}")
    parser.add_argument("--smoke", action="store_true", help="use tiny sizes, and write the page to target/bench-smoke")
    parser.add_argument("--render", action="store_true", help="only write the page, from the results in target/bench")
    parser.add_argument("--check", action="store_true", help="only check that the peers are installed")
    parser.add_argument("--target", type=Path, required=True, help=argparse.SUPPRESS)
    options = parser.parse_args()
    names = options.sections or list(SECTIONS)
    if unknown := [name for name in names if name not in SECTIONS]:
        parser.error(f"unknown section `{unknown[0]}`; expected one of {', '.join(SECTIONS)}")
    results = options.target / ("bench-smoke" if options.smoke else "bench")
    page = (results if options.smoke else ROOT / "docs/reference") / "benchmarks.md"
    if options.render:
        return 0 if render.write(results, page) else 1
    require(names)
    if options.check:
        return 0

    narun = binary(options.target)
    if not options.smoke and shutil.disk_usage(tempfile.gettempdir()).free < FREE_GIB_MIN << 30:
        sys.exit(f"the benchmarks need {FREE_GIB_MIN} GiB in {tempfile.gettempdir()}; free some space, or set TMPDIR")
    results.mkdir(parents=True, exist_ok=True)
    for stale in [] if options.sections else results.glob("*.jsonl"):
        stale.unlink()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    os.umask(0o022)
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, interrupt)
    # Files are removed only at the end, because a virtual disk can stall for seconds after large files are removed.
    with tempfile.TemporaryDirectory(prefix="narun-bench-") as scratch:
        outcomes = measure(names, narun, Path(scratch), results, options.smoke)
        for name in names:
            print(f"{name:14} {outcomes.get(name, 'SKIPPED')}")
        render.write(results, page)
    return 0 if all(outcomes.get(name, "").startswith("ok") for name in names) else 1


if __name__ == "__main__":
    sys.exit(main())
