"""GET /_ping and GET /version, which clients use to negotiate the API version."""

import os
import platform
from typing import Final

from swarmd import __version__
from workers.web.http.messages import Response, json_response
from workers.web.http.routes import MAX_VERSION, MIN_VERSION, Call, Route

_ARCHITECTURES: Final = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm"}


async def ping(_: Call) -> Response:
    headers = {
        "Content-Type": "text/plain; charset=utf-8",
        "Cache-Control": "no-cache, no-store, must-revalidate",
        "Pragma": "no-cache",
    }
    return Response(headers=headers, body=b"OK")


async def version(_: Call) -> Response:
    newest, oldest = (".".join(map(str, parts)) for parts in (MAX_VERSION, MIN_VERSION))
    system = os.uname()
    info = {
        "Version": __version__,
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
    component = {"Name": "Engine", "Version": __version__, "Details": details}
    python = {"Name": "python", "Version": platform.python_version(), "Details": {}}
    return json_response(
        {"Platform": {"Name": "swarmd"}, "Components": [component, python], **info}
    )


ROUTES: Final = (Route("GET", "/_ping", ping), Route("GET", "/version", version))
