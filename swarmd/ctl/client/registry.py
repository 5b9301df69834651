"""A blocking registry client that resolves image tags with the user's credentials.

Digests are fetched with HEAD requests, which do not count toward Docker Hub's pull limit. The local
Docker Engine's settings apply: insecure registries in daemon.json and certificates in certs.d.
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
from swarmd.common.https_adapter import HttpsAdapter

Platform = tuple[str, str]
"""Operating system and architecture."""
_ACCEPT: Final = (
    "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, "
    "application/vnd.docker.distribution.manifest.list.v2+json, "
    "application/vnd.docker.distribution.manifest.v2+json"
)
_DIGEST: Final = re.compile(r"sha(?:256|384|512):[a-f0-9]{64,128}")
_DAEMON_CONFIG: Final = Path("/etc/docker/daemon.json")
_CERTIFICATES: Final = Path("/etc/docker/certs.d")
_TIMEOUTS: Final = (2.0, 3.0)  # connect and read timeouts, in seconds
_MAX_BODY_BYTES: Final = 4 << 20
_TIMEOUT_MESSAGE: Final = "did not respond"
_STATUS_MESSAGES: Final = {401: "requires a login", 403: "denied access", 404: "has no such image"}


class RegistryError(Exception):
    """A failed lookup. The message is written to follow the registry's domain name."""


@dataclass(frozen=True, slots=True)
class ResolvedImage:
    """The digest of a tag. `platforms` is empty if they are unrestricted or were not fetched."""

    digest: str
    platforms: tuple[Platform, ...] = ()


def resolve_tag(
    name: ImageName,
    login: Mapping[str, str],
    known_digest: str = "",
    on_response: Callable[[], object] = lambda: None,
) -> ResolvedImage:
    """Resolve a tag to its digest and platforms, or raise RegistryError.

    The platforms are not fetched if the digest equals `known_digest`. `on_response` is called after
    each response, so the caller can distinguish a slow registry from an unreachable one.
    """
    failure = ""
    for base, verify in _endpoints(name.domain):
        try:
            with requests.Session() as session, warnings.catch_warnings():
                # Verification is disabled only for local and explicitly insecure registries.
                warnings.simplefilter("ignore", InsecureRequestWarning)
                session.trust_env = not _is_local(name.domain)  # bypass proxies for loopback
                session.mount("https://", HttpsAdapter(system_roots=True, verify=bool(verify)))
                registry = _RegistryClient(
                    session, f"{base}/v2/{name.path}", login, verify, on_response
                )
                return registry.resolve(name.tag, known_digest)
        except (requests.Timeout, requests.ConnectionError) as error:
            failure = _describe_error(error)
            if failure == _TIMEOUT_MESSAGE:
                break
        except (requests.RequestException, ValueError) as error:
            raise RegistryError(f"sent an invalid response: {error}") from error
    raise RegistryError(failure)


def _describe_error(error: requests.RequestException) -> str:
    message = str(error).lower()
    if isinstance(error, requests.Timeout) or "timed out" in message:
        return _TIMEOUT_MESSAGE
    return (
        "has an untrusted certificate" if "certificate_verify" in message else "cannot be reached"
    )


def _endpoints(domain: str) -> Iterator[tuple[str, bool | str]]:
    """Yield the base URLs to try with their `verify` settings, ending with HTTP if allowed."""
    if domain == HUB:
        yield "https://registry-1.docker.io", True
        return
    ca_file = _CERTIFICATES / domain / "ca.crt"
    is_insecure = _is_local(domain) or domain in _insecure_registries()
    yield f"https://{domain}", str(ca_file) if ca_file.is_file() else not is_insecure
    if is_insecure:
        yield f"http://{domain}", True


def _is_local(domain: str) -> bool:
    host = domain.rpartition(":")[0] if re.search(r":\d+$", domain) else domain
    return host in ("localhost", "[::1]") or re.fullmatch(r"127(\.\d+){3}", host) is not None


def _insecure_registries() -> frozenset[str]:
    try:
        domains = json.loads(_DAEMON_CONFIG.read_bytes()).get("insecure-registries", ())
        return frozenset(map(str, domains))
    except (OSError, ValueError, AttributeError, TypeError):
        return frozenset()


class _RegistryClient:
    def __init__(
        self,
        session: requests.Session,
        base: str,
        login: Mapping[str, str],
        verify: bool | str,
        on_response: Callable[[], object],
    ) -> None:
        self._session = session
        self._base = base
        self._verify = verify
        self._on_response = on_response
        self._login = {key.lower(): value for key, value in login.items()}
        self._authorization = ""
        session.auth = self._add_authorization  # also stops requests from reading .netrc

    def resolve(self, tag: str, known_digest: str) -> ResolvedImage:
        response = self._send("HEAD", f"manifests/{tag}")
        digest = response.headers.get("Docker-Content-Digest", "")
        if not _DIGEST.fullmatch(digest):
            manifest = self._read_body(f"manifests/{tag}")
            if b'"schemaVersion"' not in manifest:  # Some sites answer every path.
                raise RegistryError("is not a registry")
            digest = f"sha256:{hashlib.sha256(manifest).hexdigest()}"
        return (
            ResolvedImage(digest)
            if digest == known_digest
            else ResolvedImage(digest, self._try_read_platforms(digest))
        )

    def _try_read_platforms(self, digest: str) -> tuple[Platform, ...]:
        """Return the platforms, or an empty tuple on failure, since they are optional."""
        try:
            return self._read_platforms(digest)
        except (RegistryError, requests.RequestException, ValueError, LookupError, TypeError):
            return ()

    def _read_platforms(self, digest: str) -> tuple[Platform, ...]:
        """Read the platforms from an image index, or from the config of a single image."""
        manifest = json.loads(self._read_body(f"manifests/{digest}"))
        if "manifests" in manifest:
            platforms = [entry.get("platform", {}) for entry in manifest["manifests"]]
        elif "config" in manifest:
            platforms = [json.loads(self._read_body(f"blobs/{manifest['config']['digest']}"))]
        else:
            platforms = []
        return tuple(dict.fromkeys(filter(None, map(_parse_platform, platforms))))

    def _read_body(self, path: str) -> bytes:
        with self._send("GET", path) as response:
            data: bytes = response.raw.read(_MAX_BODY_BYTES, decode_content=True)
            return data

    def _send(self, method: str, path: str) -> requests.Response:
        url = f"{self._base}/{path}"
        response = self._request(method, url)
        if response.status_code == requests.codes.unauthorized and not self._authorization:
            self._authorization = self._authorize(response.headers.get("WWW-Authenticate", ""))
            response = self._request(method, url)
        if response.status_code == requests.codes.unauthorized and self._login:
            raise RegistryError("rejected your credentials")
        if response.status_code != requests.codes.ok:
            raise RegistryError(
                _STATUS_MESSAGES.get(response.status_code, f"returned HTTP {response.status_code}")
            )
        return response

    def _request(self, method: str, url: str) -> requests.Response:
        response = self._session.request(
            method,
            url,
            headers={"Accept": _ACCEPT},
            timeout=_TIMEOUTS,
            verify=self._verify,  # environment variables would override a session setting
            stream=True,
            allow_redirects=True,
        )
        self._on_response()
        return response

    def _add_authorization(self, request: requests.PreparedRequest) -> requests.PreparedRequest:
        if self._authorization:
            request.headers["Authorization"] = self._authorization
        return request

    def _authorize(self, challenge: str) -> str:
        """Return the Basic or Bearer Authorization header for a WWW-Authenticate challenge."""
        scheme, _, rest = challenge.partition(" ")
        if scheme.lower() != "bearer":
            if not self._login.get("username"):
                raise RegistryError(_STATUS_MESSAGES[401])
            return _basic_auth(self._login)
        challenge_params = parse_dict_header(rest)
        params = {
            key: str(challenge_params[key])
            for key in ("service", "scope")
            if challenge_params.get(key)
        }
        response = self._request_token(str(challenge_params.get("realm", "")), params)
        if response.status_code != requests.codes.ok:
            raise RegistryError(
                "rejected your credentials" if self._login else _STATUS_MESSAGES[401]
            )
        body: dict[str, Any] = response.json()
        return f"Bearer {body.get('token') or body.get('access_token')}"

    def _request_token(self, realm: str, params: dict[str, str]) -> requests.Response:
        if identity := self._login.get("identitytoken"):
            form = {"grant_type": "refresh_token", "refresh_token": identity, "client_id": "swarmd"}
            form |= params
            return self._session.post(realm, data=form, timeout=_TIMEOUTS, verify=self._verify)
        if self._login.get("username"):
            self._authorization = _basic_auth(self._login)
        return self._session.get(realm, params=params, timeout=_TIMEOUTS, verify=self._verify)


def _basic_auth(login: Mapping[str, str]) -> str:
    request = requests.Request(
        "GET", "http://localhost", auth=(login["username"], login["password"])
    )
    return str(request.prepare().headers["Authorization"])


def _parse_platform(fields: Mapping[str, str]) -> Platform | None:
    """Return the platform of a manifest, or None for an attestation.

    Nodes and images use different names for ARM variants, so `arm` matches any architecture.
    """
    os, architecture = fields.get("os", ""), fields.get("architecture", "")
    if "unknown" in (os, architecture) or not (os or architecture):
        return None
    return os, "" if architecture == "arm" else architecture
