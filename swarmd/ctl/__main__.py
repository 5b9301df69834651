"""Entry point for `swarmctl` and `python -m swarmd.ctl`."""

import atexit
import gc
import sys

from swarmd import __version__
from swarmd.launcher import reset_process

_GC_THRESHOLD = 200_000  # imports create many long-lived objects that are not worth scanning


def run() -> None:
    """Run swarmctl with the arguments in `sys.argv`."""
    reset_process()
    if sys.argv[1:] == ["--version"]:  # common in scripts, so avoid importing Click
        sys.stdout.write(f"swarmctl {__version__}\n")
        return
    gc.set_threshold(_GC_THRESHOLD)
    atexit.register(gc.freeze)  # the final collection would add about 10% to a list command
    if sys.argv[1:2] == ["dial-stdio"]:  # the manager's side of --host, which also avoids Click
        from swarmd.ctl.remote import dial_stdio  # noqa: PLC0415

        sys.exit(dial_stdio.main(sys.argv[2:]))
    from swarmd.ctl.main import main  # noqa: PLC0415 - must follow the signal and GC setup

    main(prog_name="swarmctl")


if __name__ == "__main__":
    run()
