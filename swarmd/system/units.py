"""Control and query systemd units."""

import subprocess

from swarmd.errors import UnavailableError


def systemctl(*arguments: str, timeout: float | None = None) -> str:
    """Run systemctl and return its output. Raise UnavailableError if it fails."""
    command = ["systemctl", *arguments]
    try:
        result = subprocess.run(  # noqa: S603
            command, capture_output=True, errors="replace", timeout=timeout, check=False
        )
    except OSError as error:
        raise UnavailableError(f"cannot run systemctl: {error.strerror}") from error
    if result.returncode:
        raise UnavailableError(f"`{' '.join(command)}` failed: {result.stderr.strip()}")
    return result.stdout


def show_unit(*arguments: str) -> dict[str, str]:
    """Return the properties of a unit, or none without systemd."""
    try:
        return dict(line.partition("=")[::2] for line in systemctl("show", *arguments).splitlines())
    except UnavailableError:
        return {}
