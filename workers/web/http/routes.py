"""Which handler answers which method and path (pure)."""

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
MAX_VERSION: Final[Version] = (1, 51)


@dataclass(frozen=True, slots=True, kw_only=True)
class Call:
    """What a handler gets: the request, what its path names, and the version that was asked for."""

    request: Request
    host: Host
    params: Mapping[str, str]
    version: Version = MAX_VERSION
    path: str = ""  # without the version
    warnings: list[str] = field(default_factory=list)
    """Parts of the request that had no effect. Sent in the Warning header and logged."""

    @property
    def minor(self) -> int:
        """Of the API's version 1.…, in which the client speaks."""
        return self.version[1]

    async def cluster(self) -> "Cluster":
        """Through this node's manager; raises UnavailableError."""
        from workers.web.cluster import Cluster  # noqa: PLC0415  a ping is answered before grpc is there

        return Cluster(await self.host.channel())


Handler = Callable[[Call], Awaitable[HandlerResult]]


@dataclass(frozen=True, slots=True)
class Route:
    """`path` is one without a version, such as /services/{id}/update."""

    method: str
    path: str
    handler: Handler


class Router:
    """All routes of a listener. Where two fit, the one with more fixed words answers."""

    def __init__(self, routes: Iterable[Route]) -> None:
        self._routes: dict[tuple[str, int], list[tuple[tuple[str, ...], Handler]]] = {}
        for route in routes:
            words = _words(route.path)
            here = self._routes.setdefault((route.method, len(words)), [])
            here.append((words, route.handler))
            here.sort(key=lambda one: [word.startswith("{") for word in one[0]])

    def find(self, method: str, path: str) -> tuple[Handler, dict[str, str]] | None:
        """The handler and what the path names, decoded; a HEAD is answered like a GET."""
        words = _words(path)
        for pattern, handler in self._routes.get(
            ("GET" if method == "HEAD" else method, len(words)), ()
        ):
            pairs = list(zip(pattern, words, strict=True))
            if all(fixed == word or fixed.startswith("{") for fixed, word in pairs):
                named = {fixed[1:-1]: unquote(word) for fixed, word in pairs if fixed[0] == "{"}
                return handler, named
        return None


def _words(path: str) -> tuple[str, ...]:
    return tuple(path.strip("/").split("/"))
