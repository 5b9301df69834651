"""Run the tutorial's releases under load, and count failed requests.

Usage: python -m bench.commands.tutorial

Steps 6 to 8 run as written, on three nodes in separate network and mount namespaces. They join
without SSH, and no node can see the files of another. Requires root, nginx, redis-server and a
package index: the nodes have no route to one, so the application's wheels are downloaded first.
"""

import contextlib
import json
import re
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import click

from tests.support.manual.doc_page import DocPage, Operator
from tests.support.network.networks import Host, lan
from tests.support.nodes.cluster import wait

_PAGE = DocPage("cluster/tutorial.md", "cluster/nodes.md")
_DEPLOY = "swarmd deploy"
_CLIENT = """
import http.client, itertools, json, select, socket, ssl, sys
context = ssl.create_default_context(cafile=sys.argv[1])
for number in itertools.count():
    if select.select([sys.stdin], [], [], 0.02)[0]:
        break
    try:
        sock = socket.create_connection((f"10.0.0.{number % 3 + 1}", 443), 10)
        connection = http.client.HTTPConnection("shop.localhost")
        connection.sock = context.wrap_socket(sock, server_hostname=connection.host)
        connection.request("GET", "/")
        print("release", json.load(connection.getresponse())["release"])
    except Exception as error:
        print("failed:", error)
"""


@dataclass(frozen=True)
class IsolatedHost(Host):
    """A host whose commands also enter the mount namespace of the process `pid`."""

    pid: int
    directory: Path

    def enter(self, *command: str) -> list[str]:
        mounts = ("nsenter", f"--target={self.pid}", "--mount", "env", "-C", str(self.directory))
        return super().enter(*mounts, *command)


@contextlib.contextmanager
def _isolate(node: Operator, others: Sequence[Operator], wheels: Path) -> Iterator[None]:
    """Hide the other nodes' files from the node, and make its pip use the downloaded wheels."""
    config = node.root / "pip.conf"
    config.write_text(f"[install]\nno-index = true\nfind-links = {wheels}\n")
    steps = [f"mount -t tmpfs tmpfs {other.root}" for other in others]
    steps += [f"mount -t tmpfs tmpfs /etc/xdg && install -D {config} /etc/xdg/pip/pip.conf"]
    command = ["unshare", "--mount", "sh", "-ec", "; ".join((*steps, "echo", "exec cat"))]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout is not None
        assert holder.stdout.readline(), "cannot create a mount namespace"
        node.root.chmod(0o711)
        host = node.host
        node.host = IsolatedHost(host.name, host.address, host.port, holder.pid, node.root)
        yield


def _run(node: Operator, command: str, status: int = 0) -> str:
    """Run a command of the page in the project directory, and print its output."""
    assert command in _PAGE.text, f"{command!r} is not on the page"
    start = time.monotonic()
    result = subprocess.run(
        node.host.enter("sh", "-c", f"test -d shop && cd shop; {command}"),
        env=node.environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=300,
        check=False,
    )
    print(
        f"{node.name}# {command}  ({time.monotonic() - start:.1f} s)\n{result.stdout}", flush=True
    )
    assert result.returncode == status, f"exit status {result.returncode}"
    return result.stdout


def _run_block(node: Operator, start: str, status: int = 0) -> list[str]:
    """Run the page's code block that starts with this text. `status` is the last command's."""
    block = re.search(rf"```sh\n({re.escape(start)}.*?)```", _PAGE.text, re.DOTALL)
    assert block is not None
    *first, last = block[1].splitlines()
    return [*(_run(node, command) for command in first), _run(node, last, status)]


def _form_cluster(first: Operator, others: Sequence[Operator]) -> None:
    _run(first, "swarmd start")
    _run(first, "swarmctl cluster join-token -q worker > token")
    for node in others:
        (node.root / "token").write_bytes((first.root / "token").read_bytes())
        _run(node, "swarmd start --join-addr 10.0.0.1:4242 --join-token-file token")


def _deploy(node: Operator) -> None:
    _run(node, "swarmctl proxy enable")
    _run_block(node, "mkdir -p shop/app")
    for name, text in re.findall(
        r"Save this as `(.*?)`:\n\n```\w+\n(.*?)```", _PAGE.text, re.DOTALL
    ):
        (node.root / "shop" / name).write_text(text)
    _run_block(node, _DEPLOY)
    assert "Nothing changed" in _run(node, _DEPLOY)


def _ship_and_roll_back(node: Operator) -> None:
    shipped = json.loads(_run_block(node, "sed -i 's/^RELEASE = 1")[-1])
    assert shipped == {"release": 2, "schema": "2", "shipped": "1"}
    _run_block(node, "sed -i 's/^RELEASE = 2", status=1)
    rolled_back = json.loads(_run_block(node, "swarmd status shop")[-1])
    assert rolled_back == shipped | {"schema": "3"}  # A rollback skips the migration.
    _run(node, "curl -sS --cacert ca.crt -X POST https://shop.localhost/orders")
    logs = "swarmd logs --tail 3 worker"
    wait(lambda: "release 2 shipped order 2" in _run(node, logs), "the rolled back worker")


@click.command()
def main() -> None:
    """Run the tutorial's releases and count failed requests."""
    with contextlib.ExitStack() as stack:
        # A sandbox has its own /tmp.
        wheels = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/srv")))
        wheels.chmod(0o755)
        download = ("python3", "-m", "pip", "download", "--quiet", f"--dest={wheels}")
        subprocess.run([*download, "flask", "gunicorn", "redis"], check=True)
        net = stack.enter_context(lan())
        nodes = [stack.enter_context(Operator(net.host(), f"node{n}", _PAGE)) for n in (1, 2, 3)]
        for node in nodes:
            node.environment |= {"SWARMD_ENGINE_ADDR": "supervisor://"}
            del node.environment["SWARMD_NETWORKS"]
            others = [other for other in nodes if other is not node]
            stack.enter_context(_isolate(node, others, wheels))
        _form_cluster(nodes[0], nodes[1:])
        _deploy(nodes[0])
        results = stack.enter_context(tempfile.TemporaryFile("w+"))
        client = net.host().enter(sys.executable, "-c", _CLIENT, f"{nodes[0].root}/shop/ca.crt")
        with subprocess.Popen(client, stdin=subprocess.PIPE, stdout=results):
            _ship_and_roll_back(nodes[0])
        results.seek(0)
        counts = Counter(results.read().splitlines())
    failed = sum(count for outcome, count in counts.items() if outcome.startswith("failed"))
    print(f"{counts.total()} requests, {failed} failed: {dict(counts)}")


if __name__ == "__main__":
    main()
