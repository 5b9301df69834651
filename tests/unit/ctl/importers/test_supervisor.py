"""Conversion of supervisord.conf."""

import re
import resource

import pytest

from swarmd import api
from swarmd.rules import defaults
from swarmd.rules.lifecycle import stopping
from swarmd.rules.settings import options
from tests.support.objects.conversion import WEB

EXPECTED_FILE = """\
# Converted from main.conf
# Set these variables before deploying: KEY
# main.conf:15: [eventlistener:mail] is not converted: to keep it, run `swarmd deploy` on the
#   supervisord.conf itself
services:
  # main.conf:14: stdout_events_enabled is not converted: output creates no Supervisor events
  queue:
    image: host
    network_mode: host
    command: php artisan queue:work --tries=3
    working_dir: /srv/shop
    user: www-data
    environment:
      SUPERVISOR_ENABLED: '1'
      SUPERVISOR_GROUP_NAME: queue
      SUPERVISOR_PROCESS_NAME: queue_{{add .Task.Slot -1}}
      LANG: C.UTF-8
      KEY: ${KEY?}
      PORT: 90{{printf "%02d" (add .Task.Slot -1)}}
    stdin_open: true
    stop_grace_period: 3600s
    logging:
      options:
        max-size: 10m
        max-file: '11'
    x-swarmd:
      run_at_boot: true
      min_uptime: 1s
    deploy:
      replicas: 2
      restart_policy:
        condition: any
      update_config:
        parallelism: 0
        monitor: 1s
      rollback_config:
        parallelism: 0
        monitor: 1s
"""


@pytest.fixture
def convert(convert_program):
    return convert_program


def test_output_is_readable_and_contains_no_password(convert):
    text = """
        [supervisord]
        environment=LANG="C.UTF-8"
        [program:queue]                     ; background jobs
        command=php artisan queue:work --tries=3
        directory=/srv/shop
        user=www-data
        numprocs=2
        process_name=%(program_name)s_%(process_num)d
        environment=KEY="%(ENV_KEY)s",PORT="90%(process_num)02d"
        autorestart=true
        stopwaitsecs=3600
        stdout_logfile_maxbytes=10MB
        stdout_events_enabled=true
        [eventlistener:mail]
        command=crashmail
        """
    assert convert(text, KEY="secret").text == EXPECTED_FILE


def test_process_settings_are_converted(convert):
    result = convert("""
        [program:web]
        command=/bin/sh -c 'echo "100%% of $HOME %%(ENV_A)s"; exec {{web}}'
        umask=027
        exitcodes=0,2
        stopsignal=QUIT
        stopasgroup=true
        startsecs=10
        """)
    web = options.of_service(result.spec)
    assert result.container().args[2] == 'echo "100% of $HOME %(ENV_A)s"; exec {{web}}'
    assert (web.umask, web.exit_codes, web.stop_as_group) == (0o27, {0, 2}, True)
    assert (result.container().stop_signal, result.spec.update.monitor.seconds) == ("SIGQUIT", 10)
    assert result.spec.task.restart.condition == api.RestartPolicy.RestartCondition.ON_FAILURE
    assert result.warnings == []


def test_restarts_have_no_delay_and_no_limit(convert):
    restart = convert(WEB + "autorestart=true\nstartretries=3").spec.task.restart
    assert (restart.max_attempts, restart.HasField("delay")) == (0, False)


@pytest.mark.parametrize("first", [0, 1, 8000])
@pytest.mark.parametrize("conversion", ["d", "s", "02d", "03s", "x"])
def test_process_numbers_stay_unique_after_scaling(convert, first, conversion):
    pattern = f"{{%(process_num){conversion}}}"
    result = convert(
        f"[program:a]\ncommand=run '{pattern}'\nprocess_name=%(process_num)s\n"
        f"numprocs=2\nnumprocs_start={first}"
    )
    for slot in (1, 2, 3, 12):
        assert result.container(slot).args[1] == pattern % {"process_num": first + slot - 1}


@pytest.mark.parametrize(("value", "split"), [("", []), ("-a -b", ["-a", "-b"])])
def test_unquoted_variables_are_split_next_to_templates(convert, value, split):
    command = r'run %(ENV_OPTS)s "%(ENV_OPTS)s" 8%(process_num)02d "\d %(process_num)02d" {{'
    container = convert(f"[program:a]\ncommand={command}").container(OPTS=value)
    assert container.args == ["run", *split, value, "800", r"\d 00", "{{"]


def test_user_variable_must_not_be_empty(convert):
    assert "user: ${NAME:?}" in convert(WEB + "user=%(ENV_NAME)s").text


def test_programs_inherit_the_user_of_supervisord(convert):
    assert convert(WEB, run_as="bob").container().user == "bob"
    assert convert(WEB + "[supervisord]\nuser=eve").container().user == "eve"
    assert "use --run-as" in convert(WEB, run_as="").warnings[0]
    assert "cannot switch users" in convert(WEB + "user=root", run_as="bob").warnings[0]


def test_daemon_directory_is_expanded(convert, workspace):
    daemon = "[supervisord]\ndirectory=%(here)s/app\n"
    assert convert(daemon + WEB).container().dir == f"{workspace.root}/app"
    assert convert(daemon + WEB + "directory=web").container().dir == f"{workspace.root}/app/web"


@pytest.mark.parametrize(("current", "expected"), [(1024, 4000), (20000, 20000)])
def test_minfds_never_lowers_a_limit(convert, monkeypatch, current, expected):
    monkeypatch.setattr(resource, "getrlimit", lambda _: (current, 30000))
    (limit,) = convert(WEB + "[supervisord]\nminfds=4000").container().ulimits
    assert (limit.name, limit.soft, limit.hard) == ("nofile", expected, 30000)


def test_includes_groups_and_priorities(convert, workspace):
    workspace.write(
        {
            "d/1.conf": "[program:web]\ncommand=web %(here)s\npriority=1",
            "d/2.conf": "[group:shop]\nprograms=web\n[program:db]\ncommand=db\npriority=10",
        }
    )
    result = convert("[include]\nfiles=d/*.conf more/*.conf")
    web, db = result.services()["web"], result.services()["db"]
    assert web.task.container.args == ["web", f"{workspace.root}/d"]
    assert web.annotations.labels["supervisor.group"] == "shop"
    assert options.of_service(web).depends_on == {"st_db": "started"}
    assert options.of_service(db).depends_on == {}
    assert result.warnings == ["main.conf:2: no file matches more/*.conf"]


@pytest.mark.parametrize(
    "lines",
    [
        "stdout_logfile=syslog",
        "stdout_logfile=logs/%(ENV_UNSET)s.log",
        "stderr_logfile=/dev/null",
        "stdout_logfile_maxbytes=0",
        "startretries=3",
        "usr=bob",
        "environment=A='a\N{NO-BREAK SPACE}b'",
        "directory=relative",
        "environment=A=1,\n  B=2\nkillasgroup=false",
        "[supervisord]\nstrip_ansi=true",
        "[supervisord]\nnodaemon=true\numask=000",
        "[group:g]\nprograms=web\nuser=bob",
        "[DEFAULT]\nusr=bob",
        "[programm:typo]",
    ],
)
def test_unconverted_setting_is_reported_with_its_line(convert, lines):
    (warning,) = convert(WEB + lines).warnings
    assert warning.startswith(f"main.conf:{2 + len(lines.splitlines())}: ")
    assert lines.splitlines()[-1].partition("=")[0] in warning


def test_autostart_false_gives_a_stopped_service(convert):
    result = convert(WEB + "autostart=false\nnumprocs=3\nprocess_name=%(process_num)s")
    assert result.spec.replicated.replicas == 0
    assert stopping.started(result.spec).replicated.replicas == 3
    assert not options.of_service(result.spec).run_at_boot


@pytest.mark.parametrize("seconds", [0, 3, 20])
def test_program_is_monitored_for_startsecs(convert, seconds):
    spec = convert(f"{WEB}startsecs={seconds}").spec
    assert defaults.monitor(spec.update) == options.of_service(spec).min_uptime == seconds


@pytest.mark.parametrize("count", [0, 3])
def test_numprocs_can_come_from_the_environment(convert, count):
    result = convert(WEB + "numprocs=%(ENV_N)s\nprocess_name=%(process_num)s", N=str(count))
    assert result.spec.replicated.replicas == count


@pytest.mark.parametrize(
    "data",
    [
        b"\xef\xbb\xbf[program:web]\r\ncommand = web\r\n",
        b"[program:web]\ncommand=web\n; caf\xe9\n",
        b"\xef\xbb\xbf[program:web]\r\ncommand: web ; caf\xe9\r\n",
        WEB.encode("utf-16"),
        b"[program:web]\ncommand=old\n[program:web]\nCOMMAND=web\n",
    ],
    ids=["BOM and CRLF", "Latin-1 comment", "both", "UTF-16", "repeated section"],
)
def test_encodings_and_spellings(convert, data):
    assert convert(data).container().args == ["web"]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("a=1\n[program:x]\n", "1: 'a=1' comes before the first [section]"),
        (WEB + "{% if b %}\n", "3: '{% if b %}' is neither [section]"),
        ("[program:x]\nnumprocs=1\n", "1: program section program:x does not specify a command"),
        ("[program:x]\ncommand=a 'b\n", "2: command: No closing quotation"),
        ("[program:x]\ncommand=\n", "2: command: must not be empty"),
        (WEB + "autostart=maybe\n", "3: not a valid boolean value: 'maybe'"),
        (WEB + "numprocs=%(ENV_N)s\n", "3: numprocs needs the variable N: set"),
        (WEB + "[group:g]\nprograms=web,y\n", "4: there is no [program:y]"),
        (WEB + "[include]\n", "3: [include] has no files="),
        (WEB + "[supervisord]\numask=9\n", "4: 9 can not be converted to an octal"),
        (WEB + "stopsignal=HUH\n", "3: value 'HUH' is not a valid signal"),
        (b"[program:x]\ncommand=caf\xe9\n", "2: is not UTF-8 text: save it as UTF-8"),
    ],
)
def test_invalid_file_is_rejected_with_its_line(convert, text, message):
    with pytest.raises(ValueError, match=re.escape(f"main.conf:{message}")):
        convert(text)


def test_path_and_home_do_not_depend_on_the_shell(convert):
    text = WEB + 'environment=PATH="/venv:%(ENV_PATH)s",DATA="%(ENV_HOME)s/data"'
    variables = convert(text, HOME="/first").container(HOME="/second", PATH="/second").env
    assert "PATH=/venv:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin" in variables
    assert not re.search("first|second", str(variables))


def test_start_script_keeps_its_daemon_or_gets_a_warning(convert):
    assert options.of_service(
        convert(WEB + "startsecs=0\nautorestart=false").spec
    ).wait_for_children
    assert "needs autorestart=false" in convert(WEB + "startsecs=0").warnings[0]


@pytest.mark.parametrize(
    ("command", "is_node"),
    [
        ("/opt/swarmd/bin/swarmd run", True),
        ("swarmd --state-dir /srv/node", True),
        ("python3 -m swarmd run -d /srv/node", True),
        ("env A=b swarmd", True),
        ("sh -c 'ulimit -n 9999; exec swarmd run'", True),
        ("swarmd logs -f web", False),
        ("backup /var/lib/swarmd", False),
    ],
)
def test_swarmd_itself_is_not_converted(convert, command, is_node):
    result = convert(f"{WEB}[program:node]\ncommand={command}")
    assert ("node" not in result.services()) == is_node == bool(result.warnings)
