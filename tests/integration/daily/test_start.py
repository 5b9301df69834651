"""`start NAME -- COMMAND` keeps the shell's PATH, and changes the program if it is repeated."""

import getpass
import json
import os
import re
import shutil
import sys
from pathlib import Path

import psutil
import pytest

from tests.support.apps import picky_server
from tests.support.faults.shifted_clock import ShiftedClock, skip_reason
from tests.support.manual.advice import follow
from tests.support.nodes.cluster import RealNode, wait
from tests.support.nodes.shell import Shell
from tests.support.nodes.unix_users import User, open_to_users

SYSTEM = "/usr/bin:/bin"


@pytest.fixture(scope="module")
def node():
    with RealNode("--engine-addr=supervisor://") as node:
        node.start()
        yield node


@pytest.fixture
def shell(node, tmp_path):
    yield Shell(node, tmp_path)
    node.ctl("rm", "app")


def install(directory, name, text):
    directory.mkdir(parents=True, exist_ok=True)
    (directory / name).write_text(f"#!/bin/sh\n{text}\n")
    (directory / name).chmod(0o755)
    return directory


def runtime(directory, version):
    """Install `npm`, which finds `node` in its PATH, and return that PATH."""
    install(directory, "npm", 'exec node "$@"')
    install(directory, "node", f'echo node {version}; [ "$1" = start ] && exec sleep 1d')
    return f"{directory}:{SYSTEM}"


def process(node):
    (pid,) = node.settled().values()
    return psutil.Process(pid)


def variables(node, *names):
    return [process(node).environ().get(name) for name in names]


def revisions(node):
    return len(node.ctl("service", "history", "app").stdout.splitlines()) - 1


def test_path_applies_to_children_exec_and_later_starts(node, shell, tmp_path):
    runtime(tmp_path / "v22/bin", 22)
    (tmp_path / "fnm_multishells").mkdir()
    (link := tmp_path / "fnm_multishells/1").symlink_to(tmp_path / "v22")
    output = shell.run("start app -- npm start", PATH=f".:{link}/bin::bin:{SYSTEM}", TOKEN="x")
    assert re.search(r"\| node 22\nStarted app", output)
    link.unlink()
    shell.run("restart app")
    assert variables(node, "PATH", "TOKEN") == [f"{tmp_path}/v22/bin:{SYSTEM}", None]
    assert shell.run("exec app node --version", 1) == "node 22\n"


def test_output_begins_with_the_first_line(shell):
    output = shell.run("start app -- sh -c 'seq 3000; exec sleep 1d'")
    assert re.findall(r"\| (\d+)", output) == [str(number + 1) for number in range(10)]
    assert "`swarmd logs app` shows the rest" in output


def test_path_changes_only_with_the_command_or_on_request(node, shell, tmp_path):
    old, new = runtime(tmp_path / "v20", 20), runtime(tmp_path / "v22", 22)
    shell.run("start app -- npm start", PATH=old)
    pid = process(node).pid
    for path in (old, new, SYSTEM):
        output = shell.run("start app -- npm start", PATH=path)
        assert ("Nothing changed" in output, "--env PATH" in output) == (True, path != old)
    assert (process(node).pid, revisions(node)) == (pid, 1)
    assert "| node 20" in shell.run("start app --env A=1 -- npm start", PATH=new)
    assert "| node 22" in shell.run("start app --env PATH -- npm start", PATH=new)
    assert "| node 20" in shell.run("start app -- npm start now", PATH=old)
    assert variables(node, "PATH", "A") == [old, "1"]


def test_stored_program_without_a_path_is_not_restarted(node, shell):
    shell.run("start app -- sleep 1d")
    assert node.ctl("service", "update", "--env-rm=PATH", "app").returncode == 0
    pid = process(node).pid
    assert "Nothing changed" in shell.run("start app -- sleep 1d")
    assert process(node).pid == pid
    assert "+ env PATH" in shell.run("start app -- sleep 2d")


@pytest.mark.parametrize("sudo_user", ["", getpass.getuser()])
def test_shell_without_the_environment_does_not_take_it_away(node, shell, tmp_path, sudo_user):
    venv = install(tmp_path / "venv/bin", "sleep", '[ "$KEY" = right ] && exec /bin/sleep "$@"')
    shell.run("start app --env KEY=wrong -- sleep 1d", 1, PATH=f"{venv}:{SYSTEM}")
    for line in ("--env KEY=right -- sleep 1d", "-- sleep 2d"):
        output = shell.run(f"start app {line}", PATH=SYSTEM, SUDO_USER=sudo_user)
        assert variables(node, "PATH") == [f"{venv}:{SYSTEM}"]
        assert ("--env PATH" in output) == (not sudo_user)


def test_deleted_executable_is_looked_up_again(shell, tmp_path):
    shell.run("start app -- npm start", PATH=runtime(tmp_path / "v20", 20))
    shutil.rmtree(tmp_path / "v20")
    assert "| node 22" in shell.run("start app -- npm start", PATH=runtime(tmp_path / "v22", 22))


def test_full_path_under_sudo_finds_its_runtime(shell, tmp_path):
    runtime(tmp_path / "bin", 22)
    line = f"start app -- {tmp_path}/bin/npm start"
    assert "| node 22" in shell.run(line, PATH=SYSTEM, SUDO_USER=getpass.getuser())


def test_variable_that_the_shell_lacks_is_not_removed(node, shell):
    shell.run("start app --env KEY -- sleep 1d", KEY="1")
    error = shell.run("start app --env KEY -- sleep 1d", 2)
    assert variables(node, "KEY") == ["1"]
    follow(node, error, "swarmctl service update --env-rm", NAME="app")
    assert variables(node, "KEY") == [None]


def test_failing_program_takes_the_new_path(node, shell, tmp_path):
    install(tmp_path, "run.sh", "exec npm start")
    assert "npm: not found" in shell.run("start app -- ./run.sh", 1, PATH=str(tmp_path / "none"))
    assert "Changed app" in shell.run("start app -- ./run.sh", PATH=runtime(tmp_path / "v22", 22))
    shell.run("status app")


@pytest.mark.parametrize(
    "mistake",
    [
        "--replicas 2 --env A=2 -- sh -c 'echo typo; exit 3'",
        "--replicas 2 -- sh -c 'echo typo; sleep 3; exit 3'",
        "--replicas 2 -- flock -n lock sleep 1d",
    ],
    ids=["command", "slow", "scale"],
)
def test_failed_change_is_rolled_back(node, shell, mistake):
    shell.run("start app --env A=1 -- flock -n lock sleep 1d")
    output = shell.run(f"start app {mistake}", 1)
    assert re.search(r"~ replicas: 1 -> 2.*rolled back to revision 1\n$", output, re.DOTALL)
    assert ("| typo" in output) == ("typo" in mistake)
    shell.run("status app")
    assert (process(node).cmdline()[-1], variables(node, "A")) == ("1d", ["1"])
    assert "Nothing changed" in shell.run("start app -- flock -n lock sleep 1d")


def test_rollback_after_a_failed_replica_count_changes_nothing(node, shell):
    for value in "12":
        shell.run(f"start app --env A={value} -- flock -n lock sleep 1d")
    shell.run("start app --replicas 2 -- flock -n lock sleep 1d", 1)
    assert "has already been rolled back" in shell.run("rollback app", 1)
    assert variables(node, "A") == ["2"]


def test_program_that_never_worked_is_corrected_step_by_step(node, shell):
    assert "correct this command" in shell.run("start app -- sleep typo", 1)
    assert "rolled back" not in shell.run("start app --env A=1 -- sleep other", 1)
    shell.run("start app -- sleep other", 1)
    assert "~ args:" in shell.run("start app -- sleep 1d")
    assert variables(node, "A") == ["1"]


def test_same_command_retries_a_failed_change(shell, tmp_path):
    command = "-- sh -c 'test -e ready && exec sleep 1d'"
    shell.run(f"start app {command}", 1)
    shell.run(f"start app --env A=1 {command}", 1)
    (tmp_path / "ready").touch()
    assert "Started app" in shell.run(f"start app {command}")
    shell.run("status app")


def test_failed_change_does_not_repeat_the_earlier_job(shell, tmp_path):
    shell.run("start app --mode replicated-job --restart-condition none -- sh -c 'echo ran >>runs'")
    shell.run("start app -- false", 1)
    assert (tmp_path / "runs").read_text() == "ran\n"


def test_artifact_is_the_working_directory(node, shell, tmp_path):
    install(tmp_path, "run.sh", 'echo "$0"; exec sleep 1d')
    shell.run("start app -- ./run.sh")
    output = shell.run("start app --artifact . -- ./run.sh")
    assert f"| {tmp_path}" not in output
    assert "releases" in process(node).cwd()


def test_stopped_program_starts_again(node, shell):
    shell.run("start app -- sleep 1d")
    for command in ("sleep 1d", "sleep 2d"):
        shell.run("stop app")
        shell.run(f"start app -- {command}")
        assert process(node).cmdline()[1:] == command.split()[1:]
    shell.run("stop app")
    shell.run("start app -- sleep typo", 1)
    shell.run("status app", 3)


def test_artifact_omits_the_env_file_even_if_a_later_command_does_not_name_it(node, shell):
    (shell.directory / "app.env").write_text("KEY=1")
    for flags, name in (("--env-file app.env", "first"), ("", "second")):
        (shell.directory / name).touch()
        shell.run(f"start app --artifact . {flags} -- sleep 1d")
        shipped = [path.name for path in Path(process(node).cwd()).iterdir()]
        assert (name in shipped, "app.env" in shipped) == (True, False)


@pytest.mark.skipif(os.getuid() != 0, reason="requires root")
def test_job_runs_as_the_user_whose_data_it_follows(node, shell):
    node.root.chmod(0o711)
    shell.run("start app --user nobody --workdir / --data-directory -- sleep 1d")
    output = shell.run("start copy --workdir / --schedule @daily --data-from app -- true")
    assert "as nobody" in output
    shell.run("rm copy")


def test_status_400_names_health_host_while_the_program_starts(shell):
    shutil.copy(picky_server.__file__, shell.directory / "server.py")
    line = f"start app --auto-port --health-http / --timeout 5s -- {sys.executable} server.py"
    shell.run(line, 1)
    wait(lambda: "set health_host" in " ".join(shell.run("status app").split()), "the advice")


def test_env_file_has_the_dotenv_syntax_and_stays_hidden(node, shell, tmp_path):
    file, line = tmp_path / ".env", "start app --env-file .env -- sleep 1d"
    file.write_text('export KEY="hunter22 {{x}}" # note\nURL=db://${KEY}\nOLD=1\n')
    seen = shell.run("start app --env OWN=1 -- sleep 1d") + shell.run(line, KEY="old")
    assert variables(node, "KEY", "URL", "OWN") == ["hunter22 {{x}}", "db://hunter22 {{x}}", "1"]
    assert "Nothing changed" in shell.run(line)
    file.write_text("KEY=hunter23\n")
    seen += shell.run(line)
    assert variables(node, "KEY", "OLD", "OWN") == ["hunter23", None, "1"]
    seen += shell.run("start app -- sleep 2d") + shell.run("status app") + shell.run("explain app")
    assert variables(node, "KEY") == ["hunter23"]
    assert "~ env KEY" in seen
    assert "hunter2" not in seen


def test_another_env_file_names_the_variables_that_it_removes(node, shell, tmp_path):
    (tmp_path / ".env").write_text("KEY=1")
    (tmp_path / "mail.env").write_text("HOST=2")
    shell.run("start app --env-file .env -- sleep 1d")
    output = " ".join(shell.run("start app --env-file mail.env -- sleep 1d").split())
    assert re.search("removes KEY, .* pass both", output)
    assert "Warning" not in shell.run("start app --env-file .env --env-file mail.env -- sleep 1d")
    assert variables(node, "KEY", "HOST") == ["1", "2"]


def test_schedule_warns_that_tz_does_not_apply(shell):
    line = "start app --schedule @daily --env TZ=Asia/Tokyo {} -- true"
    assert "TZ does not apply to the schedule" in shell.run(line.format(""))
    assert "Warning" not in shell.run(line.format("--schedule-timezone Asia/Tokyo"))


def test_repeated_flags_replace_their_lists(node, shell):
    flags = "--ulimit nofile=99 --constraint node.role==manager --label a=b --min-uptime 1s"
    node.ctl("start", "app", *flags.split(), "--", "sleep", "1d")
    before = node.settled()
    again = node.ctl("start", "app", *flags.split(), "--", "sleep", "1d")
    assert ("Nothing changed" in again.stdout, node.settled()) == (True, before)
    node.ctl("start", "app", "--ulimit=core=0", "--label=c=d", "--", "sleep", "1d")
    spec = json.loads(node.ctl("service", "inspect", "--format=json", "app").stdout)[0]["Spec"]
    assert [item["Name"] for item in spec["TaskTemplate"]["ContainerSpec"]["Ulimits"]] == ["core"]
    assert len(spec["TaskTemplate"]["Placement"]["Constraints"]) == 2
    assert {"a", "c", "swarmd.min-uptime"} < spec["Labels"].keys()


def test_job_is_retried_only_on_request(node, shell):
    ledger = node.root / "ledger"
    command = f"-- sh -c 'echo >> {ledger}; exit 1'"
    shell.run(f"start app --mode replicated-job --restart-max-delay 9s {command}", 1)
    assert 1 == len(ledger.read_text())
    shell.run(f"start app --restart-max-attempts 1 --restart-delay 0s {command}", 1)
    assert 3 == len(ledger.read_text())
    rows = re.findall(r"deployment +(\d) +(\d) +\w+ +failed: exit code 1", shell.run("explain app"))
    assert [("1", "1"), ("2", "2")] == rows


def test_schedule_implies_a_job(node, shell):
    assert "Next run" in shell.run("start app --schedule @yearly -- true")
    assert "~ args" in shell.run("start app -- echo ran")
    assert "Nothing changed" in shell.run("start app --schedule @yearly -- echo ran")
    assert "ran" not in shell.run("logs app")
    shell.run("restart app")
    assert "| ran" in shell.run("logs app")
    shell.run("start app -- false")
    assert "| ran" not in shell.run("restart app", 1)
    shell.run("start app -- sleep 1")
    shell.run("restart app")  # the earlier failure does not end the wait
    shell.run("status --check app")
    follow(node, shell.run("start app --mode replicated -- true", 1), "swarmd rm")


def test_start_says_how_to_resume_a_paused_schedule(node, shell):
    shell.run("start app --schedule @yearly --schedule-paused -- true")
    assert "its schedule is paused" in shell.run("status app")
    follow(node, shell.run("start app"), "swarmctl service update --no-schedule-paused")
    assert "its schedule is paused" not in shell.run("status app")


@pytest.mark.skipif(bool(skip_reason()), reason=skip_reason())
def test_clients_clock_does_not_select_the_output(shell, tmp_path):
    clock = ShiftedClock(tmp_path)
    clock.shift(-3600)
    shell.run("start app --schedule @yearly -- echo ran")
    shell.run("restart app")
    shell.run("start app -- false")
    assert "| ran" not in shell.run("restart app", 1, **clock.environment)


def test_other_programs_keep_their_name(node, shell, tmp_path):
    shell.run("start app -- sleep 1d")
    before = node.settled()
    assert f"in {tmp_path}" in Shell(node, node.root).run("start app -- sleep 2d", 1)
    if os.getuid() == 0:
        assert "started by root" in shell.run("start app -- sleep 2d", 1, SUDO_USER="nobody")
    assert node.settled() == before
    shell.run("rm app")
    node.ctl("service", "create", "--name=app", f"--workdir={tmp_path}", "host", "sleep", "1d")
    assert "cannot change it" in shell.run("start app -- sleep 2d", 1)


def test_program_of_another_node_moves_once_that_is_removed(node, shell):
    token = node.ctl("cluster", "join-token", "-q", "worker").stdout.strip()
    flags = f"--join-addr={node.remote}", f"--join-token={token}", "--engine-addr=supervisor://"
    shell.run("start app -- sleep 1d")
    with RealNode("--hostname=two", *flags) as worker:
        worker.start()
        worker_id = node.ctl("node", "ls", "-qf", "role=worker").stdout.strip()
        node.ctl("service", "update", f"--constraint=node.id=={worker_id}", "app")
        assert "already exists on two" in shell.run("start app -- sleep 1d", 1)
    assert node.ctl("node", "rm", "--force", worker_id).returncode == 0
    reason = "pinned to the removed server two; to run it on another one, repeat its `swarmd start`"
    wait(lambda: reason in " ".join(shell.run("status", None).split()), "the explanation")
    assert "Changed app" in shell.run("start app -- sleep 1d")
    assert process(node).cmdline()[1:] == ["1d"]


def test_operator_cannot_read_the_variables(node, shell):
    open_to_users(node)
    shell.run("start app --env KEY=hunter22 -- sleep 1d")
    result = User(node, "games").grant("operator").ctl("start", "app", "--", "/bin/true")
    assert "requires the deployer role" in result.stderr


@pytest.mark.parametrize(
    ("line", "status", "message"),
    [
        ("start app --replicas 2", 2, "--replicas needs the command too"),
        ("start app --env-fiel x -- true", 2, "Did you mean '--env-file'"),
        ("start app --env-file none -- true", 1, "cannot read --env-file none"),
        ("start app --image redis -- true", 2, "--image does not apply"),
        ("start app --label a=b -- true", 2, "--label applies to swarmd itself"),
        ("start app --replicas 2 -d '' -- true", 2, "an empty path cannot be a directory"),
        ("start example.com -- true", 1, "as in example-com"),
        ("start app -- A=1 true", 1, "--env NAME=VALUE"),
    ],
)
def test_mistake_creates_nothing(node, shell, line, status, message):
    assert message in shell.run(line, status)
    assert "No programs yet" in shell.run("status")


def test_missing_command_under_sudo_names_its_path(shell):
    assert f"sudo has replaced your PATH with {SYSTEM}" in shell.run(
        "start app -- npm2", 1, SUDO_USER="nobody", PATH=SYSTEM
    )


def test_command_without_flags_imports_only_click_and_the_standard_library(shell):
    for command in ("sleep 1d", "sleep 1d", "sleep 2d"):
        trace = shell.run(f"start app -- {command}", 0, "-v").partition("import 'swarmd'")[2]
        packages = set(re.findall(r"(?m)^import '(\w+)", trace))
        assert packages - sys.stdlib_module_names == {"click", "swarmd"}
        assert packages.isdisjoint({"asyncio", "ssl", "subprocess"})


def test_all_names_every_program(node, shell, tmp_path):
    def states():
        rows = json.loads(shell.run("status --json all", None))["programs"]
        return {row["name"]: row["state"] for row in rows}

    assert "there are no programs" in shell.run("stop all")
    (tmp_path / "compose.yml").write_text(
        "services: {web: {image: host, network_mode: host, command: sleep 1d}}"
    )
    shell.run("deploy --name shop")
    shell.run("start app -- sh -c 'echo $$; exec sleep 1d'")
    shell.run("start job --schedule @yearly -- echo ran")
    running = {"app": "running", "job": "scheduled", "shop_web": "running"}
    for verb in ("start", "restart"):
        shell.run("stop all")
        assert set(states().values()) == {"stopped"}
        shell.run("status all", 3)
        shell.run(f"{verb} all")
        assert states() == running
    before = set(node.settled().values())
    shell.run("stop web")
    shell.run("restart all")
    assert (states(), before.isdisjoint(node.settled().values())) == (running, True)
    wait(lambda: len(shell.run("logs all").splitlines()) == 4)  # and the job never ran
    assert len(shell.run("logs --tail 1 all").splitlines()) == 1
    follow(node, shell.screen("logs")[0], "swarmd logs")
    assert "no program is named all" in shell.run("rm all", 1)
    shell.run("start all -- sleep 1d")
    shell.run("stop all")
    assert states() == {"all": "stopped"}
    shell.run("rm all shop job")


def test_failed_start_promises_retries_only_if_there_are_any(shell):
    output = " ".join(shell.run("start app --restart-condition none -- false", 1).split())
    assert "Failed to start app: correct this command or run `swarmd rm app`" in output


def test_cause_is_found_above_a_long_stack_trace(shell):
    shell.run("start app -- sh -c 'echo Error: in use; seq -f \" at %g\" 25; exit 1'", 1)
    assert "Error: in use" in shell.run("status", None)


def test_rollback_of_a_failed_change_is_not_called_manual(node, shell):
    shell.run("start app -- sleep 1d")
    shell.run("start app -- false", 1)
    assert "manually" not in node.ctl("service", "inspect", "app").stdout + shell.run("explain app")


def test_withdrawal_is_not_listed_as_an_exit(shell, tmp_path):
    (tmp_path / "ok").touch()
    health = f"--health-cmd 'test -e {tmp_path}/ok' --health-interval 100ms"
    shell.run(f"start app {health} --health-action withdraw -- sleep 1d")
    (tmp_path / "ok").unlink()
    wait(lambda: "  unhealthy" in shell.run("explain app"), "the event")
    assert "Exits" not in shell.run("status app", None)


@pytest.mark.parametrize("has_file", [False, True])
def test_commands_name_the_code_that_they_do_not_manage(node, shell, has_file):
    def release(value):
        if not has_file:
            return shell.run(f"start app --env A={value} -- sleep 1d")
        web = {"image": "host", "command": "sleep 1d", "working_dir": ".", "network_mode": "host"}
        web |= {"environment": {"A": value}, "deploy": {"update_config": {"monitor": "100ms"}}}
        (shell.directory / "compose.yml").write_text(json.dumps({"services": {"web": web}}))
        return shell.run("deploy --name app")

    assert "edited" not in release("1") + release("2")
    before, output = process(node), " ".join(release("2").split())
    assert re.search("Nothing changed.*If you have edited", output)
    follow(node, output, "swarmd restart")
    assert process(node) != before
    output = " ".join(shell.run("rollback app").split())
    assert re.search(f"restored the settings of app.*, not the code in {shell.directory}", output)


@pytest.mark.parametrize("flag", ["--env A=\udcff", "--env BINARY", "--health-cmd \udcff"])
def test_flag_that_is_not_utf8_is_refused(shell, flag):
    output = shell.run(f"start app {flag} -- sleep 1d", None, BINARY="\udcff")
    assert output.endswith("is not UTF-8 text\n")
    assert "Traceback" not in output


@pytest.mark.parametrize("character", ["x", "é"])
def test_spec_has_the_documented_size_limit(node, shell, character):
    value = character * ((100 << 10) // len(character.encode()))
    file = shell.directory / "large.env"
    file.write_text("".join(f"V{number}={value}\n" for number in range(7)))
    shell.run("start app --env-file large.env -- sleep 1d")
    assert variables(node, "V6") == [value]
    assert "is too large: the maximum" in shell.run(f"start app --env V7={value} -- sleep 1d", 1)
