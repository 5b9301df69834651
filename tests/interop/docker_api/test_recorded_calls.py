"""swarmd responds to recorded client requests in the same way as Docker Engine did."""

import re
from collections.abc import Iterator

import pytest

from tests.interop.docker_api.replay import RECORDED_CALLS, Replay
from tests.support.nodes.cluster import RealNode
from tests.support.servers.docker_engine import busybox_tar, docker_daemon, skip_reason

pytestmark = [
    pytest.mark.interop,
    pytest.mark.skipif(bool(skip_reason()), reason=skip_reason() or ""),
    pytest.mark.timeout(300),
]

SKIPPED_CALLS = ("outside a swarm", "swarm init", "on a worker", "two nodes", "leave, forced")
"""Calls that were recorded outside a swarm or in a different cluster."""
NETWORK_FIELDS = r"Networks|VirtualIPs|Gateway|\.Options|IPAM|Warnings|\.Mode is missing: 'vip'"
NODE_FIELDS = r"Labels|Plugins|ManagerStatus\.Addr"
KNOWN_DIFFERENCES = {
    "version": r"ersion|Components|BuildTime|GitCommit|Platform",
    "version too new": "1.52",
    "version too old": "1.24",
    "info of a manager": r"\.(Driver|Images|Labels|LiveRestore|NEvents|Registry|Swarm)",
    "network by name": rf"{NETWORK_FIELDS}|\.Containers",
    "network remove, in use": "status 204",
    "nodes": NODE_FIELDS,
    "node": NODE_FIELDS,
    "docker-py: GET /nodes": NODE_FIELDS,
    "events so far": "",  # specific to each cluster; covered by test_clients.py
    "tasks, up to date, as the progress bar asks": "Ports",  # Docker repeats them for IPv6
    "tasks that failed": r"\.ID is",  # the order is undefined
    "docker service create: GET /tasks": "Status|NodeID",  # depends on timing
    "service create, body not JSON": "message",
    "logs without a stream": "status 400",
}
"""Intended differences by call name. See docs/reference/docker.md."""


@pytest.fixture(scope="module")
def replay() -> Iterator[Replay]:
    with docker_daemon() as engine:
        with engine.client() as client:
            for tag in ("1", "2"):
                client.import_image_from_data(
                    busybox_tar(),
                    repository="127.0.0.1:1/app",
                    tag=tag,
                    changes=['CMD ["sleep", "1000"]'],
                )
        with RealNode("--engine-addr=supervisor://", f"--engine-addr={engine.address}") as node:
            socket = node.root / "docker.sock"
            node.options += (f"--listen-engine-api={socket}",)
            node.run()
            yield Replay(socket)


def test_responses_match_docker_engine(replay: Replay) -> None:
    failures = []
    for call in RECORDED_CALLS:
        if any(fragment in call["name"] for fragment in SKIPPED_CALLS):
            continue
        ignored = re.compile(
            KNOWN_DIFFERENCES.get(call["name"], NETWORK_FIELDS) + "|[Ii]nvalid filter"
        )
        failures += [f"{call['name']}: {line}" for line in replay.differences(call, ignored)]
    assert not failures, "\n".join(failures)
