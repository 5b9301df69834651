"""Start swarmd's programs, whatever state their process has inherited.

`python -m workers.NAME` would import an application's own `workers` package from PYTHONPATH or the
working directory. Running this file by its path avoids that without changing the environment:

    python -P launcher.py MODULE [ARGUMENT...]
    python -P launcher.py --import MODULE
"""

# Until `_reset_interpreter` has run, PYTHONPATH can replace any other module, such as pathlib.
# ruff: noqa: PLC0415, PTH100, PTH113, PTH118, PTH120

import os
import sys

_SCRIPT = os.path.realpath(__file__)
IMPORT_ONLY = "--import"


def python_command(*arguments: str, flags: str = "") -> tuple[str, ...]:
    """Return the command that runs a module. `flags` are the letters of interpreter options."""
    return (sys.executable, f"-P{flags}", _SCRIPT, *arguments)


def swarmd_command() -> tuple[str, ...]:
    """Return the `swarmd` command, if possible by a path that outlasts an upgrade."""
    script = os.path.join(os.path.dirname(os.path.abspath(sys.argv[0])), "swarmd")
    return (script,) if os.path.isfile(script) else python_command("swarmd")


def reset_process() -> None:
    """Undo the inherited state that breaks a command. Call this before importing anything else.

    The environment stays readable, because stack files and `--env` refer to it.
    """
    if os.environ.pop("PYTHONINSPECT", "") or sys.getfilesystemencoding() != "utf-8":
        os.execv(sys.executable, [sys.executable, "-Xutf8", *sys.orig_argv[1:]])  # noqa: S606
    _reset_interpreter()
    import signal

    # Ctrl+C during imports must print no traceback. An ignored SIGINT stays ignored.
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # Ignoring it discards exit statuses.
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    os.umask(os.umask(0) & 0o077)
    while (descriptor := os.open(os.devnull, os.O_RDWR)) <= 2:  # noqa: PLR2004 - was closed
        os.set_inheritable(descriptor, True)
    os.close(descriptor)
    for name in ("GRPC_DNS_RESOLVER", "GRPC_POLL_STRATEGY", "GRPC_SSL_CIPHER_SUITES"):
        os.unsetenv(name)  # gRPC's library does not read `os.environ`.


def _reset_interpreter() -> None:
    """Search PYTHONPATH last, and undo PYTHONWARNINGS and PYTHONIOENCODING."""
    if path := os.environ.get("PYTHONPATH"):
        entries = set(map(os.path.abspath, path.split(os.pathsep)))
        sys.path.sort(key=lambda entry: entry in entries)
    if sys.warnoptions:
        import warnings

        warnings.simplefilter("ignore")
    if "PYTHONIOENCODING" in os.environ:
        for stream in filter(None, (sys.__stdin__, sys.__stdout__, sys.__stderr__)):
            stream.reconfigure(encoding="utf-8", errors=stream.errors)


def import_packages() -> None:
    """Import both packages from this installation. Other imports keep their search order."""
    sys.path.insert(0, os.path.dirname(os.path.dirname(_SCRIPT)))
    __import__("swarmd")
    __import__("workers")
    # multiprocessing passes the path on, and its children have to find this module.
    sys.path.append(sys.path.pop(0))


if __name__ == "__main__":
    _reset_interpreter()
    import_packages()
    del sys.argv[0]
    if sys.argv[0] == IMPORT_ONLY:
        __import__(sys.argv[1])
    else:
        import runpy

        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
