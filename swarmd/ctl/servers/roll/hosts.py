"""Run a roll's commands on a host, and reboot it."""

import re
import shlex
from typing import Final

from swarmd.ctl.remote.shell import Shell, with_output
from swarmd.ctl.servers.logins import READ_BOOT_ID, NodeHost
from swarmd.ctl.servers.packages import APT_ENVIRONMENT, WAIT_FOR_APT
from swarmd.ctl.servers.waiting import report, wait_until_clear
from swarmd.errors import PermissionDeniedError, SwarmError, UnavailableError

_DIRECTORY: Final = "/run/swarmd-roll"
_USES_APT: Final = re.compile(r"\b(apt|aptitude|dpkg|unattended-upgrades?)\b")
_KILLED: Final = 128


async def run(shell: Shell, title: str, script: str, key: str) -> None:
    """Run a script and show its output, unless one with this key has succeeded since the boot.

    The script outlives a killed client, so that no package is left half installed. The next client
    waits for it.
    """
    if _USES_APT.search(script):
        script = f"{WAIT_FOR_APT} && exec sh -c {shlex.quote(script)}"
    once = shlex.join(("sh", "-c", '[ -e "$1" ] || { sh -c "$2" && touch "$1"; }', "sh"))
    detached = f"""
        {APT_ENVIRONMENT}
        mkdir -p -m 700 {_DIRECTORY}
        flock -n {_DIRECTORY}/lock true || echo "waiting for the previous roll's command"
        flock {_DIRECTORY}/lock truncate -s 0 {_DIRECTORY}/output
        tail -n +1 -f -s 0.1 --pid $$ {_DIRECTORY}/output &
        setsid -w flock -o {_DIRECTORY}/lock {once} {_DIRECTORY}/{shlex.quote(key)} \\
          {shlex.quote(script)} </dev/null >>{_DIRECTORY}/output 2>&1 || exit
    """
    # A progress bar overwrites its line.
    status, _ = await shell.run(
        detached, on_line=lambda line: report("| " + line.rpartition("\r")[2].expandtabs())
    )
    if status:
        raise SwarmError(f"{title} failed with exit status {status}")


async def reboot(server: NodeHost, seconds: float) -> None:
    """Reboot a host, and wait until it has another boot ID."""
    action = 'reboot || [ "$(systemctl is-system-running)" = stopping ]'

    async def find_problems() -> list[str]:
        nonlocal action
        is_same_boot = f'[ "$({READ_BOOT_ID})" = {shlex.quote(server.boot_id)} ]'
        try:
            status, output = await server.shell.run(
                f"if {is_same_boot}; then {action}; else echo booted; fi"
            )
        except (UnavailableError, PermissionDeniedError) as error:  # logins close early
            return [with_output("the host is not back yet", str(error))]
        if 0 < status < _KILLED:
            raise SwarmError(with_output(f"`reboot` failed with exit status {status}", output))
        action = action if status else "true"
        return [] if output == "booted" else ["the host still has the same boot ID"]

    await wait_until_clear(find_problems, seconds)
