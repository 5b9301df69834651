"""The current code opens the state directory and the backup of every release."""

import contextlib
import os
import signal
from collections.abc import Iterator
from datetime import datetime
from xmlrpc.client import ServerProxy

import pytest
from supervisor.xmlrpc import SupervisorTransport

from swarmd import api
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.jobs import runs
from swarmd.rules.jobs.runs import Run
from tests.stored_data import differences, snapshots
from tests.stored_data.differences import check_changes, name_of
from tests.stored_data.server import Server, create_server, dump, run_swarmd, unpack
from tests.stored_data.snapshots import DOMAIN, Objects, Record, is_since
from tests.support.nodes.cluster import wait
from tests.support.nodes.unix_users import User
from tests.support.servers.acme import Client
from tests.support.versions.releases import RELEASES

pytestmark = pytest.mark.timeout(180)
each_release = pytest.mark.parametrize("version", RELEASES)


@pytest.fixture
def server() -> Iterator[Server]:
    with create_server() as node:
        yield node


@each_release
def test_store_has_the_recorded_objects(version, tmp_path):
    unpack(version, tmp_path)
    check_changes(Record.load(version).state, dump(tmp_path / "state"), [])
    assert run_swarmd(tmp_path / "state", "store", "check").endswith(": OK\n")


@each_release
def test_state_directory_starts(server, version):
    record = Record.load(version)
    unpack(version, server.root)

    server.run()

    check_programs(server, record, record.state)
    check_jobs(server, record.state, is_due=True)
    objects = dump(server.state_dir)
    check_changes(record.state, objects, differences.by_start(version))
    description = objects["node"][server.id]["description"]
    assert description["engine"]["labels"]["purpose"] == "test"  # a saved option of `swarmd start`
    if is_since(version, "0.7.0"):
        assert "outages" not in description  # The stop was recorded as a clean one.
    assert "sees release 1 " in server.succeed("service", "logs", "shop_web")
    if is_since(version, "0.3.0"):
        assert server.succeed("service", "logs", "--raw", "retired") == "sees its last day\n"
        history = server.succeed("stack", "history", "--format={{.Action}}", "shop")
        assert history.split() == ["create", "update"]
    if is_since(version, "0.6.0"):  # Earlier versions read the same file differently.
        plan = deploy(server, "--dry-run")
        assert {line.split()[0] for line in plan.splitlines()} == {"Unchanged"}
        wait(lambda: read_supervisor_states() == {"clock": "RUNNING"}, "the Supervisor API")
    check_rollback(server, version)


@each_release
def test_backup_is_restored(server, version):
    record = Record.load(version)
    # The certificates identify the server. The other files are those that a backup does not have.
    uploads = [] if is_since(version, "0.4.0") else ["state/uploads"]
    unpack(version, server.root, "state/certificates", "state-apps/data", "site", *uploads)

    server.restore(version)

    restored = dump(server.state_dir)
    (old_id,) = record.backup["node"].keys() - restored["node"].keys()
    (new_id,) = restored["node"].keys() - record.backup["node"].keys()
    before, after = (differences.replace_id(o, old_id, new_id) for o in (record.backup, restored))
    check_changes(before, after, differences.BY_BACKUP + differences.BY_RESTORE)

    server.run()

    check_programs(server, record, restored)
    check_jobs(server, record.backup, is_due=False)
    # The digest of a working release covers its constraint, which now names the new node.
    changes = [*differences.by_start(version), "record * working_digest changed"]
    check_changes(restored, dump(server.state_dir), changes)


def test_first_format_of_env_files_is_expanded_only_by_a_deployment(server):
    unpack("0.5.0", server.root)
    server.run()
    assert "db:${WORD}" in read_output(server, "shop_app")
    assert "secret shop_variables is now expanded, which changes URL" in deploy(server)
    assert "db:test-only" in read_output(server, "shop_app")
    server.succeed("stack", "rollback", "shop")
    assert "db:${WORD}" in read_output(server, "shop_app")


def test_service_without_a_delay_or_a_history(server):
    unpack("0.2.0", server.root)
    server.run()
    service_id = server.succeed("service", "inspect", "--format={{.ID}}", "worker").strip()
    server.succeed("service", "update", "--detach", "--pin", "--update-monitor=1ms", "worker")
    history = server.succeed("service", "history", "--format={{.Revision}} {{.Action}}", "worker")
    assert history.splitlines() == ["1 not recorded", "2 update"]
    before = server.settled(service_id)
    os.kill(*before.values(), signal.SIGKILL)
    running = server.wait_running(service_id, 1, exclude=before)
    (task,) = (task for task in server.tasks(service_id) if task.id in running)
    assert TaskLabel.RESTART_DELAY.read(task) == 0


def test_grant_without_limits_allows_only_what_it_did(server):
    unpack("0.4.0", server.root)
    server.run()
    user = User(server, "games")
    create = ("service", "create", "--detach", "--label=com.docker.stack.namespace=shop")
    create += ("--name=shop_new", "--sandbox", "--user=www-data", "--replicas=0")
    assert "--writable-path" in user.ctl(*create, "--writable-path=/srv", "host", "true").stderr
    user.output(*create, "host", "true")


def check_programs(server: Server, record: Record, objects: Objects) -> None:
    """Check that each program prints what it did under the release, and that the site is served."""
    tasks = objects["task"]
    stale = [key for key, task in tasks.items() if task["status"].get("state") == "RUNNING"]
    outputs = {
        name_of(service): snapshots.read_output(server, server.succeed, key, stale)
        for key, service in objects["service"].items()
        if name_of(service) in record.outputs
    }
    assert outputs == record.outputs
    if record.proxy_ca:
        client = Client(server.host, record.proxy_ca)
        response = client.wait(server.host.address, f"https://{DOMAIN}/code")
        assert (response.text, response.headers["X-Include"]) == ("code 2", "stored")


def check_jobs(server: Server, recorded: Objects, *, is_due: bool) -> None:
    """Check that each job's last run is in its record, and that only a due time adds a run."""
    for key, stored in recorded["service"].items():
        if "job_status" not in stored:
            continue
        has_schedule = name_of(stored) == "yearly"
        count = 2 if has_schedule and is_due else 1
        record = wait_for_runs(server, key, count)
        old, *new = (run for run in record.entries if run.outcome not in runs.NOT_RUN)
        assert (old.number, old.cause) == (1, Run.UNRECORDED)
        assert old.started_at == approximately(stored["job_status"]["last_execution"])
        assert len(new) == count - 1
        assert all((run.cause, run.outcome) == (Run.SCHEDULE, Run.SUCCEEDED) for run in new)
        assert sum(task.id not in recorded["task"] for task in server.tasks(key)) == len(new)
        if has_schedule:
            assert (old.outcome, record.is_failing) == (Run.SUCCEEDED, False)
            assert old.ended_at == approximately(stored["update_status"]["completed_at"])
            assert record.succeeded_at == [old, *new][-1].ended_at
        else:  # The migration of the second release has failed.
            assert (old.outcome, old.reason, record.is_failing) == (Run.FAILED, "exit code 1", True)


def wait_for_runs(server: Server, service_id: str, count: int) -> runs.Runs:
    """Return a job's stored record, as soon as it has this many finished runs."""

    def read() -> runs.Runs:
        return server.call("GetService", api.GetServiceRequest(service_id=service_id)).service.runs

    unfinished = {Run.ACTIVE, *runs.NOT_RUN}
    wait(lambda: sum(run.outcome not in unfinished for run in read().entries) >= count, "the runs")
    return read()


def approximately(text: str) -> object:
    return pytest.approx(datetime.fromisoformat(text).timestamp(), abs=0.001)


def check_rollback(server: Server, version: str) -> None:
    if is_since(version, "0.3.0"):
        server.succeed("stack", "rollback", "shop")
        assert read_output(server, "shop_app").startswith("sees code 1 built")
    else:  # These releases stored only a service's previous spec.
        server.succeed("service", "rollback", "shop_web")
    assert read_output(server, "shop_web") == "sees release 1 test-only-password welcome"


def deploy(server: Server, *flags: str) -> str:
    """Deploy the release's last files again, and return all output."""
    file = f"--compose-file={server.root}/project/shop.yml"
    result = server.ctl("stack", "deploy", "--resolve-image=never", file, *flags, "shop")
    assert result.returncode == 0, result.stderr
    return result.stdout + result.stderr


def read_output(server: Server, name: str) -> str:
    service_id = server.succeed("service", "inspect", "--format={{.ID}}", name).strip()
    return snapshots.read_output(server, server.succeed, service_id)


def read_supervisor_states() -> dict[str, str]:
    transport = SupervisorTransport(serverurl=f"unix://{snapshots.HOME}/site/supervisor.sock")
    with contextlib.suppress(OSError), ServerProxy("http://localhost", transport) as proxy:
        return {row["name"]: row["statename"] for row in proxy.supervisor.getAllProcessInfo()}
    return {}
