"""Run a module in a new interpreter, with this installation's `swarmd` and `workers` packages.

`python -m workers.NAME` would import an application's own `workers` package from PYTHONPATH or the
working directory. Running this file by its path avoids that without changing the environment, which
other programs inherit:

    python -P launcher.py MODULE [ARGUMENT...]
    python -P launcher.py --import MODULE
"""

import runpy
import sys
from importlib import import_module
from pathlib import Path
from typing import Final

_SCRIPT: Final = Path(__file__).resolve()
IMPORT_ONLY: Final = "--import"


def python_command(*arguments: str, flags: str = "") -> tuple[str, ...]:
    """Return the command that runs a module. `flags` are the letters of interpreter options."""
    return (sys.executable, f"-P{flags}", str(_SCRIPT), *arguments)


def swarmd_command() -> tuple[str, ...]:
    """Return the `swarmd` command, if possible by a path that outlasts an upgrade."""
    script = Path(sys.argv[0]).absolute().with_name("swarmd")
    return (str(script),) if script.is_file() else python_command("swarmd")


def import_packages() -> None:
    """Import both packages from this installation. Other imports keep their search order."""
    sys.path.insert(0, str(_SCRIPT.parents[1]))
    import_module("swarmd")
    import_module("workers")
    # multiprocessing passes the path on, and its children have to find this module.
    sys.path.append(sys.path.pop(0))


if __name__ == "__main__":
    import_packages()
    del sys.argv[0]
    if sys.argv[0] == IMPORT_ONLY:
        import_module(sys.argv[1])
    else:
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
