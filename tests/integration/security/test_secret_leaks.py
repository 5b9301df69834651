"""Search real nodes for leaks of every kind of secret.

The search covers logs, command output, API responses, files that other users can read, encrypted
files, and the command line and environment of every process.
"""

import base64
import json
import re
import stat
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import grpc
import pytest
from cryptography.hazmat.primitives import serialization

from swarmd import api
from swarmd.security import unlock_key
from swarmd.security.root_ca import RootCA
from tests.fakes.running_node import is_alive
from tests.support.nodes.cluster import RealNode, wait

PAYLOAD = b"payload-of-a-secret-7f3a"
TEMPLATED = b"payload-of-a-templated-config-91bc"
PASSWORD = "password-at-the-registry-55d0"
OTHERS_MAY_READ = stat.S_IROTH | stat.S_IRGRP


@dataclass
class Secrets:
    """The byte patterns that identify each named secret."""

    forms: dict[str, list[bytes]] = field(default_factory=dict)

    def add(self, name: str, *values: bytes) -> None:
        """Register the values and their base64 encodings, as used in JSON and PEM."""
        encoded = [base64.b64encode(value)[:-4] for value in values]
        self.forms[name] = [*values, *encoded]

    def add_key(self, name: str, pem: bytes) -> None:
        """Register a private key by its scalar, which every binary encoding contains."""
        key = serialization.load_pem_private_key(pem, None)
        number = key.private_numbers().private_value.to_bytes(32, "big")  # type: ignore[union-attr]
        self.add(name, number, pem.split(b"\n")[2])

    def find_in(self, text: bytes) -> set[str]:
        return {name for name, forms in self.forms.items() if any(form in text for form in forms)}


class Nodes:
    """A manager and a worker whose tasks read a secret, and all of their secrets."""

    def __init__(self, manager: RealNode, worker: RealNode) -> None:
        self.manager, self.worker = manager, worker
        self.secrets = Secrets()
        self.outputs: list[bytes] = []  # command output and API responses

    def ctl(self, *args: str) -> str:
        result = self.manager.ctl(*args)
        self.outputs.append((result.stdout + result.stderr).encode())
        return result.stdout

    @property
    def both(self) -> tuple[RealNode, RealNode]:
        return self.manager, self.worker


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    directory = tmp_path_factory.mktemp("ca")
    root_key = write_root_ca(directory)
    options = (f"--root-ca-cert={directory}/ca.crt", f"--root-ca-key={directory}/ca.key")
    with (
        RealNode("--log-level=debug", *options) as manager,
        RealNode("--log-level=debug") as worker,
    ):
        manager.run()
        nodes = Nodes(manager, worker)
        nodes.secrets.add_key("root CA key", root_key)
        record_tokens(nodes, "first")
        join(nodes)
        make_objects(nodes)
        rotate(nodes)
        record_node_keys(nodes)
        collect_outputs(nodes)
        yield nodes


def write_root_ca(directory: Path) -> bytes:
    root = RootCA.create(time.time())
    (directory / "ca.crt").write_bytes(root.certificate_pem)
    (directory / "ca.key").write_bytes(root.key_pem)
    return root.key_pem


def record_tokens(nodes: Nodes, when: str) -> None:
    (cluster,) = nodes.manager.call("ListClusters", api.ListClustersRequest()).clusters
    for role in ("worker", "manager"):
        token = getattr(cluster.root_ca.join_tokens, role)
        nodes.secrets.add(f"{when} {role} token", token.rpartition("-")[2].encode())


def join(nodes: Nodes) -> None:
    (cluster,) = nodes.manager.call("ListClusters", api.ListClustersRequest()).clusters
    token = nodes.worker.root / "token"
    token.write_text(cluster.root_ca.join_tokens.worker)
    token.chmod(0o600)
    nodes.worker.options += (f"--join-addr={nodes.manager.remote}", f"--join-token-file={token}")
    nodes.worker.run()
    token.unlink()
    nodes.worker.options = nodes.worker.options[:1]


def make_objects(nodes: Nodes) -> None:
    nodes.secrets.add("secret's payload", PAYLOAD)
    nodes.secrets.add("config's templated payload", TEMPLATED)
    auth = base64.urlsafe_b64encode(json.dumps({"password": PASSWORD}).encode())
    nodes.secrets.add("registry auth", auth, PASSWORD.encode())
    spec = api.SecretSpec(annotations=api.Annotations(name="key"), data=PAYLOAD)
    secret = nodes.manager.call("CreateSecret", api.CreateSecretRequest(spec=spec)).secret
    templating = api.Driver(name="golang")
    spec = api.ConfigSpec(
        annotations=api.Annotations(name="c"),
        data=b"{{ secret `key` }}" + TEMPLATED,
        templating=templating,
    )
    config = nodes.manager.call("CreateConfig", api.CreateConfigRequest(spec=spec)).config
    for node_id in (node.report["node_id"] for node in nodes.both):
        service = nodes.manager.create_service(
            "/bin/sh",
            "-c",
            'cat "$CREDENTIALS_DIRECTORY"/* >/dev/null; sleep 1000',
            task={"placement": api.Placement(constraints=[f"node.id=={node_id}"])},
            secrets=[reference(api.SecretReference, "secret", secret.id, "key")],
            configs=[reference(api.ConfigReference, "config", config.id, "c")],
            pull_options=api.ContainerSpec.PullOptions(registry_auth=auth.decode()),
        )
        nodes.manager.wait_running(service, 1)


def reference(kind, prefix: str, object_id: str, name: str):
    fields = {f"{prefix}_id": object_id, f"{prefix}_name": name}
    return kind(**fields, file=api.FileTarget(name=name, mode=0o400))


def rotate(nodes: Nodes) -> None:
    """Rotate the join tokens and enable autolock, recording the new secrets."""
    for role in ("worker", "manager"):
        nodes.manager.ctl("cluster", "update", "default", f"--rotate-join-token={role}")
    record_tokens(nodes, "second")
    assert 0 == nodes.manager.ctl("cluster", "update", "--autolock").returncode
    output = nodes.manager.ctl("cluster", "unlock-key").stdout
    match = re.search(r"SWMKEY-1-\S+", output)
    assert match
    nodes.secrets.add("unlock key", unlock_key.parse(match[0]))
    key = nodes.manager.state_dir / "certificates/swarm-node.key"
    wait(lambda: b"ENCRYPTED" in key.read_bytes(), "the encrypted key")


def record_node_keys(nodes: Nodes) -> None:
    """Record the worker's key. The manager's key is already encrypted."""
    pem = (nodes.worker.state_dir / "certificates/swarm-node.key").read_text()
    body = re.sub(r"^[a-z-]+: .*\n", "", pem, flags=re.MULTILINE).replace("\n\n", "\n")
    nodes.secrets.add_key("worker's key", body.encode())


def collect_outputs(nodes: Nodes) -> None:
    """Collect output and errors, except from the commands that are meant to print tokens."""
    for noun in ("node", "service", "task", "secret", "config", "network"):
        nodes.ctl(noun, "ls")
        nodes.ctl(noun, "ls", "--format", "json")
    for noun, name in (("secret", "key"), ("config", "c")):
        nodes.ctl(noun, "inspect", name)
    nodes.ctl("ca", "show")
    for node in nodes.both:
        for args in (("status",), ("status", "--format", "json")):
            result = node.swarmd(*args)
            nodes.outputs.append((result.stdout + result.stderr).encode())
    duplicate = api.SecretSpec(annotations=api.Annotations(name="key"), data=PAYLOAD)
    for method, request in (
        ("CreateSecret", api.CreateSecretRequest(spec=duplicate)),
        ("UpdateCluster", api.UpdateClusterRequest(cluster_id="x", spec=api.ClusterSpec())),
    ):
        with pytest.raises(grpc.RpcError) as caught:
            nodes.manager.call(method, request)
        nodes.outputs.append(str(caught.value.details()).encode())
    for method, request in (
        ("ListSecrets", api.ListSecretsRequest()),
        ("ListNodes", api.ListNodesRequest()),
        ("ListTasks", api.ListTasksRequest()),
    ):
        nodes.outputs.append(nodes.manager.call(method, request).SerializeToString())


def list_files(node: RealNode) -> list[Path]:
    files = (path for path in node.root.rglob("*") if path.is_file() and not path.is_symlink())
    return [path for path in files if not path.is_socket()]


def test_logs_and_responses_contain_no_secrets(nodes: Nodes):
    texts = {"log": nodes.manager.log + nodes.worker.log}
    leaks = {name: nodes.secrets.find_in(text.encode()) for name, text in texts.items()}
    assert {"log": set()} == leaks
    # As in SwarmKit, these are part of specs that API clients may read.
    allowed = {"registry auth", "config's templated payload"}
    assert set() == nodes.secrets.find_in(b"\0".join(nodes.outputs)) - allowed


def test_command_lines_and_environments_contain_no_secrets(nodes: Nodes):
    leaks = {}
    for node in nodes.both:
        for pid in node.processes():
            text = b"".join(
                Path(f"/proc/{pid}/{name}").read_bytes()
                for name in ("cmdline", "environ")
                if is_alive(pid)
            )
            leaks |= {pid: names} if (names := nodes.secrets.find_in(text)) else {}
    assert {} == leaks


def test_files_readable_by_others_contain_no_secrets(nodes: Nodes):
    leaks = {
        str(path): names
        for node in nodes.both
        for path in list_files(node)
        if path.stat().st_mode & OTHERS_MAY_READ
        if (names := nodes.secrets.find_in(path.read_bytes()))
    }
    assert {} == leaks


def find_leaks_in_files(nodes: Nodes, node: RealNode) -> dict[str, set[str]]:
    """Map each state file to the secrets that it contains.

    Registry credentials are allowed in the agent's task database, which stores assignments
    unchanged and is readable only by its owner.
    """
    leaks = {
        path.relative_to(node.state_dir).as_posix(): nodes.secrets.find_in(path.read_bytes())
        for path in list_files(node)
        if path.is_relative_to(node.state_dir)
    }
    for name, names in leaks.items():
        if name.startswith("worker/tasks.db"):
            names.discard("registry auth")
    return {name: names for name, names in leaks.items() if names}


def test_autolocked_manager_files_contain_no_secrets(nodes: Nodes):
    assert {} == find_leaks_in_files(nodes, nodes.manager)


def test_worker_files_contain_only_its_own_key(nodes: Nodes):
    leaks = find_leaks_in_files(nodes, nodes.worker)
    assert {"certificates/swarm-node.key": {"worker's key"}} == leaks
