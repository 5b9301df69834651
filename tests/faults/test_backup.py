"""A failed backup or restore leaves no partial files and preserves existing ones."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from swarmd import api
from tests.support.nodes.cluster import RealNode, wait
from tests.support.objects import builders
from tests.support.versions.start_methods import start_program, wait_replaced

pytestmark = [pytest.mark.faults, pytest.mark.timeout(180)]

_CONFIGS = 60
_CONFIG_BYTES = 200_000


def fill(node: RealNode) -> None:
    """Store more data than the buffers between manager and client can hold."""
    for _ in range(_CONFIGS):
        spec = builders.config(data=os.urandom(_CONFIG_BYTES)).spec
        node.call("CreateConfig", api.CreateConfigRequest(spec=spec))


def test_backup_to_full_disk_keeps_previous_file(
    node: RealNode, mount: Callable[[str], Path]
) -> None:
    disk = mount("size=2m")
    node.run()
    file = disk / "backup"
    assert 0 == node.ctl("backup", str(file)).returncode
    before = file.read_bytes()
    fill(node)
    result = node.ctl("backup", "--force", str(file))
    assert (1, f"Error: cannot write {file}: No space left on device\n") == (
        result.returncode,
        result.stderr,
    )
    assert [file] == list(disk.iterdir())
    assert before == file.read_bytes()


def test_restore_to_full_disk_changes_nothing(
    node: RealNode, mount: Callable[[str], Path], tmp_path: Path
) -> None:
    disk = mount("size=4m")
    process = node.run()
    fill(node)
    result = node.ctl("backup", str(tmp_path / "backup"))
    process.terminate()  # otherwise restore refuses
    process.wait(30)
    (tmp_path / "key").write_text(re.findall(r"SWMBKP-1-\S+", result.stderr)[0])
    args = ["--state-dir", str(disk), "--passphrase-file", str(tmp_path / "key")]
    restore = [sys.executable, "-m", "swarmd", "restore", *args, str(tmp_path / "backup")]
    result = subprocess.run(restore, capture_output=True, text=True, timeout=90, check=False)
    assert 1 == result.returncode
    assert result.stderr.startswith(f"Error: nothing in {disk} was changed: ")
    assert "free some space" in result.stderr
    assert 1 == len(result.stderr.splitlines())
    assert ["swarmd.lock"] == [path.name for path in disk.iterdir()]


def test_manager_crash_during_backup_leaves_no_partial_file(node: RealNode, tmp_path: Path) -> None:
    node.run()
    fill(node)
    args = [sys.executable, "-m", "swarmd.ctl", "backup", str(tmp_path / "backup")]
    with subprocess.Popen(args, env=node.environment, stderr=subprocess.PIPE, text=True) as client:
        wait(lambda: any(path.stat().st_size for path in tmp_path.iterdir()), "the first bytes")
        client.send_signal(signal.SIGSTOP)
        os.kill(node.worker_pid("manager"), signal.SIGKILL)
        client.send_signal(signal.SIGCONT)
        _, stderr = client.communicate(timeout=60)
    assert 1 == client.returncode
    assert stderr.startswith("Error: ")
    assert 1 == len(stderr.splitlines())
    assert [] == list(tmp_path.iterdir())


def test_started_program_returns_after_a_restore_on_its_host(
    node: RealNode, tmp_path: Path
) -> None:
    node.run()
    pid = start_program(node, "bot")
    (tmp_path / "key").write_text("a long passphrase")
    arguments = f"--passphrase-file={tmp_path}/key", f"{tmp_path}/backup"
    node.ctl("backup", *arguments).check_returncode()
    node.swarmd("stop", "--tasks").check_returncode()
    node.swarmd("restore", "--force", *arguments).check_returncode()
    node.run()
    pid = wait_replaced(node, "bot", [pid])
    node.ctl("restart", "bot").check_returncode()
    wait_replaced(node, "bot", [pid])


def test_restore_repeats_no_scheduled_run(node: RealNode, tmp_path: Path) -> None:
    node.run()
    (tmp_path / "key").write_text("a long passphrase")
    arguments = f"--passphrase-file={tmp_path}/key", f"{tmp_path}/backup"
    due = datetime.now(UTC) + timedelta(seconds=8)
    schedule, runs = f"--schedule={due:%S %M %H %d %m} *", tmp_path / "runs"
    # On a slow host, the run starts before the backup. It must not end before it.
    script = f"until [ -e {tmp_path}/go ]; do sleep 0.1; done; echo >>{runs}"
    node.ctl("start", "bill", schedule, "--", "sh", "-c", script).check_returncode()
    node.ctl("backup", *arguments).check_returncode()
    (tmp_path / "go").touch()
    wait(runs.exists, "the scheduled run")
    node.swarmd("stop", "--tasks").check_returncode()

    output = node.swarmd("restore", "--force", *arguments).stdout
    node.run()
    start_program(node, "bot")  # The orchestrators have seen the job by now.

    assert runs.read_text() == "\n"
    (command,) = re.findall(r"bill: .*`swarmctl (.*)`", output)
    node.ctl(*command.split()).check_returncode()
    assert runs.read_text() == "\n\n"


@pytest.mark.parametrize("redirection", ["2>/dev/null", "2>&-"])
def test_backup_is_refused_if_its_key_would_be_lost(
    node: RealNode, tmp_path: Path, redirection: str
) -> None:
    def back_up(*flags: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "swarmd.ctl", "backup", *flags, f"{tmp_path}/backup"]
        shell = ["sh", "-c", f'"$@" {redirection}', "-", *command]
        return subprocess.run(
            shell, env=node.environment, capture_output=True, text=True, check=False
        )

    node.run()
    result = back_up()
    assert (result.returncode, list(tmp_path.iterdir())) == (1, [])
    assert "--passphrase-file" in result.stdout
    (tmp_path / "key").write_text("a long passphrase")
    assert back_up(f"--passphrase-file={tmp_path}/key").returncode == 0
