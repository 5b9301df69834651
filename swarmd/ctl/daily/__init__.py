"""The daily commands, which `swarmd` and `swarmctl` share.

For `status`, `start`, `stop` and `restart`, the manager does the work. Their modules only send a
request and print the answer, and import nothing but Click and the standard library.
"""

from typing import Final

from swarmd.ctl.command_line.click_extensions import LazyCommand

SECTION: Final = "Daily commands"


def _verb(module: str, summary: str, attribute: str = "") -> LazyCommand:
    return LazyCommand(f"swarmd.ctl.{module}", summary, SECTION, attribute)


COMMANDS: Final = {
    "status": _verb("daily.status", "Show whether the programs are all right"),
    "start": _verb("daily.operations", "Start programs, or keep a command running"),
    "stop": _verb("daily.operations", "Stop programs until you start them again"),
    "restart": _verb("daily.operations", "Restart programs"),
    "logs": _verb("daily.logs", "Show the output of programs"),
    "deploy": _verb("daily.deploy", "Deploy a Compose file, and roll back if that fails"),
    "rollback": _verb("daily.releases", "Return to the previous release"),
    "exec": _verb("commands.exec", "Run a command in a program's environment", "exec_command"),
    "rm": _verb("daily.releases", "Stop and remove programs"),
    "explain": _verb("commands.explain", "Show what happened to a program, and why"),
}
