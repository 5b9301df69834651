"""GET /_ping and GET /version, which clients use to negotiate the API version."""

import contextlib
import os
import platform
from typing import Final

from swarmd import __version__
from swarmd.errors import UnavailableError
from workers.web.http.messages import Response, json_response
from workers.web.http.routes import MAX_VERSION, MIN_VERSION, Call, Route

_ENGINE_TIMEOUT: Final = 3.0
_ARCHITECTURES: Final = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm"}


async def ping(_: Call) -> Response:
    headers = {
        "Content-Type": "text/plain; charset=utf-8",
        "Cache-Control": "no-cache, no-store, must-revalidate",
        "Pragma": "no-cache",
    }
    return Response(headers=headers, body=b"OK")


async def _engine_version(call: Call) -> str:
    """Return the same version as /info. Clients compare it with Docker's release numbers."""
    if call.host.engine is not None:
        with contextlib.suppress(UnavailableError):
            _, info = await call.host.engine.request("GET", "/version", seconds=_ENGINE_TIMEOUT)
            if isinstance(info, dict) and info.get("Version"):
                return str(info["Version"])
    return __version__


async def version(call: Call) -> Response:
    newest, oldest = (".".join(map(str, parts)) for parts in (MAX_VERSION, MIN_VERSION))
    system = os.uname()
    info = {
        "Version": await _engine_version(call),
        "ApiVersion": newest,
        "MinAPIVersion": oldest,
        "GitCommit": "",
        "GoVersion": "",
        "Os": "linux",
        "Arch": _ARCHITECTURES.get(system.machine, system.machine),
        "KernelVersion": system.release,
        "BuildTime": "",
    }
    details = {name: text for name, text in info.items() if name != "Version"}
    details["Experimental"] = "false"
    component = {"Name": "Engine", "Version": info["Version"], "Details": details}
    swarmd = {"Name": "swarmd", "Version": __version__, "Details": {}}
    python = {"Name": "python", "Version": platform.python_version(), "Details": {}}
    return json_response(
        {"Platform": {"Name": "swarmd"}, "Components": [component, python, swarmd], **info}
    )


ROUTES: Final = (Route("GET", "/_ping", ping), Route("GET", "/version", version))
