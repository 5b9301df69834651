"""Contents, permissions and lifetime of host process secrets and configs on a real node."""

import os
import pwd
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmd import api
from tests.fakes.running_node import freeze
from tests.support.consistency.quorum import suspend
from tests.support.nodes.cluster import RealNode, wait

KEY = b"correct-horse-battery-staple"
PLAIN = b"listen 8080\n"
TEMPLATE = (
    b'user={{ env "USER_NAME" }} key={{ secret "key" }} slot={{ .Task.Slot }} {{ config "c" }}'
)
SHOW = 'cd "$CREDENTIALS_DIRECTORY"; for f in *; do echo "== $f"; cat "$f"; done; sleep 1000'
LIST = 'stat -c "%a %u %n" "$CREDENTIALS_DIRECTORY" "$CREDENTIALS_DIRECTORY"/*; sleep 1000'

needs_root = pytest.mark.skipif(os.getuid() != 0, reason="switching users requires root")


@pytest.fixture(scope="module")
def node() -> Iterator[RealNode]:
    with RealNode() as node:
        node.run()
        yield node


def secret(node: RealNode, name: str, data: bytes, **fields) -> api.SecretReference:
    spec = api.SecretSpec(annotations=api.Annotations(name=name), data=data, **fields)
    created = node.call("CreateSecret", api.CreateSecretRequest(spec=spec)).secret
    return api.SecretReference(secret_id=created.id, secret_name=name, file=file_target("key"))


def config(node: RealNode, name: str, data: bytes, **fields) -> api.ConfigReference:
    spec = api.ConfigSpec(annotations=api.Annotations(name=name), data=data, **fields)
    created = node.call("CreateConfig", api.CreateConfigRequest(spec=spec)).config
    return api.ConfigReference(config_id=created.id, config_name=name, file=file_target("c"))


def file_target(name: str, **fields) -> api.FileTarget:
    return api.FileTarget(name=name, **fields)


def read_output(node: RealNode, service_id: str, lines: int = 1) -> list[str]:
    """Wait until the service's only task has printed this many lines, and return them."""
    task = next(iter(node.wait_running(service_id, 1)))
    log = node.state_dir / "tasks" / task / "stdout.log"
    wait(lambda: log.exists() and len(log.read_text().splitlines()) >= lines, "output")
    return log.read_text().splitlines()


def credentials_dir(node: RealNode, service_id: str) -> Path:
    """Return the CREDENTIALS_DIRECTORY of the service's only task."""
    pid = next(iter(node.wait_running(service_id, 1).values()))
    environment = Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")
    (variable,) = [entry for entry in environment if entry.startswith(b"CREDENTIALS_DIRECTORY=")]
    return Path(variable.decode().partition("=")[2])


def wait_rejection(node: RealNode, service_id: str) -> str:
    def rejected() -> list[str]:
        state = api.TaskState.REJECTED
        return [task.status.err for task in node.tasks(service_id) if task.status.state == state]

    wait(rejected, "a rejected task")
    return rejected()[0]


def test_task_reads_secrets_configs_and_templates(node: RealNode):
    templated = config(node, "templated", TEMPLATE, templating=api.Driver(name="golang"))
    templated.file.name = "filled"
    service = node.create_service(
        "/bin/sh",
        "-c",
        SHOW,
        env=["USER_NAME=ada"],
        secrets=[secret(node, "reads", KEY)],
        configs=[config(node, "reads", PLAIN), templated],
    )
    expected = [*PLAIN.decode().splitlines(), "== filled"]
    filled = f"user=ada key={KEY.decode()} slot=1 listen 8080"
    assert ["== c", *expected, filled, f"== key\n{KEY.decode()}"] == [
        *read_output(node, service, 6)[:4],
        "\n".join(read_output(node, service, 6)[4:]),
    ]
    node.remove_service(service)


def test_files_are_private_on_tmpfs_and_removed_with_service(node: RealNode):
    reference = secret(node, "memory", KEY)
    reference.file.name = "tls/key"
    service = node.create_service("sleep", "1000", secrets=[reference])
    directory = credentials_dir(node, service)
    kind = subprocess.check_output(["stat", "-f", "-c", "%T", directory], text=True)
    assert "tmpfs" == kind.strip()
    assert KEY == (directory / "tls/key").read_bytes()
    assert (0o500, 0o500, 0o400) == tuple(
        (directory / name).stat().st_mode & 0o7777 for name in (".", "tls", "tls/key")
    )
    node.remove_service(service)
    wait(lambda: not directory.exists(), "file removal")


@needs_root
def test_files_are_readable_only_by_task_user(node: RealNode):
    user = pwd.getpwnam("nobody")
    loose = secret(node, "loose", KEY)
    loose.file.name, loose.file.mode = "loose", 0o444
    service = node.create_service(
        "/bin/sh", "-c", LIST, user="nobody", secrets=[secret(node, "strict", KEY), loose]
    )
    directory = credentials_dir(node, service)
    assert [
        f"550 0 {directory}",  # The group's bits are the mask of the ACL.
        f"400 {user.pw_uid} {directory}/key",
        f"444 {user.pw_uid} {directory}/loose",
    ] == read_output(node, service, 3)
    other = pwd.getpwnam("daemon")
    result = subprocess.run(
        ["cat", directory / "loose"],
        user=other.pw_uid,
        group=other.pw_gid,
        capture_output=True,
        check=False,
    )
    assert (1, b"") == (result.returncode, result.stdout)
    node.remove_service(service)


@needs_root
def test_reference_sets_owner_and_mode(node: RealNode):
    reference = secret(node, "owner", KEY)
    reference.file.MergeFrom(api.FileTarget(uid="1", gid="2", mode=0o640))
    service = node.create_service("sleep", "1000", secrets=[reference])
    stat = (credentials_dir(node, service) / "key").stat()
    assert (1, 2, 0o640) == (stat.st_uid, stat.st_gid, stat.st_mode & 0o7777)
    node.remove_service(service)


def test_files_are_removed_when_task_exits(node: RealNode):
    script = 'echo "$CREDENTIALS_DIRECTORY"; cat "$CREDENTIALS_DIRECTORY"/key'
    service = node.create_service(
        "/bin/sh",
        "-c",
        script,
        secrets=[secret(node, "ends", KEY)],
        task={"restart": api.RestartPolicy(condition=api.RestartPolicy.NONE)},
    )
    state = api.TaskState.COMPLETE
    wait(lambda: [task.status.state for task in node.tasks(service)] == [state], "completion")
    log = node.state_dir / "tasks" / node.tasks(service)[0].id / "stdout.log"
    directory, key = log.read_text().splitlines()
    assert KEY.decode() == key
    assert not Path(directory).exists()
    node.remove_service(service)


def test_files_are_removed_while_agent_is_suspended(node: RealNode):
    service = node.create_service("sleep", "1000", secrets=[secret(node, "alone", KEY)])
    directory = credentials_dir(node, service)
    with suspend([node.pid, node.worker_pid("agent")]):
        os.kill(next(iter(node.running(service).values())), signal.SIGKILL)
        wait(lambda: not directory.exists(), "file removal")
    node.remove_service(service)


def test_agent_restart_removes_only_files_of_exited_tasks(node: RealNode):
    killed, surviving = (
        node.create_service(
            "sleep",
            "1000",
            secrets=[secret(node, name, KEY)],
            task={"restart": api.RestartPolicy(condition=api.RestartPolicy.NONE)},
        )
        for name in ("swept", "stays")
    )
    removed, kept = credentials_dir(node, killed), credentials_dir(node, surviving)
    agent = node.worker_pid("agent")
    freeze(agent)
    os.kill(next(iter(node.running(killed).values())), signal.SIGKILL)
    os.kill(agent, signal.SIGKILL)
    wait(lambda: not removed.exists(), "the sweep")
    node.wait_ready(without=agent)
    assert KEY == (kept / "key").read_bytes()
    for service in (killed, surviving):
        node.remove_service(service)


def test_secret_in_use_cannot_be_removed(node: RealNode):
    reference = secret(node, "used", KEY)
    service = node.create_service("sleep", "1000", secrets=[reference])
    refused = node.ctl("secret", "rm", "used")
    assert 1 == refused.returncode
    assert "is in use by the following service" in refused.stderr
    node.remove_service(service)
    assert 0 == node.ctl("secret", "rm", "used").returncode


@pytest.mark.parametrize(
    ("target", "reason"),
    [
        ("/etc/key", "secrets: target /etc/key: must be a relative path"),
        ("../key", "secrets: target '../key' is not a valid file name"),
        ("a//b", "secrets: target 'a//b' is not a valid file name"),
    ],
)
def test_invalid_target_rejects_task(node: RealNode, target, reason):
    reference = secret(node, f"t{len(target)}{target[-1]}", KEY)
    reference.file.name = target
    service = node.create_service("sleep", "1000", secrets=[reference])
    assert wait_rejection(node, service).startswith(reason)
    node.remove_service(service)


def test_secret_data_does_not_leak(node: RealNode):
    """Search logs, errors, command output and files. Store encryption has separate tests."""
    payload, other_payload = b"thrice-hidden-1", b"thrice-hidden-2"
    bad = b'{{ index (secret "key") "thrice-hidden-3" }}'
    service = node.create_service("sleep", "1000", secrets=[secret(node, "shown", payload)])
    node.wait_running(service, 1)
    failing = node.create_service(
        "sleep",
        "1000",
        secrets=[secret(node, "wrong", other_payload)],
        configs=[config(node, "wrong", bad, templating=api.Driver(name="golang"))],
    )
    outputs = [wait_rejection(node, failing)]
    assert "template expansion failed" in outputs[0]
    for noun, names in (("secret", ["shown", "wrong"]), ("service", [service, failing])):
        for form in ("table", "json"):
            outputs += [node.ctl(noun, "inspect", name, "--format", form).stdout for name in names]
            outputs.append(node.ctl(noun, "ls", "--format", form).stdout)
    outputs += [node.ctl("task", "ls", "-a", "--format", "proto").stdout, node.log]
    outputs += [node.swarmd("status", "--json").stdout, *node.processes().values()]
    files = [path for path in node.state_dir.rglob("*") if path.is_file()]
    contents = {path: path.read_bytes() for path in files if "store" not in path.parts}
    assert node.state_dir / "run/node.json" in contents
    assert any(path.suffix == ".log" for path in contents)
    for hidden in (b"thrice-hidden", KEY):
        assert not [text for text in outputs if hidden.decode() in text]
        task_logs = {path for path in contents if path.name == "stdout.log"}
        assert [] == [path for path in contents.keys() - task_logs if hidden in contents[path]]
    for service_id in (service, failing):
        node.remove_service(service_id)
