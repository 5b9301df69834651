"""Send HTTP requests from another network namespace, and count the responses."""

import contextlib
import http.client
import threading
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

from tests.support.host.namespaces import enter_network_namespace
from tests.support.network.networks import Host
from tests.support.nodes.cluster import wait


def get(address: str, path: str) -> str:
    """Return the ID of the task that responded, or a description of the failure."""
    try:
        with contextlib.closing(http.client.HTTPConnection(address, timeout=10)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            if response.status == 200:
                return response.read().decode().strip()
            return f"failed: {address}{path}: {response.status}"
    except OSError as error:
        return f"failed: {address}{path}: {error!r}"


@contextlib.contextmanager
def traffic(client: Host, urls: Sequence[tuple[str, str]]) -> Iterator[Counter[str]]:
    """Count responses until the block exits. Once all URLs work, no request may fail."""
    counts, stop = Counter[str](), threading.Event()

    def send() -> None:
        while not stop.wait(0.05):
            counts.update([get(*url) for url in urls])

    with ThreadPoolExecutor(1) as thread:
        thread.submit(enter_network_namespace, f"/run/netns/{client.name}").result()
        for url in urls:
            wait(lambda url=url: "failed" not in thread.submit(get, *url).result(), str(url))
        sender = thread.submit(send)
        try:
            yield counts
        finally:
            stop.set()
        sender.result()
    assert {} == {key: count for key, count in counts.items() if "failed" in key}
