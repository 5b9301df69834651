"""Entry point of `swarmd` and `python -m swarmd`."""

import atexit
import gc
import sys

from swarmd.launcher import reset_process

_GC_THRESHOLD = 200_000  # imports create many long-lived objects that are not worth scanning


def run() -> None:
    """Run the command line."""
    reset_process()
    if sys.argv[1:2] == ["run"]:
        # The parent process does not use TLS. Keeping asyncio from loading OpenSSL saves 5 MiB.
        sys.modules["ssl"] = None  # type: ignore[assignment]
        from swarmd.supervision.template_process import start_early  # noqa: PLC0415

        start_early()
    elif sys.argv[1:] and not sys.argv[1].startswith("-"):
        gc.set_threshold(_GC_THRESHOLD)
        atexit.register(gc.freeze)  # the final collection would add about 10% to `swarmd status`
    from swarmd.cli.main import main  # noqa: PLC0415 - must follow the reset

    main(prog_name="swarmd")


if __name__ == "__main__":
    run()
