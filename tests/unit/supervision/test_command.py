"""The command line and environment of subprocesses."""

import sys

from swarmd.launcher import python_command
from swarmd.supervision.command import Command, import_error, worker_command, worker_environment
from swarmd.supervision.worker_restarts import Limits


def test_command_uses_the_current_interpreter():
    command = worker_command("agent")
    assert (sys.executable, "workers.agent") == (command.argv[0], command.argv[-1])


def test_grace_periods():
    assert (10.0, 8.0) == tuple(worker_command(n).grace_seconds for n in ("agent", "manager"))


def test_options_are_not_inherited():
    inherited = {"SWARMD_JOIN_TOKEN": "SWMTKN-1", "SWARMD_UNLOCK_KEY": "key", "PATH": "/bin"}
    environment = worker_environment(inherited, Limits(), 5, 6)
    assert not {"SWARMD_JOIN_TOKEN", "SWARMD_UNLOCK_KEY"} & set(environment)
    assert "/bin" == environment["PATH"]


def test_systemd_variables_are_not_inherited():
    inherited = {"NOTIFY_SOCKET": "/run/systemd/notify", "WATCHDOG_USEC": "1"}
    assert not set(inherited) & set(worker_environment(inherited, Limits(), 5, 6))


def test_supervisord_variables_are_inherited():
    inherited = {"SUPERVISOR_SERVER_URL": "unix:///run/sv.sock", "SUPERVISOR_ENABLED": "1"}
    environment = worker_environment(inherited, Limits(), 5, 6)
    assert inherited == {name: environment[name] for name in inherited}


def test_descriptors_and_timeouts_are_passed():
    limits = Limits(alive_period_seconds=0.1, orphan_seconds=2)
    environment = worker_environment({}, limits, 5, 6)
    names = ("STATUS_FD", "LOCK_FD", "ALIVE_SECONDS", "ORPHAN_SECONDS")
    assert ["5", "6", "0.1", "2"] == [environment[f"SWARMD_{name}"] for name in names]


def test_pythonpath_is_unchanged():
    environment = worker_environment({"PYTHONPATH": "/mine"}, Limits(), 5, 6)
    assert "/mine" == environment["PYTHONPATH"]


def test_grpc_fork_support_is_disabled():
    assert "0" == worker_environment({}, Limits(), 5, 6)["GRPC_ENABLE_FORK_SUPPORT"]


def test_import_error_is_diagnosed(tmp_path):
    (tmp_path / "broken").mkdir()
    (tmp_path / "broken" / "__main__.py").write_text("import os\nimport missing_module\n")
    command = Command(python_command("broken"))
    reason = import_error(command, {"PYTHONPATH": str(tmp_path)})
    path = tmp_path / "broken" / "__main__.py"
    assert f"ModuleNotFoundError: No module named 'missing_module' ({path}, line 2)" == reason


def test_valid_module_has_no_import_error(tmp_path):
    (tmp_path / "valid").mkdir()
    (tmp_path / "valid" / "__main__.py").write_text("import os\n")
    command = Command(python_command("valid"))
    assert "" == import_error(command, {"PYTHONPATH": str(tmp_path)})


def test_grpc_uses_the_native_resolver():
    inherited = {"GRPC_DNS_RESOLVER": "ares"}
    assert "native" == worker_environment(inherited, Limits(), 5, 6)["GRPC_DNS_RESOLVER"]
