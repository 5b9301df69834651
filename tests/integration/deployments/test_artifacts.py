"""Artifacts and data directories on a real node."""

import os
import pwd
import signal
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmd import api
from swarmd.rules.settings import options
from swarmd.state.artifact_dirs import ArtifactDirs
from swarmd.state.state_dir import StateDir
from tests.fakes.running_node import is_alive
from tests.support.nodes.cluster import RealNode, wait
from tests.support.servers.artifact_server import (
    ArtifactServer,
    artifact_server,
    entry,
    pin,
    tar_of,
)

FAST = ("--update-monitor=100ms", "--rollback-monitor=100ms", "--timeout=120")
USER = "nobody" if os.getuid() == 0 else pwd.getpwuid(os.getuid()).pw_name


@pytest.fixture(scope="module")
def node() -> Iterator[RealNode]:
    with RealNode() as node:
        node.root.chmod(0o711)
        node.run()
        yield node


@pytest.fixture
def server() -> Iterator[ArtifactServer]:
    with artifact_server() as server:
        yield server


def script(version: str) -> bytes:
    return f"#!/bin/sh\necho version {version}\nexec sleep 10000\n".encode()


def ctl(node: RealNode, *args: str) -> str:
    result = node.ctl(*args)
    assert 0 == result.returncode, result.stdout + result.stderr
    return result.stdout + result.stderr


def create(node: RealNode, name: str, *flags: str, command: str = "./run") -> str:
    return ctl(node, "service", "create", f"--name={name}", *FAST, *flags, "host", command).split()[
        0
    ]


def logs(node: RealNode, name: str) -> str:
    return ctl(node, "service", "logs", "--raw", name)


def directory_of(pid: int) -> Path:
    return Path(f"/proc/{pid}/cwd").readlink()


def environment_of(pid: int) -> dict[str, str]:
    entries = Path(f"/proc/{pid}/environ").read_text().split("\0")
    return dict(entry.split("=", 1) for entry in entries if entry)


def dirs_of(node: RealNode) -> ArtifactDirs:
    return ArtifactDirs(StateDir(node.state_dir))


def test_url_is_pinned_installed_once_and_rolled_back_without_the_server(node, server):
    first = tar_of({"run": script("one")}, compression="gz")
    url = server.add("app.tar.gz", first)
    setup = '--artifact-setup=echo "setup as $(id -un)"; echo x >> built'
    service = create(node, "web", f"--artifact={url}", setup, f"--user={USER}", "--replicas=3")
    spec = node.call("GetService", api.GetServiceRequest(service_id=service)).service.spec
    assert pin(url, first) == str(options.of_service(spec).artifact)
    (directory,) = set(map(directory_of, node.running(service).values()))
    assert "x\n" == (directory / "built").read_text()
    assert USER == (directory / "run").owner()
    assert 2 == server.count("app.tar.gz")  # once to pin it, and once for the node
    wait(lambda: logs(node, "web").count("version one") == 3, "the output of all replicas")
    assert 1 == logs(node, "web").count(f"setup as {USER}")

    server.add("app.tar.gz", tar_of({"run": script("two")}))
    ctl(node, "service", "update", "--timeout=120", f"--artifact={url}", "web")
    assert directory not in set(map(directory_of, node.running(service).values()))

    server.handlers.clear()
    assert "keeping its current digest" in ctl(
        node, "service", "update", f"--artifact={url}", "web"
    )
    ctl(node, "service", "restart", "--timeout=120", "web")
    ctl(node, "service", "rollback", "--timeout=120", "--to=1", "web")
    assert {directory} == set(map(directory_of, node.running(service).values()))
    assert "x\n" == (directory / "built").read_text()

    ctl(node, "service", "rm", "web")
    wait(lambda: not directory.exists(), "the deletion of the release")


def test_bad_artifacts_leave_the_old_release_running(node, server):
    good = script("good")
    service = create(node, "stable", f"--artifact={server.add('run', good)}")
    before = node.running(service)
    escape = tar_of({"../escaped": b""})
    link = tar_of(entry("etc", tarfile.SYMTYPE, "/etc"))
    for cause, flag in {
        "checksum mismatch": pin(server.add("other", good), b"other"),
        "truncated after 10 of 99 bytes": pin(
            server.add("short", good[:10], Content_Length="99"), b""
        ),
        "size limit of 2 GiB": pin(server.add("huge", b"", Content_Length=str(3 << 30)), b""),
        "HTTP 404": pin(f"{server.url}/missing", b""),
        "'../escaped' is outside the directory": server.add("escape.tar", escape),
        "'etc' is a link that points outside": server.add("link.tar", link),
    }.items():
        result = node.ctl("service", "update", "--timeout=120", f"--artifact={flag}", "stable")
        assert (1, True) == (result.returncode, cause in result.stderr), result.stderr
        assert before == node.running(service)
    for cause, flags in {
        "timed out after 0.1 s": ["--artifact-setup=sleep 10000", "--artifact-setup-timeout=100ms"],
        "the setup command exited with 3": [
            "--artifact-setup=echo no compiler >&2; exit 3",
            "--artifact-setup-timeout=0",
        ],
    }.items():
        artifact = f"--artifact={server.url}/run"
        result = node.ctl("service", "update", "--timeout=120", artifact, *flags, "stable")
        assert (1, True) == (result.returncode, cause in result.stderr), result.stderr
        assert before == node.running(service)
    wait(lambda: "no compiler" in logs(node, "stable"), "the output of the failed setup")
    assert not (dirs_of(node).releases / "escaped").exists()
    ctl(node, "service", "rm", "stable")


def test_installation_starts_again_after_the_agent_is_killed(node, server, tmp_path):
    service = create(node, "killed", f"--artifact={server.add('run', script('old'))}")
    before, marker = node.running(service), tmp_path / "pid"
    setup = f"echo x >> built; test -e {marker} || {{ echo $$ > {marker}; sleep 10000; }}"
    ctl(node, "service", "update", "--detach", f"--artifact-setup={setup}", "killed")
    wait(
        lambda: any("running the setup command" in task.status.err for task in node.tasks(service)),
        "the progress in the task's status",
    )
    wait(lambda: marker.exists() and marker.read_text(), "the setup command")
    assert before == node.running(service)

    os.kill(agent := node.worker_pid("agent"), signal.SIGKILL)
    node.wait_ready(without=agent)
    (pid,) = node.wait_running(service, 1, exclude=before).values()
    assert "x\n" == (directory_of(pid) / "built").read_text()
    assert not is_alive(int(marker.read_text()))
    ctl(node, "service", "rm", "killed")


def test_agent_killed_while_unpacking_leaves_no_partial_release(node, server):
    service = create(node, "unpacking", f"--artifact={server.add('run', script('old'))}")
    before = node.running(service)
    files = {f"lib/{number}": b"code" for number in range(3000)}
    content = tar_of({"run": script("new")}, files)
    artifact = pin(server.add("many.tar", content), content)
    ctl(node, "service", "update", "--detach", f"--artifact={artifact}", "unpacking")
    prefix = artifact.rpartition(":")[2][:16]
    wait(lambda: any(dirs_of(node).releases.glob(f"{prefix}-*/run")), "the first file")

    os.kill(agent := node.worker_pid("agent"), signal.SIGKILL)
    node.wait_ready(without=agent)
    (pid,) = node.wait_running(service, 1, exclude=before).values()
    assert len(files) == len(list((directory_of(pid) / "lib").iterdir()))
    assert 1 == server.count("many.tar")
    ctl(node, "service", "rm", "unpacking")


def test_lost_upload_is_reported_and_can_be_uploaded_again(node, tmp_path):
    (tmp_path / "run").write_bytes(script("lost"))
    service = create(node, "lost", f"--artifact={tmp_path}/run", "--replicas=0")
    for upload in dirs_of(node).uploads.iterdir():
        upload.unlink()
    result = node.ctl("service", "scale", "--timeout=120", "lost=1")
    assert "no reachable manager has this upload" in result.stderr
    ctl(node, "service", "update", "--detach", "--force", f"--artifact={tmp_path}/run", "lost")
    node.wait_running(service, 1)
    ctl(node, "service", "rm", "lost")


def test_credentials_are_used_for_the_download_and_hidden_from_the_task(node, server, tmp_path):
    server.handlers["/run"] = lambda request: (
        request.reply(script("private"))
        if request.headers["Authorization"] == "Bearer s3cret"
        else request.send_error(401)
    )
    artifact = f"--artifact={server.url}/run"
    result = node.ctl("service", "create", "--name=private", artifact, "host", "./run")
    assert "HTTP 401 Unauthorized; --artifact-secret" in result.stderr

    (tmp_path / "token").write_text("s3cret\n")
    ctl(node, "secret", "create", "token", str(tmp_path / "token"))
    service = create(node, "private", artifact, "--artifact-secret=token")
    (pid,) = node.running(service).values()
    assert [] == list(Path(environment_of(pid)["CREDENTIALS_DIRECTORY"]).glob("*"))
    assert "s3cret" not in ctl(node, "service", "inspect", "private") + node.log
    ctl(node, "service", "rm", "private")


def test_named_variables_and_secrets_are_the_only_inputs_of_a_build(node, server, tmp_path):
    def write_secret(command: str, name: str, value: str) -> None:
        (tmp_path / name).write_text(value)
        ctl(node, "secret", command, name, str(tmp_path / name))

    def release() -> Path:
        (pid,) = node.settled(service).values()
        return directory_of(pid)

    write_secret("create", "key", "old")
    write_secret("create", "database", "hidden")
    service = create(
        node,
        "inputs",
        f"--artifact={server.add('run', script('inputs'))}",
        '--artifact-setup=echo $API $OTHER $(cat "$CREDENTIALS_DIRECTORY"/*) >> built',
        *("--env=API=one", "--env=OTHER=hidden", "--artifact-setup-env=API"),
        *("--secret=key", "--secret=database", "--artifact-setup-secrets=key"),
        "--reload-signal=CONT",
    )
    first, (pid,) = release(), node.running(service).values()
    assert "one old\n" == (first / "built").read_text()
    credentials = Path(environment_of(pid)["CREDENTIALS_DIRECTORY"])
    assert {"key", "database"} == {path.name for path in credentials.iterdir()}

    write_secret("update", "database", "reloaded")
    assert [pid] == list(node.settled(service).values())
    write_secret("update", "key", "new")
    second = release()
    assert "one new\n" == (second / "built").read_text()
    ctl(node, "service", "update", "--timeout=120", "--env-add=OTHER=changed", "inputs")
    assert second == release()
    ctl(node, "service", "update", "--timeout=120", "--env-add=API=two", "inputs")
    assert "two new\n" == (release() / "built").read_text()
    ctl(node, "service", "rollback", "--timeout=120", "--to=1", "inputs")
    assert (second, "one new\n") == (release(), (second / "built").read_text())
    ctl(node, "service", "rm", "inputs")


@pytest.mark.skipif(os.getuid() != 0, reason="limits require root")
def test_build_has_the_limits_of_its_task_unless_it_is_given_more(node, server):
    artifact = f"--artifact={server.add('run', script('limits'))}"
    service = create(node, "limited", artifact, "--limit-memory=32m", "--limit-cpu=0.5")
    before = node.running(service)
    quota = (
        "cat /sys/fs/cgroup/cpu$(sed -n 's/.*:cpu[,:][^/]*//p' /proc/self/cgroup)/cpu.cfs_quota_us"
        " || cut -d' ' -f1 /sys/fs/cgroup$(sed -n 's/^0:://p' /proc/self/cgroup)/cpu.max"
    )
    setup = f"--artifact-setup=dd if=/dev/zero of=/dev/null bs=100M count=1; ({quota}) > quota"
    update = ("service", "update", "--timeout=120", "limited")
    result = node.ctl(*update, setup)
    assert "out of memory at its limit of 32 MiB; raise --artifact-setup-memory" in result.stderr
    assert (1, before) == (result.returncode, node.running(service))
    for flags, expected in (
        ([setup, "--artifact-setup-memory=200m"], "50000\n"),
        ([f"{setup} ; true", "--artifact-setup-memory=0", "--artifact-setup-cpus=2"], "200000\n"),
    ):
        ctl(node, *update, *flags)
        (pid,) = node.running(service).values()
        assert expected == (directory_of(pid) / "quota").read_text()
    ctl(node, "service", "rm", "limited")


def test_stack_uploads_a_directory_and_keeps_data_across_releases(node, tmp_path):
    (tmp_path / "app").mkdir()
    run = tmp_path / "app/run"
    run.write_bytes(script("one"))
    run.chmod(0o755)
    (tmp_path / "compose.yml").write_text(f"""
services:
  db:
    image: host
    command: ./run
    user: {USER}
    x-swarmd: {{artifact: ./app, data_directory: true}}
    deploy: {{replicas: 2, update_config: {{monitor: 100ms}}}}
""")
    deploy = ("stack", "deploy", "--timeout=120", "-c", str(tmp_path / "compose.yml"), "shop")
    ctl(node, *deploy)
    (service,) = node.call(
        "ListServices", api.ListServicesRequest(filters={"names": ["shop_db"]})
    ).services
    assert options.of_service(service.spec).pin

    def data_directories() -> set[Path]:
        pids = node.running(service.id).values()
        return {Path(environment_of(pid)["DATA_DIRECTORY"]) for pid in pids}

    expected = {dirs_of(node).data / "shop_db" / slot for slot in "12"}
    assert expected == data_directories()
    assert {USER} == {path.owner() for path in expected}
    (min(expected) / "rows").write_text("kept")

    os.utime(run, (1, 1))
    assert "Unchanged service shop_db" in ctl(node, *deploy)
    run.write_bytes(script("two"))
    uploads = set(dirs_of(node).uploads.iterdir())
    assert "~ artifact: upload:app@" in ctl(node, *deploy, "--dry-run")
    assert uploads == set(dirs_of(node).uploads.iterdir())
    assert "Updating service shop_db" in ctl(node, *deploy)
    wait(lambda: "version two" in logs(node, "shop_db"), "the new release")
    assert expected == data_directories()
    ctl(node, "stack", "rm", "shop")
    assert "kept" == (min(expected) / "rows").read_text()


@pytest.mark.skipif(os.getuid() != 0, reason="switching users requires root")
def test_data_directory_is_not_taken_from_the_running_task(node, server):
    artifact = f"--artifact={server.add('run', script('data'))}"
    service = create(node, "owner", artifact, "--data-directory", "--user=nobody")
    before = node.running(service)
    result = node.ctl("service", "update", "--timeout=120", "--user=4242:4242", "owner")
    assert "run chown -R 4242:4242" in result.stderr
    assert before == node.running(service)
    assert "nobody" == (dirs_of(node).data / "owner/1").owner()
    ctl(node, "service", "rm", "owner")
