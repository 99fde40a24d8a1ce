#!/usr/bin/env python3
"""Checks the rules of the workspace that the compiler cannot: layers, unused dependencies, purity and comment width."""

import re
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
COMMENT_COLUMNS_MAX = 120

# What pure code must not use. clippy.toml covers what clippy can find by type; this adds whole modules and syntax.
IMPURE = re.compile(
    r"\btokio::(?!time::Instant\b)|\.await\b|\basync fn\b|\blibc::|\bnix::(?!errno\b)"
    r"|\bstd::(fs|process|thread|env|os::(fd|linux|unix::(fs|net|process|thread)))\b"
    r"|\b(Tcp|Udp|Unix)(Stream|Listener|Socket|Datagram)\b"
    r"|\bInstant::now\b|\bSystem(Time|Clock)\b|\b(Utc|Local)::now\b"
    r"|\brand::(rng|random|random_range|make_rng)\b|\b(thread_rng|getrandom|OsRng|ThreadRng)\b"
    r"|\b(HashMap|HashSet|Mutex|RwLock|Condvar)\b"
)
# "Pure, except for ..." makes no claim about the whole file.
PURE_HEADER = re.compile(r"\bPure(?:[.:;]|, plain data)")
PURE_MODULE = re.compile(r"#\[cfg_attr\(not\(test\), deny\(clippy::disallowed.*\n(?:pub\S* )?mod (\w+);")
PURE_CRATE = "#![cfg_attr(not(test), deny(clippy::disallowed"
TEST_FILE = re.compile(r"(^|[/_])tests(\.rs$|/)")

# Code that needs each feature that Cargo.toml enables. A feature that is not listed needs `CRATE::FEATURE`.
FEATURE_USES = {
    "tokio-util/io-util": r"\bSyncIoBridge\b",
    "tokio-util/rt": r"\bTaskTracker\b",
    "age/legacy": r"age::.*\b(scrypt|x25519)\b",
    "axum/http1": r"axum::serve",
    "axum/json": r"axum::Json",
    "axum/matched-path": r"\bMatchedPath\b",
    "axum/query": r"\bQuery\b",
    "axum/tokio": r"axum::serve",
    "axum/ws": r"axum::extract::ws",
    "clap/derive": r"derive\(.*\bParser\b",
    "clap/env": r"#\[arg\(.*\benv = ",
    "clap/wrap_help": r"derive\(.*\bParser\b",
    "croner/chrono": r"\bchrono::",
    "flate2/zlib-rs": r"\bGzEncoder\b",
    "foca/postcard-codec": r"\bPostcardCodec\b",
    "foca/serde": r"\bPostcardCodec\b",
    "hyper-util/tokio": r"\bTokioIo\b",
    "hyper/http1": r"\bhttp1::",
    "hyper/http2": r"\bhttp2::",
    "lettre/builder": r"\bMessage::builder\b",
    "lettre/ring": r"\bAsyncSmtpTransport\b",
    "lettre/rustls-native-certs": r"\bAsyncSmtpTransport\b",
    "lettre/smtp-transport": r"\bAsyncSmtpTransport\b",
    "lettre/tokio1-rustls": r"\bAsyncSmtpTransport\b",
    "object_store/aws-base": r"\bAmazonS3Builder\b",
    "object_store/reqwest": r"\bAmazonS3Builder\b",
    "object_store/ring": r"\bAmazonS3Builder\b",
    "instant-acme/rcgen": r"\binstant_acme::",
    "instant-acme/ring": r"\binstant_acme::",
    "instant-acme/time": r"\brenewal_info\b",
    "instant-acme/x509-parser": r"\bCertificateIdentifier\b",
    "iroh-blobs/fs-store": r"\bFsStore\b",
    "iroh-blobs/hide-proto-docs": r"\biroh_blobs::",
    "iroh/tls-ring": r"\biroh::",
    "jiff/tzdb-bundle-always": r"\bjiff::tz\b",
    "libp2p-identity/ed25519": r"\bed25519::Keypair\b",
    "libp2p-identity/rand": r"\bKeypair::generate\b",
    "libp2p/ed25519": r"\bed25519\b",
    "libp2p/noise": r"\bnoise::Config\b",
    "libp2p/tcp": r"\btcp::tokio\b",
    "libp2p/tokio": r"\btcp::tokio\b",
    "libp2p/yamux": r"\byamux::Config\b",
    "minicbor/derive": r"derive\(.*\bEncode\b",
    "nix/event": r"\bsys::(epoll|eventfd)\b",
    "nix/feature": r"\bsys::utsname\b",
    "nix/fs": r"\bnix::fcntl\b",
    "nix/hostname": r"\bgethostname\b",
    "nix/net": r"\bSockaddrIn\b|\bSockaddrStorage\b",
    "nix/process": r"\bsys::wait\b",
    "nix/term": r"\bsys::termios\b",
    "nix/uio": r"\bsendmsg\b",
    "nix/user": r"\bUid\b",
    "openraft/tokio-rt": r"\bTokioRuntime\b",
    "openraft/type-alias": r"\bopenraft::(type_config::)?alias\b",
    "rand/std_rng": r"\bStdRng\b",
    "reqwest/rustls-no-provider": r"\breqwest::",
    "rcgen/pem": r"\bserialize_pem\b",
    "rcgen/ring": r"\bKeyPair::generate\b|\bgenerate_simple_self_signed\b",
    "rustls/ring": r"\bring::default_provider\b",
    "rustls/tls12": r"\bverify_tls12_signature\b",
    "serde/derive": r"derive\(.*\bSerialize\b",
    "serde_json/preserve_order": r"\bserde_json::.*\bMap\b",
    "tokio-rustls/ring": r"\bring::default_provider\b",
    "tokio-rustls/tls12": r"\bverify_tls12_signature\b",
    "tokio/io-util": r"\bAsyncReadExt\b",
    "tokio/macros": r"\btokio::select!",
    "tokio/rt-multi-thread": r"\bnew_multi_thread\b",
    "tracing-subscriber/ansi": r"\bwith_ansi\b",
}

# The packages that a crate must build without, even indirectly. A name also stands for those that start with it.
EXCLUDED = {
    "narun-engine": ("iroh", "libp2p", "openraft", "redb", "tokio"),
    "narun-client": ("automerge",),
    "narun --no-default-features": ("iroh", "landlock", "libp2p", "narun-daemon", "narun-exec", "openraft", "redb"),
}

Table = dict[str, Any]


@dataclass
class Crate:
    manifest: Table
    sources: dict[Path, str]

    @property
    def name(self) -> str:
        return str(self.manifest["package"]["name"])

    @property
    def dependencies(self) -> set[str]:
        tables = [self.manifest, *self.manifest.get("target", {}).values()]
        return {name for it in tables for kind in ("dependencies", "dev-dependencies") for name in it.get(kind, {})}

    @property
    def code(self) -> str:
        return without_comments("".join(self.sources.values()))


def without_comments(text: str) -> str:
    return re.sub(r"//.*", "", text)


def load_crates(root: Table) -> list[Crate]:
    """The root package and the members, from the top layer to the bottom."""
    folders = [ROOT, *(ROOT / member for member in root["workspace"]["members"])]
    crates = {folder: Crate(tomllib.loads((folder / "Cargo.toml").read_text()), {}) for folder in folders}
    for top in ("src", "tests", "benches"):
        for path in sorted((ROOT / top).rglob("*.rs")):
            owner = next(parent for parent in path.parents if parent in crates)
            crates[owner].sources[path.relative_to(ROOT)] = path.read_text()
    return list(crates.values())


def upward_dependencies(crates: list[Crate]) -> Iterator[str]:
    for level, crate in enumerate(crates):
        for above in crates[:level]:
            if above.name in crate.dependencies:
                yield f"{crate.name} depends on {above.name}, which is above it in `workspace.members`"


def excluded_dependencies(crates: list[Crate]) -> Iterator[str]:
    for name, excluded in EXCLUDED.items():
        command = ["cargo", "tree", "--locked", "--edges", "normal", "--prefix", "none", "--package", *name.split()]
        tree = subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout
        for package in sorted({line.split()[0] for line in tree.splitlines() if line.startswith(excluded)}):
            yield f"{name} depends on {package}; `cargo tree -p {name} -i {package}` shows how"
    if any(crate.name == "narun-cli" and "narun-api" in crate.manifest["dependencies"] for crate in crates):
        yield "narun-cli imports the server; what both need belongs in narun-describe"


def platform_dependencies(crate: Crate) -> Iterator[str]:
    """The client's build for Linux stands in for that for macOS, so both must have the same dependencies."""
    for target, table in crate.manifest.get("target", {}).items():
        for name, dependency in table.get("dependencies", {}).items():
            if not dependency.get("optional"):
                yield f"{crate.name} depends on {name} only for `{target}`; list it for all, or make it optional"


def bypassed_patches(root: Table) -> Iterator[str]:
    """Cargo ignores a patch whose version a dependency does not accept."""
    for package in tomllib.loads((ROOT / "Cargo.lock").read_text())["package"]:
        if package["name"] in root["patch"]["crates-io"] and "source" in package:
            yield f"{package['name']} {package['version']} bypasses its stub in patches/"


def unused_dependencies(declared: Table, crates: list[Crate]) -> Iterator[str]:
    for crate in crates:
        code = crate.code
        for name in sorted(crate.dependencies):
            identifier = name.removesuffix("-rs").replace("-", "_")
            if not re.search(rf"(?<![\w:]){identifier}::", code):
                yield f"{crate.name} does not use its dependency {name}"
    for name in sorted(declared.keys() - {name for crate in crates for name in crate.dependencies}):
        yield f"no crate depends on {name}"


def unused_features(declared: Table, crates: list[Crate]) -> Iterator[str]:
    code = "".join(crate.code for crate in crates)
    for name, dependency in declared.items():
        features = dependency.get("features", []) if isinstance(dependency, dict) else []
        for feature in sorted(set(features) - {"std"}):
            use = FEATURE_USES.get(f"{name}/{feature}", rf"\b{name.replace('-', '_')}::(sys::)?{feature}\b")
            if not re.search(use, code):
                yield f"no code uses the feature {name}/{feature} (looked for `{use}`)"
    for crate in crates:
        for feature, enabled in crate.manifest.get("features", {}).items():
            is_forwarded = feature == "default" or enabled == [f"narun-cli/{feature}"]
            if not is_forwarded and f'feature = "{feature}"' not in crate.code:
                yield f"{crate.name} does not use its feature {feature}"


def pure_files(crate: Crate) -> Iterator[Path]:
    """Files whose header says "Pure", and all files of a crate or module that denies the lints in clippy.toml."""
    pure: set[Path] = set()
    for path, text in crate.sources.items():
        folder = path.parent if path.name in ("lib.rs", "mod.rs") else path.with_suffix("")
        pure.update(folder / name for name in PURE_MODULE.findall(text))
        if PURE_CRATE in text:
            pure.add(folder)
    for path, text in crate.sources.items():
        header = " ".join(re.findall(r"^//! (.*)", text, re.MULTILINE))
        is_pure = PURE_HEADER.search(header) or pure.intersection([path.with_suffix(""), *path.parents])
        if is_pure and path.parts[0] == "src" and not TEST_FILE.search(path.as_posix()):
            yield path


def impurities(crate: Crate) -> Iterator[str]:
    for path in pure_files(crate):
        code = without_comments(crate.sources[path].partition("#[cfg(test)]\nmod tests {")[0])
        for number, line in enumerate(code.splitlines(), 1):
            if found := IMPURE.search(line):
                yield f"{path}:{number}: pure code uses `{found[0]}`; take an input or return an effect"


def long_comments(crate: Crate) -> Iterator[str]:
    for path, text in crate.sources.items():
        for number, line in enumerate(text.splitlines(), 1):
            if len(line) > COMMENT_COLUMNS_MAX and re.match(r"\s*//[/!]? (?!\|)", line):
                yield f"{path}:{number}: comment is wider than {COMMENT_COLUMNS_MAX} columns"


def main() -> None:
    root = tomllib.loads((ROOT / "Cargo.toml").read_text())
    declared, crates = root["workspace"]["dependencies"], load_crates(root)
    problems = [
        *upward_dependencies(crates),
        *excluded_dependencies(crates),
        *(problem for crate in crates for problem in platform_dependencies(crate)),
        *bypassed_patches(root),
        *unused_dependencies(declared, crates),
        *unused_features(declared, crates),
        *(problem for crate in crates for problem in (*impurities(crate), *long_comments(crate))),
    ]
    if problems:
        sys.exit("\n".join(problems))
    pure = sum(len(list(pure_files(crate))) for crate in crates)
    print(f"check-workspace: {len(crates)} crates and {pure} pure files follow the rules")


if __name__ == "__main__":
    main()
