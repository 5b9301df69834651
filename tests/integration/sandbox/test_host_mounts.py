"""Path options, mounts and service directories, with and without a sandbox."""

import os
import pwd
import shutil
from pathlib import Path

import pytest

from swarmd import api
from swarmd.rules.runtime import capabilities
from tests.support.nodes.sandbox import ctl, open_directory
from workers.agent.executors.supervisor import directories

NOBODY = pwd.getpwnam("nobody")
MODES = pytest.mark.parametrize("mode", ["--sandbox", "--read-only"])


@MODES
def test_deepest_path_wins(create, area, mode):
    a, b, c, d = (open_directory(area / path) for path in ("a", "a/b", "a/b/c", "a/b/c/d"))
    service = create(
        *(mode, f"--writable-path={d},{a},-/missing", f"--read-only-path={b}"),
        f"--hidden-path={c},{a}/file",
    )
    expected = {area: "r-", a: "rw", a / "file": "--", b: "r-", c / "file": "--", d: "rw"}
    assert expected == service.access(expected)
    assert "" == service.shell('mkdir "$1/x" && ln "$1/file" "$1/x/file"', d)


@MODES
def test_program_runs_from_a_bind_mount(create, area, mode):
    source, app = open_directory(area / "source"), area / "app"
    shutil.copy("/bin/sleep", source / "sleep")
    service = create(
        *(mode, f"--bind={source}:{app}:ro", f"--bind={source}/file:{area}/one"),
        *(f"--workdir={app}", f"--hidden-path={app}/file", f"--env=PATH={app}:/usr/bin"),
        *("--health-cmd=./sleep 0", "--health-interval=100ms"),
        command=["./sleep", "1000"],
    )
    expected = {".": "r-", "file": "--", area / "one": "rw"}
    assert expected == service.access(expected)
    assert [] == list(app.iterdir())


def test_tmpfs_has_its_size_and_mode(create, area):
    service = create(f"--mount=type=tmpfs,target={area}/t,tmpfs-size=1m,tmpfs-mode=1770")
    script = (
        'cd "$1"; stat -c %a .; cp /bin/true .; ./true; echo $?; head -c 2M /dev/zero >x; echo $?'
    )
    assert ["1770", "126", "1"] == service.shell(script, area / "t").split()
    assert [] == list((area / "t").iterdir())


def test_single_protections_leave_the_rest_alone(create, area, tmp_path):
    service = create("--private-tmp", "--private-devices")
    expected = {area: "-w", tmp_path: "--", "/dev/kmsg": "--", f"/proc/{os.getpid()}": "r-"}
    assert expected == service.access(expected)
    assert "denied\n" == service.shell('mknod "$1/zero" c 1 5 || echo denied', area)
    bounding = int(service.shell("grep CapBnd /proc/self/status").split()[1], 16)
    assert {"CAP_MKNOD", "CAP_SYS_RAWIO"}.isdisjoint(capabilities.names(bounding))


def test_missing_path_rejects_the_task(create, area):
    status = create(f"--hidden-path={area}/typo").final_status()
    assert api.TaskState.REJECTED == status.state
    assert f"path: {area}/typo does not exist" in status.err


def test_link_of_an_administrator_works_in_a_hidden_directory(create, area):
    real, hidden = open_directory(area / "real"), area / "hidden"
    hidden.mkdir()
    (hidden / "link").symlink_to(real)
    flags = (f"--hidden-path={hidden}", f"--writable-path={hidden}/link", "--user=nobody")
    assert {hidden / "link": "rw"} == create("--sandbox", *flags).access([hidden / "link"])


@pytest.mark.parametrize("flag", ["--writable-path={}", "--bind={}:/tmp/x"])
@pytest.mark.parametrize(
    ("owner", "error"), [(NOBODY.pw_uid, "another user controls"), (0, "the task can write to")]
)
def test_link_of_a_task_is_not_followed(create, area, flag, owner, error):
    (area / "link").symlink_to("/etc")
    os.lchown(area / "link", owner, -1)
    service = create("--sandbox", f"--writable-path={area}", flag.format(area / "link"))
    assert error in service.final_status().err


def test_service_directories_persist_and_keep_their_owner(create, area):
    paths = [Path(root, area.name) for root in ("/var/lib", "/var/log", "/var/cache")]
    flags = [f"--{kind}-directory={area.name}" for kind in ("state", "logs", "cache")]
    script = "for d in $STATE_DIRECTORY $LOGS_DIRECTORY $CACHE_DIRECTORY; do echo >>$d/x; done"
    try:
        for _ in range(2):
            extra = ("--sandbox", "--user=nobody", "--state-directory-mode=700")
            create(*flags, *extra, command=["sh", "-ec", script]).output()
        assert ["\n\n"] * 3 == [(path / "x").read_text() for path in paths]
        assert [0o700, 0o755, 0o755] == [path.stat().st_mode & 0o777 for path in paths]
        assert "run chown -R" in create(*flags, "--user=daemon").final_status().err
    finally:
        for path in paths:
            shutil.rmtree(path, ignore_errors=True)


def test_second_deployment_changes_nothing(node, area):
    file = area / "compose.yml"
    file.write_text(
        "services: {web: {image: host, command: sleep 1000, x-swarmd: {sandbox: true}}}"
    )
    versions = []
    for _ in range(2):
        ctl(node, "stack", "deploy", "-c", str(file), "shop")
        (service,) = node.call("ListServices", api.ListServicesRequest()).services
        versions.append(service.spec_version)
    assert versions[0] == versions[1]
    assert "isolation" not in ctl(node, "stack", "deploy", "--dry-run", "-c", str(file), "shop")
    ctl(node, "stack", "rm", "shop")


def test_mode_of_a_directory_that_a_user_moved_into_place_is_kept(area):
    (area / "private").mkdir(0o700)
    (area / "private/key").touch()
    os.chown(area, NOBODY.pw_uid, -1)
    directories.provide("state-directory", f"{area}/private", (0, 0), 0o777, resets_mode=True)
    assert 0o700 == (area / "private").stat().st_mode & 0o777
