"""Request the URL of an artifact: proxies, redirects, and the classification of failures."""

import http.client
import ssl
import string
import urllib.request
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from http import HTTPStatus
from typing import Final
from urllib.parse import quote, unquote, urljoin, urlsplit

import urllib3
from urllib3 import exceptions
from urllib3.util import parse_url

from swarmd import __version__
from swarmd.common import https
from swarmd.features.artifacts.limits import ArtifactError

_MAX_REDIRECTS: Final = 10
_DEFAULT_PORTS: Final = {"http": 80, "https": 443}
_TRANSIENT_STATUSES: Final = frozenset({408, 429, *range(500, 600)}) - {501, 505}
_MAX_CAUSES: Final = 8


class TransientError(ArtifactError):
    """A failure that another attempt may not have. `retry_after` is in seconds."""

    def __init__(self, message: str, retry_after: float = 0.0) -> None:
        super().__init__(message)
        self.retry_after = retry_after


def get(url: str, credentials: Mapping[str, str], timeout: float) -> urllib3.BaseHTTPResponse:
    """Return the successful response, with its body unread.

    urllib3 does not follow the redirects, because it would allow HTTP after HTTPS.
    """
    origin = _origin(url)
    for _ in range(_MAX_REDIRECTS + 1):
        sent = credentials if _origin(url) == origin else {}
        headers = urllib3.HTTPHeaderDict({"User-Agent": f"swarmd/{__version__}"})
        headers.update({"Connection": "close", **sent})
        response = _pool_for(url).urlopen(
            "GET",
            url,
            headers=headers,
            timeout=timeout,
            retries=False,
            redirect=False,
            preload_content=False,
            decode_content=False,
            enforce_content_length=False,  # the reader reports both sizes
        )
        if response.status == HTTPStatus.OK:
            return response
        with closing(response):
            if not (location := response.get_redirect_location()):
                raise _status_error(url, response, has_credentials=bool(sent))
        url = _redirect_target(url, location)
    raise ArtifactError(f"the server redirected more than {_MAX_REDIRECTS} times")


@contextmanager
def translate_errors(stall_seconds: float) -> Iterator[None]:
    """Convert the errors of a request and of reading its response to ArtifactError."""
    try:
        yield
    except (OSError, ValueError, exceptions.HTTPError) as error:
        cause = _root_cause(error)
        if isinstance(cause, TimeoutError):
            raise ArtifactError(f"the download stalled for {stall_seconds:g} s") from error
        if isinstance(cause, http.client.IncompleteRead):
            raise TransientError("the download was truncated") from error
        peer = " at the proxy" if isinstance(error, exceptions.ProxyError) else ""
        message = f"the download failed{peer}: {getattr(cause, 'strerror', None) or cause}"
        is_broken = isinstance(cause, OSError | http.client.HTTPException)
        if isinstance(cause, ssl.SSLError):
            is_broken = isinstance(cause, ssl.SSLEOFError)
        raise (TransientError if is_broken else ArtifactError)(message) from error


def _root_cause(error: BaseException) -> BaseException:
    for _ in range(_MAX_CAUSES):
        wrapped = next((arg for arg in error.args if isinstance(arg, Exception)), error.__cause__)
        if wrapped is None or not isinstance(error, exceptions.HTTPError):
            break
        error = wrapped
    return error


def _pool_for(url: str) -> urllib3.PoolManager:
    parts = urlsplit(url)
    proxy = urllib.request.getproxies().get(parts.scheme)
    if not proxy or urllib.request.proxy_bypass(parts.netloc):
        return urllib3.PoolManager(ssl_context=_tls_context(parts.scheme))
    try:
        address = parse_url(proxy if "://" in proxy else f"http://{proxy}")
    except ValueError:  # its message would contain the password
        raise ArtifactError(f"the node's {parts.scheme}_proxy is not a valid URL") from None
    login = unquote(address.auth) if address.auth else None
    headers = urllib3.make_headers(proxy_basic_auth=login)
    return urllib3.ProxyManager(
        address._replace(auth=None).url,
        proxy_headers=headers,
        ssl_context=_tls_context(parts.scheme, address.scheme),
        proxy_ssl_context=_tls_context(address.scheme),
    )


def _tls_context(*schemes: str | None) -> ssl.SSLContext | None:
    return https.create_context(system_roots=True) if "https" in schemes else None


def _origin(url: str) -> tuple[str | None, str | None, int]:
    parts = parse_url(url)
    return parts.scheme, parts.host, parts.port or _DEFAULT_PORTS[parts.scheme or ""]


def _redirect_target(url: str, location: str) -> str:
    target = urljoin(url, quote(location.strip(), string.punctuation, "latin-1"))
    old, new = urlsplit(url).scheme, urlsplit(target).scheme
    if new not in (old, "https"):
        raise ArtifactError(f"refusing a redirect from {old} to {new}")
    return target.partition("#")[0]


def _status_error(
    url: str, response: urllib3.BaseHTTPResponse, *, has_credentials: bool
) -> ArtifactError:
    status = response.status
    phrase = http.client.responses.get(status, "")
    message = f"{parse_url(url).netloc} returned HTTP {status} {phrase}".strip()
    if status in _TRANSIENT_STATUSES:
        return TransientError(message, _retry_after(response))
    if has_credentials:
        advice = "check the credentials in the secret"
    else:
        advice = "--artifact-secret provides credentials for the URL's own host"
    if status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
        return ArtifactError(f"{message}; {advice}")
    if status == HTTPStatus.NOT_FOUND:
        return ArtifactError(f"{message}; if the file is private, {advice}")
    return ArtifactError(message)


def _retry_after(response: urllib3.BaseHTTPResponse) -> float:
    try:
        return urllib3.Retry().get_retry_after(response) or 0.0
    except (exceptions.InvalidHeader, ValueError, OverflowError):
        return 0.0
