"""Route requests to handlers by method and path."""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote

from workers.web.host import Host
from workers.web.http.messages import HandlerResult, Request

if TYPE_CHECKING:
    from workers.web.cluster import Cluster

Version = tuple[int, int]
MIN_VERSION: Final[Version] = (1, 24)
MAX_VERSION: Final[Version] = (1, 52)


@dataclass(frozen=True, slots=True, kw_only=True)
class Call:
    """The argument of a handler: the request, its path parameters and its API version."""

    request: Request
    host: Host
    params: Mapping[str, str]
    version: Version = MAX_VERSION
    path: str = ""  # without the version
    warnings: list[str] = field(default_factory=list)
    """Parts of the request that had no effect. Sent in the Warning header and logged."""

    @property
    def minor(self) -> int:
        """The minor number of the requested API version."""
        return self.version[1]

    async def cluster(self) -> "Cluster":
        """Return a client for the local manager. Raises UnavailableError."""
        from workers.web.cluster import Cluster  # noqa: PLC0415  gRPC is loaded lazily

        author = f"{self.request.caller.removeprefix('user ')} (Docker API)"
        return Cluster(await self.host.channel(), author, self.request.client)


Handler = Callable[[Call], Awaitable[HandlerResult]]


@dataclass(frozen=True, slots=True)
class Route:
    """An endpoint. `path` has no version prefix, for example /services/{id}/update."""

    method: str
    path: str
    handler: Handler


class Router:
    """A set of routes. Literal path segments take precedence over parameters."""

    def __init__(self, routes: Iterable[Route]) -> None:
        self._routes: dict[tuple[str, int], list[tuple[tuple[str, ...], Route]]] = {}
        for route in routes:
            segments = _split_path(route.path)
            candidates = self._routes.setdefault((route.method, len(segments)), [])
            candidates.append((segments, route))
            candidates.sort(
                key=lambda candidate: [segment.startswith("{") for segment in candidate[0]]
            )

    def find(self, method: str, path: str) -> tuple[Route, dict[str, str]] | None:
        """Return the route and the decoded path parameters. HEAD uses the GET route."""
        segments = _split_path(path)
        for pattern, route in self._routes.get(
            ("GET" if method == "HEAD" else method, len(segments)), ()
        ):
            pairs = list(zip(pattern, segments, strict=True))
            if all(expected == segment or expected.startswith("{") for expected, segment in pairs):
                params = {
                    expected[1:-1]: unquote(segment)
                    for expected, segment in pairs
                    if expected[0] == "{"
                }
                return route, params
        return None


def _split_path(path: str) -> tuple[str, ...]:
    return tuple(path.strip("/").split("/"))
