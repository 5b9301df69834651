"""Conversion of crontabs, and the options that all converters share."""

import itertools
import os
import pwd
import re
import socket

import pytest

from swarmd import api
from swarmd.rules import defaults
from swarmd.rules.settings import options

needs_root = pytest.mark.skipif(os.getuid() != 0, reason="requires root")


@pytest.fixture
def convert(workspace):
    def run(text: str, *flags: str, **environment: str):
        return workspace.convert(
            "crontab", "-", "--timezone=UTC", *flags, stdin=text, **environment
        )

    return run


def test_entry_becomes_scheduled_job(convert):
    text = 'SHELL=/bin/bash\nPATH=/x\nFROM="a {{1}}"\n# nightly\n 5\t3 * * mon-fri /backup.sh -v\n'
    result = convert(text, "--timezone=Asia/Tokyo")
    job = options.of_service(result.services()["backup"])
    assert (job.schedule, str(job.schedule_timezone)) == ("5 3 * * mon-fri", "Asia/Tokyo")
    assert (job.wait_for_children, job.schedule_missed) == (True, "skip")
    assert result.spec.WhichOneof("mode") == "replicated_job"
    assert result.container().args == ["/bin/bash", "-c", "cd; /backup.sh -v"]
    assert result.container().env == ["FROM=a {{1}}", "PATH=/x", "SHELL=/bin/bash"]


def test_overlapping_runs_are_queued_and_reported(convert):
    result = convert("* * * * * php artisan schedule:run", "--run-as=bob")
    assert options.of_service(result.spec).schedule_overlap == "queue"
    assert "do not overlap" in result.warnings[0]


@pytest.mark.parametrize(
    ("command", "output"),
    [
        ("pwd", "/usr\n"),
        ("cd /missing; pwd", "/usr\n"),
        ("echo $HOME 5\\%", "/usr 5%\n"),
        ("cat%Hello%it's 5\\%", "Hello\nit's 5%\n"),
        ("cat; # comment%a%", "a\n"),
        (r"printf \%s 'a\\b\c'", r"a\b\c"),
    ],
)
def test_command_follows_cron_rules(convert, command, output):
    assert convert(f"@daily {command}").run(HOME="/usr") == (0, output)


def test_jobs_are_named_after_their_first_program(convert):
    names = {
        "cd /x && php a": "a",
        "[ -x b ] && b": "b",
        "if [ -x c ]; then /bin/c; fi": "c",
        "A=1 d.sh >/dev/null 2>&1": "d",
        "nice -n 19 /usr/bin/python3.11 -u /srv/e.py": "e",
        "flock -xn /tmp/x.lock -c 'f.sh now'": "f",
        "timeout 5m bash > /tmp/log": "job",
    }
    result = convert("".join(f"@daily {command}\n" for command in names))
    assert set(result.services()) == set(names.values())


def test_edit_gives_no_name_to_another_command(convert):
    commands, owners = ["curl a", "curl b", "CURL c", "x" * 99 + " 1", "x" * 99 + " 2"], {}
    for size in (1, 2, 3):
        for chosen in itertools.combinations(reversed(commands), size):
            services = convert("".join(f"@daily {item}\n" for item in chosen)).services()
            for name, spec in services.items():
                if "-" in name:
                    script = spec.task.container.args[-1]
                    assert owners.setdefault(name, script) == script
    assert len(owners) == len(commands)


@pytest.mark.parametrize(
    ("command", "warns"),
    [
        ("pgrep bot || nohup bot &", True),
        ("flock -n /a -c 'start.sh &'", True),
        ("screen -dmS bot bot", True),
        ("a && b >/dev/null 2>&1", False),
        ("a &>/dev/null", False),
    ],
)
def test_entry_that_may_start_a_daemon_gets_a_warning(convert, command, warns):
    assert any("swarmd start" in text for text in convert(f"@daily {command}").warnings) == warns


def test_piped_crontab_runs_as_current_user(convert, monkeypatch):
    monkeypatch.setattr(os, "getuid", lambda: pwd.getpwnam("nobody").pw_uid)
    result = convert("@daily id")
    assert result.container().user == "nobody"
    assert "run as nobody (the current user); use --run-as" in result.warnings[0]


@needs_root
def test_sudo_does_not_turn_jobs_into_root_jobs(convert):
    assert convert("@daily id", SUDO_USER="bob").container().user == "bob"
    assert convert("@daily id", "--run-as=root", SUDO_USER="bob").container().user == "root"


@needs_root
def test_saved_crontab_runs_as_file_owner(workspace):
    workspace.write({"saved": "@daily id"})
    os.chown(workspace.root / "saved", pwd.getpwnam("nobody").pw_uid, -1)
    assert workspace.convert("crontab", workspace.root / "saved").container().user == "nobody"


@pytest.mark.parametrize(
    ("path", "entry"),
    [
        ("spool/cron/crontabs/bob", "@daily id"),
        ("etc/cron.d/x", "-*/15 * * * * bob id"),
        ("etc/crontab", "@hourly bob  id"),
    ],
)
def test_path_determines_format_and_user(workspace, path, entry):
    workspace.write({path: entry})
    container = workspace.convert("crontab", workspace.root / path).container()
    assert (container.user, container.args[2]) == ("bob", "cd; id")


def test_reboot_entry_runs_once_at_each_boot(convert):
    result = convert("@reboot /srv/start.sh &\n")
    values = options.of_service(result.spec)
    assert (values.run_at_boot, values.wait_for_children, bool(values.schedule)) == (
        True,
        True,
        False,
    )
    assert result.spec.replicated.replicas == 1
    assert defaults.restart_condition(result.spec.task) == api.RestartPolicy.NONE


def test_unconverted_lines_are_reported(convert):
    result = convert("MAILTO=me\n@reboot start\nMAILTO=''\nRANDOM_DELAY=5\n@daily x\nLATE=1\n")
    reported = re.findall(r":(\d): (\S+) is not converted", "\n".join(result.warnings))
    assert reported == [("1", "MAILTO"), ("4", "RANDOM_DELAY"), ("6", "LATE")]


@pytest.mark.parametrize(("variable", "zone"), [("TZ", "UTC"), ("CRON_TZ", "Asia/Tokyo")])
def test_only_cron_tz_changes_the_schedule(convert, variable, zone):
    job = options.of_service(convert(f"{variable}=Asia/Tokyo\n@daily x").spec)
    assert str(job.schedule_timezone) == zone


@pytest.mark.parametrize(
    ("text", "flags", "message"),
    [
        ("\n1 2 3 4 backup\n", [], "<stdin>:2: invalid entry '1 2 3 4 backup'"),
        ("61 2 * * * backup", [], "<stdin>:1: bad minute"),
        ("0 0 30 2 * backup", [], "<stdin>:1: bad day-of-month"),
        ("@dayly backup", [], "<stdin>:1: .*@dayly"),
        ("CRON_TZ=Mars\n@daily x", [], "<stdin>:1: CRON_TZ: .*Mars"),
        ("0 3 * * * root backup", [], "<stdin>:1: root is a user, not a program: use --system"),
        ("@daily /bin/x y", ["--system"], "<stdin>:1: /bin/x is not a user"),
        ("@daily x y", ["--system", "--run-as=bob"], "--run-as does not apply"),
        ("@reboot tmux new -d a\n@reboot tmux new-session -d b", [], "<stdin>:2: .*tmux sessions"),
        ("@daily x", ["--timezone=Mars"], "--timezone"),
        ("@daily x", ["--node=a", "--no-pin"], "cannot be combined"),
    ],
)
def test_invalid_input_is_rejected(convert, text, flags, message):
    with pytest.raises(ValueError, match=message):
        convert(text, *flags)


@pytest.mark.parametrize(
    ("flags", "nodes"), [([], [socket.gethostname()]), (["--node=a"], ["a"]), (["--no-pin"], [])]
)
def test_services_are_pinned_by_default(convert, flags, nodes):
    result = convert("@daily x", *flags)
    assert result.spec.task.placement.constraints == [f"node.hostname == {node}" for node in nodes]
    assert ("--no-pin" in result.text) == bool(nodes)
