"""The differences from Docker that the Compose guide documents. Any other difference fails the test.

An entry fails the test too if one of its differences no longer occurs, or if the guide does not have its row.
"""

from dataclasses import dataclass


@dataclass(frozen=True)
class KnownDifference:
    # A phrase from exactly one row of the table in the guide's section "Differences from Docker".
    row: str
    # The text that narun yields for each observation that differs, such as `{"lifecycle/layer@restart": "restart"}`.
    narun: dict[str, str]


# The content of `/seed` in the image.
SEED = """\
drwxr-x--- 1000:1001 /seed
-rw------- 1000:1001 /seed/key
lrwxrwxrwx 0:0 '/seed/link' -> 'key'
drwxrwsr-x 472:50 /seed/shared
-rwxr-xr-x 0:50 /seed/shared/script"""

ALL_STAGES = "up restart second-up changed-up down-up"


def capabilities(effective: str) -> str:
    return f"CapEff: {effective:0>16}\nCapBnd: 00000000a00425fb\nCapAmb: 0000000000000000"


def failure(message: str) -> str:
    return f"{message}\n(exit code 1)"


KNOWN: tuple[KnownDifference, ...] = (
    KnownDifference(
        "Files outside of volumes",
        {"lifecycle/layer@restart": "restart", "lifecycle/layer@second-up": "restart second-up"},
    ),
    KnownDifference(
        "Anonymous volumes after",
        {
            "anonymous-volume/data@down-up": ALL_STAGES,
            "image-volume/data@down-up": ALL_STAGES,
            "image-volume/created-data@down-up": ALL_STAGES,
            "image-volume/read-only-data@down-up": ALL_STAGES,
        },
    ),
    KnownDifference(
        "Files behind a relative path",
        {
            "bind-directory/edited-on-host@up": "first",
            "bind-directory/edited-on-host@restart": "first",
            "bind-missing/on-host@up": failure("cat: data/marks: No such file or directory"),
        },
    ),
    KnownDifference("A relative path after", {"bind-missing/data@purge-up": "purge-up"}),
    KnownDifference("A new volume for `nocopy`", {"bind-missing/content@up": SEED, "named-volume/no-copy@up": SEED}),
    KnownDifference("Owner of a new volume", {"named-volume/new-with-user@up": "drwxr-xr-x 1000:1001 /new"}),
    KnownDifference("Owner of uploaded files", {"bind-file/owned@up": "-rw------- 0:0 /etc/owned"}),
    KnownDifference(
        "Defaults of `tmpfs`", {"tmpfs/mode-over-directory@up": "drwxrwxrwt 0:0 /empty", "tmpfs/execute@up": ""}
    ),
    KnownDifference("Exit code of `up`", {"one-off/command@up": "(failed)", "slow-start/command@up": "(failed)"}),
    KnownDifference("A finished migration", {"start-order/order@second-up": ""}),
    KnownDifference("Set-user-ID programs", {"privileges/user@up": "NoNewPrivs: 1\nNoNewPrivs: 1"}),
    KnownDifference(
        "Default capabilities",
        {
            "capabilities/default@up": capabilities("a00425fb"),
            "capabilities/exec@up": capabilities("a00425fb"),
            "capabilities/user@up": capabilities("0"),
        },
    ),
    KnownDifference(
        "Files of process 1",
        {
            "exec/output-of-process-1@up": failure("sh: can't create /proc/1/fd/1: Permission denied"),
            "exec/environment-of-process-1@up": failure("sh: can't open /proc/1/environ: Permission denied"),
        },
    ),
    KnownDifference("start with `NARUN_`", {"process/narun-variables@up": "NARUN_"}),
    KnownDifference("A closed port", {"names/closed-port@up": ""}),
)
