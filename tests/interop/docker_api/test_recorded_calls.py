"""What Docker's clients said to a Docker Engine is answered alike by a node of ours."""

import re
from collections.abc import Iterator

import pytest

from tests.interop.docker_api.replay import RECORDED_CALLS, Replay
from tests.support.cluster import RealNode
from tests.support.docker_engine import busybox_tar, docker_daemon, skip_reason

pytestmark = [
    pytest.mark.interop,
    pytest.mark.skipif(bool(skip_reason()), reason=skip_reason() or ""),
    pytest.mark.timeout(300),
]

ELSEWHERE = ("outside a swarm", "swarm init", "on a worker", "two nodes", "leave, forced")
"""Said to a host of no swarm, or in another cluster."""
NO_NETWORK = r"Networks|VirtualIPs|Gateway|\.Options|IPAM|Warnings|\.Mode is missing: 'vip'"
NODE = r"Labels|Plugins|ManagerStatus\.Addr"
ANOTHER = {
    "version": r"ersion|Components|BuildTime|GitCommit|Platform",
    "version too new": "1.51",
    "version too old": "1.24",
    "info of a manager": r"\.(Driver|Images|Labels|LiveRestore|NEvents|Registry|Swarm)",
    "network by name": rf"{NO_NETWORK}|\.Containers",
    "network remove, in use": "status 204",
    "nodes": NODE,
    "node": NODE,
    "docker-py: GET /nodes": NODE,
    "events so far": "",  # another cluster has others: test_clients.py looks at them
    "tasks, up to date, as the progress bar asks": "Ports",  # Docker names each twice, for IPv6
    "tasks that failed": r"\.ID is",  # any of them may be the first
    "docker service create: GET /tasks": "Status|NodeID",  # as far as it was at that moment
    "service create, body not JSON": "message",
    "logs without a stream": "status 400",
}
"""What differs for a reason, by the name of the call: docs/reference/compatibility.md has them."""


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


def test_each_call_has_the_answer_that_docker_gave(replay: Replay) -> None:
    wrong = []
    for call in RECORDED_CALLS:
        if any(words in call["name"] for words in ELSEWHERE):
            continue
        known = re.compile(ANOTHER.get(call["name"], NO_NETWORK) + "|[Ii]nvalid filter")
        wrong += [f"{call['name']}: {one}" for one in replay.differences(call, known)]
    assert not wrong, "\n".join(wrong)
