"""Commands, waiting and threads."""

import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path

POLL_SECONDS = 0.5
# The programs of the app run as this user, because PostgreSQL refuses to run as root.
APP_USER = "nobody"


class SetupError(Exception):
    """The test cannot create or change its environment."""


def execute(*command: str | Path, stdin: str | None = None) -> None:
    """Runs a system tool that must succeed."""
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise SetupError(f"`{' '.join(map(str, command))}` failed: {done.stderr.strip()}")


def wait_until(condition: Callable[[], object], seconds: float) -> bool:
    """Polls a condition, and returns whether it became true in time."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(POLL_SECONDS)
    return True


def require(what: str, condition: Callable[[], object], seconds: float = 90) -> None:
    if not wait_until(condition, seconds):
        raise SetupError(f"timed out after {seconds} s waiting for {what}")


def spawn(task: Callable[..., object], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=task, args=arguments, daemon=True)
    thread.start()
    return thread


def repeat(task: Callable[[], object], seconds: float, stop: threading.Event) -> threading.Thread:
    """Calls a function in a new thread, with a pause between calls, until `stop` is set."""

    def loop() -> None:
        while not stop.wait(seconds):
            task()

    return spawn(loop)
