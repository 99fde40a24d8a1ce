#!/usr/bin/env python3
"""Compares how `narun up --print` and `docker-compose config` read the Compose projects below a folder.

    scripts/compare-compose.py FOLDER [--narun PROGRAM] [--oracle PROGRAM]

A project agrees if each key of the oracle's result has the same meaning in narun's app file, or is named in narun's
messages. Neither program contacts a node, a daemon or a registry. Needs PyYAML. Exits with 1 if a project differs.
"""

import argparse
import json
import math
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import yaml

NAMES = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
SECONDS = {"h": 3600, "m": 60, "s": 1, "ms": 0.001}
# Keys that need no counterpart: all ports of an app are reachable by name, and profiles only select services.
WITHOUT_EFFECT = ("expose", "profiles")

Json = dict[str, Any]


def unescaped(value: Any) -> Any:
    """The oracle prints a Compose file again, in which `$` is `$$`."""
    if isinstance(value, str):
        return value.replace("$$", "$")
    if isinstance(value, list):
        return [unescaped(entry) for entry in value]
    if isinstance(value, dict):
        return {unescaped(key): unescaped(entry) for key, entry in value.items()}
    return value


def seconds(text: str) -> int:
    return math.ceil(sum(float(count) * SECONDS[unit] for count, unit in re.findall(r"([\d.]+)(ms|h|m|s)", text)))


def mebibytes(size: str | int) -> int:
    return math.ceil(int(size) / 2**20)


def part_name(name: str) -> str:
    return name.lower().strip("._-")


class Service:
    """One service as the oracle reads it, and its part. Each comparison removes the keys that it covers."""

    def __init__(self, name: str, project: Json, app: Json, folder: Path) -> None:
        self.name, self.project, self.app, self.folder = name, project, app, folder
        self.left: Json = dict(project["services"][name])
        self.part: Json = app["services"].get(part_name(name), {})
        # The keys that differ, each with both readings.
        self.differences: list[tuple[str, str]] = []

    def same(self, key: str, theirs: object, ours: object) -> None:
        if theirs != ours:
            self.differences.append((key, f"Compose reads {theirs!r}, narun {ours!r}"))

    def local(self, path: str) -> str:
        return os.path.normpath(self.folder / path)

    def compare(self) -> None:
        self.program()
        self.supervision()
        self.limits()
        self.network()
        self.storage()
        for key in self.left:
            if key not in WITHOUT_EFFECT and not key.startswith("x-"):
                self.differences.append((key, "narun neither converts nor names it"))

    def program(self) -> None:
        left, part = self.left, self.part
        if "image" in left:
            self.same("image", left.pop("image"), part.get("image"))
        theirs, ours = left.pop("build", {}), part.get("buildImage", {})
        self.same("build", theirs.get("context"), self.local(ours["context"]) if ours else None)
        self.same("build", theirs.get("dockerfile", "Dockerfile"), ours.get("dockerfile", "Dockerfile"))
        self.same("build", [theirs.get("target"), theirs.get("args")], [ours.get("target"), ours.get("args")])
        entrypoint, command = left.pop("entrypoint", None), left.pop("command", None) or None
        expected = [command, None] if entrypoint == [] else [entrypoint, command]
        self.same("command", expected, [part.get("command"), part.get("args")])
        variables = {name: value for name, value in left.pop("environment", {}).items() if value is not None}
        self.same("environment", variables, part.get("env", {}))
        self.same("user", left.pop("user", ""), ":".join(part[key] for key in ("user", "group") if key in part))
        plain = {"working_dir": "workingDirectory", "read_only": "readOnlyRoot", "init": "init", "hostname": "hostname"}
        plain |= {"tty": "tty", "stdin_open": "openStdin", "group_add": "extraGroups", "sysctls": "sysctls"}
        plain |= {"dns": "dns", "dns_search": "dnsSearch", "dns_opt": "dnsOptions"}
        for key, field in plain.items():
            self.same(key, left.pop(key, None), part.get(field))
        options = {option.replace("=", ":").removesuffix(":true") for option in left.pop("security_opt", [])}
        self.same("security_opt", "no-new-privileges" in options, part.get("noNewPrivileges", False))
        self.same("security_opt", "seccomp:unconfined" not in options, part.get("seccomp", True))
        kept = set(part.get("capabilities", []))
        added, dropped = (
            {name.upper().removeprefix("CAP_") for name in left.pop(key, [])} for key in ("cap_add", "cap_drop")
        )
        if "capabilities" in part or added - {"CHOWN", "SETGID", "SETUID", "NET_BIND_SERVICE"} or dropped - {"MKNOD"}:
            unwanted = kept - added if "ALL" in dropped else kept & dropped
            self.same("cap_add", [added, set()], [kept & added, unwanted])

    def supervision(self) -> None:
        left, part = self.left, self.part
        awaited = [service.get("depends_on", {}).get(self.name, {}) for service in self.project["services"].values()]
        policy = "always" if left.pop("restart", "no") in ("always", "unless-stopped") else "on-failure"
        runs_once = any(entry.get("condition") == "service_completed_successfully" for entry in awaited)
        self.same("restart", "never" if runs_once else policy, part.get("restart"))
        needed = {part_name(name) for name in left.pop("depends_on", {}) if name in self.project["services"]}
        self.same("depends_on", needed, set(part.get("dependsOn", [])))
        self.same("stop_signal", left.pop("stop_signal", None), part.get("stopSignal"))
        self.same("stop_grace_period", seconds(left.pop("stop_grace_period", "10s")), part.get("stopGraceSeconds", 10))
        check, health = left.pop("healthcheck", {}), part.get("health", {})
        kind, *words = ["NONE"] if check.get("disable") else check.get("test", [None])
        self.same("healthcheck", kind != "NONE", part.get("imageHealth", True))
        command = {"CMD": words, "CMD-SHELL": ["/bin/sh", "-c", *words]}.get(kind or "")
        self.same("healthcheck", command, health.get("exec", {}).get("command"))
        if command:
            defaults = {"interval": "30s", "timeout": "30s", "start_period": "0s"}
            timing = [seconds(check.get(key, default)) for key, default in defaults.items()]
            ours = [health.get(field, 0) for field in ("intervalSeconds", "timeoutSeconds", "startSeconds")]
            self.same("healthcheck", [*timing, check.get("retries", 3)], [*ours, health.get("retries", 3)])

    def limits(self) -> None:
        left, part = self.left, self.part
        deploy = left.pop("deploy", {})
        limits = deploy.get("resources", {}).get("limits", {})
        replicas = part.get("replicas", part.get("nodes", [{}])[0].get("replicas", 1))
        self.same("deploy.replicas", deploy.get("replicas", left.pop("scale", 1)), replicas)
        self.same("mem_limit", mebibytes(limits.get("memory", left.pop("mem_limit", 0))), part.get("memoryMaxMB", 0))
        self.same("cpus", float(limits.get("cpus", left.pop("cpus", 0))), part.get("cpuCores", 0))
        self.same("pids_limit", limits.get("pids", left.pop("pids_limit", None)), part.get("pidsMax"))
        self.same("shm_size", mebibytes(left.pop("shm_size", 0)), part.get("shmMB", 0))
        for name, limit in left.pop("ulimits", {}).items():
            theirs = {"soft": 0, "hard": 0} | limit if isinstance(limit, dict) else {"soft": limit, "hard": limit}
            both = dict.fromkeys(theirs, part.get("openFilesMax"))
            self.same("ulimits", theirs, part.get("ulimits", {}).get(name, both))
        others = [key for key, value in deploy.items() if value and key not in ("replicas", "resources")]
        left.update({f"deploy.{key}": None for key in others})

    def network(self) -> None:
        left, part = self.left, self.part
        theirs = [
            (port.get("host_ip"), port.get("published", "0"), port["target"], port["protocol"])
            for port in left.pop("ports", [])
        ]
        ours = [
            (port.get("address"), str(port.get("port", 0)), port["target"], port.get("protocol", "tcp"))
            for port in part.get("ports", [])
        ]
        mode = left.pop("network_mode", None)
        is_internal = [self.project["networks"][name].get("internal") for name in left.get("networks", {})]
        mode = "internal" if is_internal and all(is_internal) else None if mode == "bridge" else mode
        self.same("network_mode", mode, "none" if part.get("nonet") else part.get("network"))
        self.same("ports", theirs if mode is None else [], ours)
        hosts = dict(entry.split("=", 1) for entry in left.pop("extra_hosts", []))
        self.same("extra_hosts", hosts, part.get("extraHosts", {}))
        names = {self.name, left.pop("container_name", self.name)}
        left.pop("links", None)
        links = [link for service in self.project["services"].values() for link in service.get("links", [])]
        names |= {link.split(":")[-1] for link in links if link.split(":")[0] == self.name}
        networks = left.pop("networks", {})
        for network, settings in networks.items():
            names |= set((settings or {}).get("aliases", []))
            left.update({f"networks.{network}.{key}": None for key in settings or {} if key != "aliases"})
        if networks:
            known = {part_name(self.name), *part.get("aliases", [])}
            self.same("container_name", set(), {name.lower() for name in names} - known)

    def storage(self) -> None:
        left, part = self.left, self.part
        volumes = [*part.get("volumes", []), *part.get("sharedVolumes", []), *part.get("externalVolumes", [])]
        ours: Json = {entry["path"]: ("volume", entry["name"], entry.get("readOnly", False)) for entry in volumes}
        ours |= {entry["path"]: ("tmpfs",) for entry in part.get("tmpfs", [])}
        ours |= {entry["path"]: ("stored", *entry["source"].values()) for entry in part.get("mounts", [])}
        for entry in part.get("hostMounts", []):
            ours[entry["path"]] = ("bind", os.path.normpath(entry["source"]), entry.get("readOnly", False))
        for entry in part.get("files", []):
            source, target = (entry["path"] if isinstance(entry, dict) else entry).rsplit(":", 1)
            ours[target] = ("bind", self.local(source), ours.get(target, (True,))[-1])
        devices = [(entry["source"], entry["path"]) for entry in part.get("devices", [])]
        self.same("devices", [(entry["source"], entry["target"]) for entry in left.pop("devices", [])], devices)
        for at, volume in enumerate(left.pop("volumes", [])):
            expected: tuple[object, ...] = ("tmpfs",)
            found = ours.pop(os.path.normpath(volume["target"]), ("missing", ""))
            if volume["type"] == "bind":
                expected = ("bind", os.path.normpath(volume["source"]), volume.get("read_only", False))
            elif volume["type"] == "volume":
                declared = self.project.get("volumes", {}).get(volume.get("source"), {})
                name = declared["name"] if declared.get("external") else part_name(volume.get("source", found[1]))
                expected = ("volume", name, volume.get("read_only", False))
                if device := declared.get("driver_opts", {}).get("device"):
                    expected = ("bind", self.local(device), expected[-1])
            # A note may explain that a writable mount has become a copy, but it must be a copy of the same path.
            is_explicable = found[:2] == expected[:2] or found[0] in ("volume", "tmpfs") and expected[0] == "bind"
            self.same(f"volumes[{at}]" if is_explicable else f"volumes[{at}] (source)", expected, found)
        for entry in left.pop("tmpfs", []):
            self.same("tmpfs", ("tmpfs",), ours.pop(entry.split(":")[0], None))
        for section, folder in (("secrets", "/run/secrets"), ("configs", "/")):
            for entry in left.pop(section, []):
                name, declared = entry["source"], self.project[section][entry["source"]]
                if declared.get("external"):
                    expected = ("stored", declared["name"])
                elif section == "configs" and "file" in declared:
                    expected = ("bind", declared["file"], True)
                else:
                    expected = ("stored", f"{self.app['name']}.{'config.' if section == 'configs' else ''}{name}")
                self.same(section, expected, ours.pop(os.path.join(folder, entry.get("target", name)), None))
        self.same("volumes (further)", {}, ours)


def run(words: list[str], folder: Path) -> subprocess.CompletedProcess[str]:
    # Both programs see the same variables, and the oracle has no daemon to talk to.
    variables = {"HOME": "/nonexistent", "DOCKER_HOST": "unix:///nonexistent", "OUTER": "sh"}
    variables["PATH"] = os.environ["PATH"]
    return subprocess.run(words, cwd=folder, env=variables, capture_output=True, text=True, check=False)


def verdict(folder: Path, narun: str, oracle: str) -> tuple[str, list[str]]:
    """Whether a project is `deployable`, has keys that are `refused`, or is `different`, and the details."""
    theirs, ours = run([oracle, "config", "--format", "json"], folder), run([narun, "up", "--print"], folder)
    if theirs.returncode != 0:
        return ("invalid", []) if ours.returncode != 0 else ("different", [f"only Compose fails: {theirs.stderr}"])
    if not ours.stdout:
        return "different", [f"only narun fails: {ours.stderr}"]
    project, app = unescaped(json.loads(theirs.stdout)), yaml.safe_load(ours.stdout)
    differences = []
    if (project["name"], sorted(map(part_name, project["services"]))) != (app["name"], sorted(app["services"])):
        differences.append(f"Compose reads {project['name']} {list(project['services'])}, narun {app}")
    for name in project["services"]:
        service = Service(name, project, app, folder)
        service.compare()
        # A note explains a mount or a key that is not compared. Other differences need a refusal.
        for key, text in service.differences:
            is_noted = re.fullmatch(r"volumes\[\d+\]", key) or key in service.left
            starts = [f"{start} `services.{name}.{key}" for start in ([" ", "note:"] if is_noted else [" "])]
            if not any(line.startswith(start) for line in ours.stderr.splitlines() for start in starts):
                differences.append(f"{name}.{key}: {text}")
    if differences:
        return "different", differences
    return ("refused", re.findall(r"^  (`.*)", ours.stderr, re.MULTILINE)) if ours.returncode else ("deployable", [])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--narun", default="narun")
    parser.add_argument("--oracle", default="docker-compose")
    options = parser.parse_args()
    top = options.folder.resolve()
    folders = {file.parent for name in NAMES for file in top.rglob(name)}
    counts = dict.fromkeys(("deployable", "refused", "invalid", "different"), 0)
    programs = [os.path.abspath(name) if "/" in name else name for name in (options.narun, options.oracle)]
    for folder in sorted(folder for folder in folders if not any(parent in folders for parent in folder.parents)):
        result, details = verdict(folder, *programs)
        counts[result] += 1
        print(f"{result:<10} {folder.relative_to(top)}", *details, sep="\n    ")
    total = sum(counts.values())
    print(f"{total - counts['different']} of {total} agree:", ", ".join(f"{n} {word}" for word, n in counts.items()))
    return 1 if counts["different"] or not total else 0


if __name__ == "__main__":
    sys.exit(main())
