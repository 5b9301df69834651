"""Asks a registry which image a tag means, with the user's own logins. It blocks.

The digest is asked for by HEAD, which Docker Hub counts as no pull. What the host's engine knows of
registries holds here too: daemon.json's insecure ones, and the certificates in certs.d.
"""

import hashlib
import json
import re
import warnings
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import requests
from requests.utils import parse_dict_header
from urllib3.exceptions import InsecureRequestWarning

from swarmd.api.images import HUB, ImageName

Platform = tuple[str, str]
"""Operating system and architecture."""
_ACCEPT: Final = (
    "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, "
    "application/vnd.docker.distribution.manifest.list.v2+json, "
    "application/vnd.docker.distribution.manifest.v2+json"
)
_DIGEST: Final = re.compile(r"sha(?:256|384|512):[a-f0-9]{64,128}")
_SETTINGS: Final = Path("/etc/docker/daemon.json")
_CERTIFICATES: Final = Path("/etc/docker/certs.d")
_SECONDS: Final = (2.0, 3.0)  # to connect, and for each answer
_MOST_BYTES: Final = 4 << 20
_SILENT: Final = "does not answer"
_WORDS: Final = {401: "wants a login", 403: "does not let you", 404: "has no such image"}


class RegistryError(Exception):
    """What the registry said, or did not."""


@dataclass(frozen=True, slots=True)
class ResolvedImage:
    """What a tag means now; no platforms where they were not asked for, or are any."""

    digest: str
    platforms: tuple[Platform, ...] = ()


def resolve_tag(
    name: ImageName,
    login: Mapping[str, str],
    known: str = "",
    heard: Callable[[], object] = lambda: None,
) -> ResolvedImage:
    """Raises RegistryError. Whose digest is `known` is not looked at again.

    `heard` is called with each answer, to show the caller that the registry responds.
    """
    failure = ""
    for base, verify in _addresses(name.domain):
        try:
            with requests.Session() as session, warnings.catch_warnings():
                warnings.simplefilter(
                    "ignore", InsecureRequestWarning
                )  # insecure registries are the operator's choice
                session.trust_env = not _is_local(name.domain)  # no proxy knows this host's own
                registry = _Registry(session, f"{base}/v2/{name.path}", login, verify, heard)
                return registry.find(name.tag, known)
        except (requests.Timeout, requests.ConnectionError) as error:
            failure = _why(error)
            if failure == _SILENT:
                break
        except (requests.RequestException, ValueError) as error:
            raise RegistryError(f"gives an invalid answer: {error}") from error
    raise RegistryError(failure)


def _why(error: requests.RequestException) -> str:
    said = str(error).lower()
    if isinstance(error, requests.Timeout) or "timed out" in said:
        return _SILENT
    return "has no certificate to trust" if "certificate_verify" in said else "cannot be reached"


def _addresses(domain: str) -> Iterator[tuple[str, bool | str]]:
    """Where it is, each with the certificates that count; without TLS where that is allowed."""
    if domain == HUB:
        yield "https://registry-1.docker.io", True
        return
    own = _CERTIFICATES / domain / "ca.crt"
    is_insecure = _is_local(domain) or domain in _insecure()
    yield f"https://{domain}", str(own) if own.is_file() else not is_insecure
    if is_insecure:
        yield f"http://{domain}", True


def _is_local(domain: str) -> bool:
    host = domain.rpartition(":")[0] if re.search(r":\d+$", domain) else domain
    return host in ("localhost", "[::1]") or re.fullmatch(r"127(\.\d+){3}", host) is not None


def _insecure() -> frozenset[str]:
    try:
        found = json.loads(_SETTINGS.read_bytes()).get("insecure-registries", ())
        return frozenset(map(str, found))
    except (OSError, ValueError, AttributeError, TypeError):
        return frozenset()


class _Registry:
    def __init__(
        self,
        session: requests.Session,
        base: str,
        login: Mapping[str, str],
        verify: bool | str,
        heard: Callable[[], object],
    ) -> None:
        self._session = session
        self._base = base
        self._verify = verify
        self._heard = heard
        self._login = {key.lower(): value for key, value in login.items()}
        self._authorization = ""
        session.auth = self._signed  # which also keeps requests from reading a .netrc

    def find(self, tag: str, known: str) -> ResolvedImage:
        answer = self._send("HEAD", f"manifests/{tag}")
        digest = answer.headers.get("Docker-Content-Digest", "")
        if not _DIGEST.fullmatch(digest):
            digest = f"sha256:{hashlib.sha256(self._body(f'manifests/{tag}')).hexdigest()}"
        return (
            ResolvedImage(digest)
            if digest == known
            else ResolvedImage(digest, self._platforms(digest))
        )

    def _platforms(self, digest: str) -> tuple[Platform, ...]:
        """None where they cannot be read: an image runs without."""
        try:
            return self._read_platforms(digest)
        except (RegistryError, requests.RequestException, ValueError, LookupError, TypeError):
            return ()

    def _read_platforms(self, digest: str) -> tuple[Platform, ...]:
        """Of an index, all that it has; else the image's own, which its config tells."""
        manifest = json.loads(self._body(f"manifests/{digest}"))
        if "manifests" in manifest:
            found = [one.get("platform", {}) for one in manifest["manifests"]]
        elif "config" in manifest:
            found = [json.loads(self._body(f"blobs/{manifest['config']['digest']}"))]
        else:
            found = []
        return tuple(dict.fromkeys(filter(None, map(_platform, found))))

    def _body(self, path: str) -> bytes:
        with self._send("GET", path) as answer:
            data: bytes = answer.raw.read(_MOST_BYTES, decode_content=True)
            return data

    def _send(self, method: str, path: str) -> requests.Response:
        url = f"{self._base}/{path}"
        answer = self._request(method, url)
        if answer.status_code == requests.codes.unauthorized and not self._authorization:
            self._authorization = self._authorize(answer.headers.get("WWW-Authenticate", ""))
            answer = self._request(method, url)
        if answer.status_code == requests.codes.unauthorized and self._login:
            raise RegistryError("refuses your login")
        if answer.status_code != requests.codes.ok:
            raise RegistryError(_WORDS.get(answer.status_code, f"says {answer.status_code}"))
        return answer

    def _request(self, method: str, url: str) -> requests.Response:
        answer = self._session.request(
            method,
            url,
            headers={"Accept": _ACCEPT},
            timeout=_SECONDS,
            verify=self._verify,  # here: from the session, a variable of the environment's wins
            stream=True,
            allow_redirects=True,
        )
        self._heard()
        return answer

    def _signed(self, request: requests.PreparedRequest) -> requests.PreparedRequest:
        if self._authorization:
            request.headers["Authorization"] = self._authorization
        return request

    def _authorize(self, challenge: str) -> str:
        """The header that answers it: the login itself, or a token that the login is good for."""
        scheme, _, rest = challenge.partition(" ")
        if scheme.lower() != "bearer":
            if not self._login.get("username"):
                raise RegistryError(_WORDS[401])
            return _basic(self._login)
        asked = parse_dict_header(rest)
        about = {key: str(asked[key]) for key in ("service", "scope") if asked.get(key)}
        answer = self._ask_for_token(str(asked.get("realm", "")), about)
        if answer.status_code != requests.codes.ok:
            raise RegistryError("refuses your login" if self._login else _WORDS[401])
        found: dict[str, Any] = answer.json()
        return f"Bearer {found.get('token') or found.get('access_token')}"

    def _ask_for_token(self, realm: str, about: dict[str, str]) -> requests.Response:
        if identity := self._login.get("identitytoken"):
            form = {"grant_type": "refresh_token", "refresh_token": identity, "client_id": "swarmd"}
            form |= about
            return self._session.post(realm, data=form, timeout=_SECONDS, verify=self._verify)
        if self._login.get("username"):
            self._authorization = _basic(self._login)
        return self._session.get(realm, params=about, timeout=_SECONDS, verify=self._verify)


def _basic(login: Mapping[str, str]) -> str:
    request = requests.Request(
        "GET", "http://localhost", auth=(login["username"], login["password"])
    )
    return str(request.prepare().headers["Authorization"])


def _platform(found: Mapping[str, str]) -> Platform | None:
    """Attestations have none. Nodes call the kinds of arm otherwise than images do: any will do."""
    os, architecture = found.get("os", ""), found.get("architecture", "")
    if "unknown" in (os, architecture) or not (os or architecture):
        return None
    return os, "" if architecture == "arm" else architecture
