"""Read registry credentials from Docker's client configuration."""

import base64
import json
from pathlib import Path
from typing import Any, Final

from swarmd.errors import SwarmError

_SECTIONS: Final = ("auths", "credsStore", "credHelpers")


class RegistryLoginError(SwarmError):
    """The configuration is invalid, or a credential helper failed."""


def header(image: str) -> str:
    """Return the result of `login` as an X-Registry-Auth value, or "" if there is none."""
    credentials = login(image)
    return (
        base64.urlsafe_b64encode(json.dumps(credentials).encode()).decode() if credentials else ""
    )


def login(image: str) -> dict[str, str]:
    """Return the Engine API credentials for an image's registry, or an empty dict.

    This blocks while credential helpers run, and raises RegistryLoginError on failure.
    """
    # The Docker SDK doubles the import time, and few commands need it.
    from docker import auth  # noqa: PLC0415
    from docker.errors import DockerException  # noqa: PLC0415
    from docker.utils.config import find_config_file  # noqa: PLC0415

    path = str(find_config_file() or "")
    try:
        registry, _ = auth.resolve_repository_name(image)
        config = _read(Path(path)) if path else {}
        return dict(auth.load_config(path, config).resolve_authconfig(registry) or {})
    except DockerException as error:
        raise RegistryLoginError(str(error)) from error
    except (OSError, ValueError, TypeError, AttributeError) as error:
        raise RegistryLoginError(f"{path} cannot be read: {error}") from error


def _read(path: Path) -> dict[str, Any]:
    """Read the file, converting `username` and `password` to the `auth` field that the SDK needs.

    Return an empty dict for the legacy non-JSON format, which the SDK reads itself.
    """
    text = path.read_text(encoding="utf-8-sig")
    if path.name == ".dockercfg" and not text.lstrip().startswith("{"):
        return {}
    config: dict[str, Any] = json.loads(text)
    logins = config.get("auths") if any(name in config for name in _SECTIONS) else config
    for login in (logins or {}).values():
        if isinstance(login, dict) and not login.get("auth"):
            login.pop("auth", None)
            if login.get("username"):
                plain = f"{login['username']}:{login.get('password', '')}"
                login["auth"] = base64.b64encode(plain.encode()).decode()
    return config
