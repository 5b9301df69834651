"""Options for what the web worker serves."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import click

from swarmd.node.listeners import NONE, TCP


def _addresses(
    ctx: click.Context, param: click.Parameter, value: tuple[str, ...]
) -> tuple[str, ...]:
    """Paths made absolute."""
    return tuple(_address(one, ctx, param) for one in value)


def _address(text: str, ctx: click.Context, param: click.Parameter) -> str:
    if text == NONE:
        return text
    if text.startswith(TCP):
        host, _, port = text.removeprefix(TCP).rpartition(":")
        if not (host and port.isdecimal()):
            raise click.BadParameter(f"{text} is no address such as tcp://0.0.0.0:2376", ctx, param)
        return text
    path = text.removeprefix("unix://")
    if not path or "://" in path:
        raise click.BadParameter(f"{text!r} is no path of a socket, and no tcp://…", ctx, param)
    return f"unix://{Path(path).absolute()}"


def _tls_directory(ctx: click.Context, param: click.Parameter, value: str) -> str:
    """Resolve the path, but keep an empty one from becoming the working directory."""
    directory = click.Path(exists=True, file_okay=False, resolve_path=True)
    return str(directory.convert(value, param, ctx)) if value else ""


WEB_OPTIONS: Final[Mapping[str, Mapping[str, Any]]] = {
    "--listen-engine-api": {
        "multiple": True,
        "callback": _addresses,
        "help": "For Docker's own clients: a unix socket, or tcp://HOST:PORT with --engine-api-tls;"
        " none turns it off. Default: swarmd-docker.sock beside the control socket, for the same"
        " users.",
    },
    "--engine-api-tls": {
        "callback": _tls_directory,
        "metavar": "DIRECTORY",
        "default": "",
        "help": "For tcp://: a directory with ca.pem, cert.pem and key.pem. Whoever has a"
        " certificate of that CA has full rights.",
    },
}
