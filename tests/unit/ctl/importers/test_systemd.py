"""Conversion of systemd services and timers."""

import pwd
import random
import re
import subprocess

import pytest

from swarmd import api
from swarmd.ctl.importers import systemd_calendar, systemd_syntax
from swarmd.rules.runtime import capabilities
from swarmd.rules.settings import options
from tests.fuzz import unit_files
from tests.fuzz.run import mutations
from tests.support.objects.conversion import ETC, LIB, START

SERVICE = "[Service]\n" + START
PRINT = "ExecStart=/usr/bin/printf <%%s> "
Restart = api.RestartPolicy.RestartCondition


@pytest.fixture
def convert(convert_unit):
    return convert_unit


def test_process_settings_are_converted(convert):
    result = convert(r"""
        ExecStart=/usr/bin/web --name %p \
          # a comment between continuation lines
          --host %H
        User=web
        Group=www
        SupplementaryGroups=adm ssl-cert
        NoNewPrivileges=yes
        WorkingDirectory=/srv/web
        Environment="A=1 2" B=a\x20b
        KillSignal=SIGINT
        TimeoutStopSec=2min 30s
        LimitMEMLOCK=64M:infinity
        MemoryMax=1.5G
        CPUQuota=150%
        TasksMax=64
        OOMScoreAdjust=-100
        PrivateDevices=no
        [Unit]
        Description=at 90% full
        After=network.target
        [Install]
        WantedBy=multi-user.target
        """)
    web, limits = result.spec.task.container, result.spec.task.resources.limits
    assert web.args == ["/usr/bin/web", "--name", "web", "--host", "{{.Node.Hostname}}"]
    assert (web.user, web.dir, web.env) == ("web:www", "/srv/web", ["A=1 2", "B=a b"])
    assert (web.groups, web.privileges.no_new_privileges) == (["adm", "ssl-cert"], True)
    assert (web.stop_signal, web.stop_grace_period.seconds) == ("SIGINT", 150)
    assert [(item.name, item.soft, item.hard) for item in web.ulimits] == [("memlock", 2**26, -1)]
    assert (limits.nano_cpus, limits.memory_bytes) == (1_500_000_000, 1536 << 20)
    assert (web.pidsLimit, web.oom_score_adj) == (64, -100)
    assert result.warnings == []


@pytest.mark.parametrize(
    ("lines", "option", "value"),
    [
        ("UMask=0027", "umask", 0o27),
        ("Nice=-5", "nice", -5),
        ("SuccessExitStatus=3 TEMPFAIL", "exit_codes", {0, 3, 75}),
        ("", "stop_as_group", True),
        ("KillMode=mixed", "stop_as_group", False),
        ("EnvironmentFile=-/etc/%p\nEnvironmentFile=/a b", "node_env_file", ("-/etc/web", "/a b")),
        ("RuntimeDirectory=%p a/b", "runtime_directory", ("web", "a/b")),
        ("RuntimeDirectory=a\nRuntimeDirectoryMode=2750", "runtime_directory_mode", 0o2750),
        ("Type=notify", "notify", True),
        ("Type=notify\nTimeoutStartSec=1\nTimeoutSec=2w", "notify_timeout", 1209600),
        ("Type=forking", "wait_for_children", True),
    ],
)
def test_service_options(convert, lines, option, value):
    assert getattr(options.of_service(convert(START + lines).spec), option) == value


@pytest.mark.parametrize(
    ("bounding", "ambient", "kept", "granted"),
    [
        ([""], "", [], []),
        (["CAP_KILL", "CAP_CHOWN"], "", ["CAP_CHOWN", "CAP_KILL"], []),
        (["CAP_KILL CAP_CHOWN", "~CAP_CHOWN"], "CAP_KILL CAP_CHOWN", ["CAP_KILL"], ["CAP_KILL"]),
        (["~CAP_CHOWN"], "", capabilities.NAMES[1:], []),
        (["", "~"], "cap_kill", capabilities.NAMES, ["CAP_KILL"]),
    ],
)
def test_only_ambient_capabilities_are_granted(convert, bounding, ambient, kept, granted):
    lines = "".join(f"CapabilityBoundingSet={value}\n" for value in bounding)
    web = convert(f"{START}User=web\n{lines}AmbientCapabilities={ambient}").container()
    masks = capabilities.resolve(web.capability_add, web.capability_drop)
    assert capabilities.names(~masks.dropped) == list(kept)
    assert capabilities.names(masks.granted) == granted


def test_sandbox_settings_drop_their_implied_capabilities(convert):
    web = convert(START + "ProtectKernelModules=yes\nProtectClock=no").container()
    assert web.capability_drop == ["CAP_SYS_MODULE"]


def test_restart_delay_is_set_only_if_the_unit_has_one(convert):
    assert not convert(START + "Restart=always").spec.task.restart.HasField("delay")
    restart = convert(START + "Restart=always\nRestartSec=500ms").spec.task.restart
    assert (restart.condition, restart.delay.nanos) == (Restart.ANY, 500_000_000)


def test_restart_on_success_stops_at_the_first_failure(convert, tmp_path):
    result = convert(f"ExecStartPre=echo run\nExecStart=mkdir {tmp_path}/once\nRestart=on-success")
    assert result.spec.task.restart.condition == Restart.NONE
    assert result.run() == (1, "run\nrun\n")


@pytest.mark.parametrize(
    ("lines", "code", "output"),
    [
        (PRINT + "$V ${V}x $$V a$V $UNSET \"it's\" ''", 0, "<a><b><a bx><$V><a$V><it's><>"),
        (PRINT + r'a\tb \; ";" \d \303\251 * {{x}}', 0, "<a\tb><;><;><\\d><é><*><{{x}}>"),
        (PRINT + "'a \\\n b' c\\\\\nNice=1", 0, "<a   b><c\\>"),
        ("ExecStart=:/bin/echo $V ${V}", 0, "$V ${V}\n"),
        ("Type=oneshot\nExecStart=echo a ; echo b\nExecStartPost=echo c", 0, "a\nb\nc\n"),
        ("ExecStart=-/bin/false", 0, ""),
        (START + "ExecStartPre=-/bin/false $V", 0, "ran\n"),
        (START + "ExecStartPre=/bin/false $V", 1, ""),
        (START + "ExecStartPre=/bin/false\nSuccessExitStatus=1", 2, ""),
        ("Type=oneshot\nSuccessExitStatus=1\nExecStart=/bin/false\n" + START, 0, "ran\n"),
        (START + "ExecCondition=/bin/false", 0, ""),
        (START + "ExecCondition=/bin/sh -c 'exit 255'", 1, ""),
        (START + "WorkingDirectory=-/missing", 0, "ran\n"),
        ("ExecStart=/bin/pwd\nWorkingDirectory=~", 0, "/usr\n"),
        (START + "[Unit]\nConditionPathIsMountPoint=/mnt/none", 0, ""),
        (START + "[Unit]\nConditionPathIsMountPoint=/proc", 0, "ran\n"),
        (START + "[Unit]\nAssertPathExists=!/usr", 1, ""),
        (START + "[Unit]\nConditionPathExists=|/no\nConditionDirectoryNotEmpty=|/", 0, "ran\n"),
        (START + "[Unit]\nConditionPathExists=/missing\nConditionHost=", 0, "ran\n"),
    ],
)
def test_commands_follow_systemd_rules(convert, lines, code, output):
    assert convert(lines).run(V="a b", HOME="/usr") == (code, output)


def test_variable_is_split_at_unquoted_spaces_and_never_evaluated(convert):
    value = r"""-g "daemon off;" '' /* $(id) `id` a\ b "it's" é&"""
    output = "<-g><daemon off;><></*><$(id)><`id`><a b><it's><é&>"
    assert convert(PRINT + "$V").run(V=value, PATH="/srv/venv/bin") == (0, output)


@pytest.mark.parametrize(
    "lines",
    [
        "SystemCallFilter=@system-service",
        "SettingFromTheFuture=no",
        "user=bob",
        "DynamicUser=yes",
        "Type=forking",
        "ExecStopPost=/bin/true",
        "ExecStartPost=renice 1 $MAINPID",
        "PrivateTmp=yes\nExecStartPost=/bin/true",
        "ExecStartPre=+/bin/true",
        "ConfigurationDirectory=web",
        "StandardOutput=tty",
        "SendSIGKILL=no",
        "KillMode=process",
        "Restart=on-abort",
        "SuccessExitStatus=SIGKILL",
        "TasksMax=10%",
        "TimeoutStartSec=5",
        "Environment=A=1 2",
        r"Environment=A=\d",
        "ProtectClock=yes",
        "[Unit]\nUser=bob",
        "[Unit]\nRequires=web.socket",
        "[Unit]\nRequiresMountsFor=/srv",
        "[Unit]\nOnFailure=alert.service",
        "[Unit]\nConditionACPower=true",
        "[Servcie]\nUser=bob",
    ],
)
def test_unconverted_directive_is_reported_with_its_line(convert, lines):
    result = convert(START + lines)
    location = f"{LIB}/web.service:{2 + len(lines.splitlines())}:"
    (warning,) = result.warnings
    assert warning.startswith(f"{location} web: {lines.splitlines()[-1].partition('=')[0]} ")
    assert location in result.text


@pytest.mark.parametrize(
    "directory",
    [
        f"{ETC}/my-web@a.service.d",
        f"{ETC}/my-web@.service.d",
        f"{ETC}/my-.service.d",
        f"{ETC}/service.d",
        f"{ETC}/alias@.service.d",
        f"{ETC}.control/my-web@a.service.d",
        "run/systemd/system/my-web@a.service.d",
    ],
)
def test_drop_ins_are_found_on_the_whole_search_path(workspace, convert_units, directory):
    override = "[Service]\nUser=nobody\nExecStart=\nExecStart=web %i"
    workspace.write({f"{directory}/override.conf": override, f"{ETC}/other.service": SERVICE})
    (workspace.root / ETC / "alias@.service").symlink_to(workspace.root / LIB / "my-web@.service")
    web = convert_units({"my-web@.service": SERVICE}, "my-web@a.service").container()
    assert (web.user, web.args) == ("nobody", ["web", "a"])


def test_drop_ins_apply_in_name_order_and_etc_wins(workspace, convert):
    workspace.write(
        {
            f"{ETC}/web.service": SERVICE + "Environment=UNIT=etc",
            f"{ETC}/web.service.d/1.conf": "[Service]\nEnvironment=A=etc B=etc",
            f"{LIB}/web.service.d/1.conf": "[Service]\nEnvironment=SHADOWED=1",
            f"{LIB}/web.service.d/2.conf": "[Service]\nEnvironment=B=lib",
            f"{LIB}/web.service.d/3.conf": "[Service]\nEnvironment=MASKED=1",
        }
    )
    (workspace.root / ETC / "web.service.d/3.conf").symlink_to("/dev/null")
    result = convert(START)
    assert result.container().env == ["A=etc", "B=lib", "UNIT=etc"]
    assert f"overrides {LIB}/web.service" in result.warnings[0]


def test_masked_unit_is_reported(workspace, convert):
    (workspace.root / ETC).mkdir(parents=True)
    (workspace.root / ETC / "web.service").symlink_to("/dev/null")
    assert "is masked" in convert(START).warnings[0]


def test_user_unit_gains_no_privileges(workspace):
    path = ".config/systemd/user/web.service"
    workspace.write({path: "[Service]\nExecStart=%h/web\nUser=root\nAmbientCapabilities=CAP_KILL"})
    result = workspace.convert("systemd", workspace.root / path, "--run-as=daemon")
    web, home = result.container(), pwd.getpwnam("daemon").pw_dir
    assert (web.user, web.dir, web.args, web.capability_add) == (
        "daemon",
        home,
        [f"{home}/web"],
        [],
    )
    assert len(result.warnings) == 2


def test_copied_unit_without_user_is_reported(workspace):
    workspace.write({"web.service": SERVICE, "web.socket": ""})
    warnings = "\n".join(workspace.convert("systemd", workspace.root / "web.service").warnings)
    assert "runs as root" in warnings
    assert "web.socket is not converted" in warnings


def test_dependencies_wait_as_long_as_systemd_does(convert_units):
    units = {
        "web.service": SERVICE + "[Unit]\nRequires=migrate.service\nAfter=migrate.service",
        "migrate.service": SERVICE + "Type=oneshot",
        "db.service": SERVICE + "Type=notify\n[Unit]\nBefore=web.service",
        "log.service": SERVICE + "[Unit]\nBefore=web.service\nWants=web.service",
    }
    web = options.of_service(convert_units(units).services()["web"])
    assert web.depends_on == {"st_migrate": "completed", "st_db": "healthy", "st_log": "started"}


def test_timer_becomes_a_schedule(convert_units):
    units = {
        "a.timer": "[Timer]\nOnCalendar=Mon..Fri 03:05\nPersistent=yes\nOnBootSec=1\nWakeSystem=1",
        "a.service": SERVICE + "Type=oneshot\nTimeoutStartSec=2h",
    }
    result = convert_units(units, "a.timer")
    job = options.of_service(result.spec)
    assert (job.schedule, job.schedule_missed, job.schedule_timeout) == ("5 3 * * 1-5", "run", 7200)
    assert result.spec.WhichOneof("mode") == "replicated_job"
    assert [warning.split()[2] for warning in result.warnings] == ["OnBootSec", "WakeSystem"]


@pytest.mark.parametrize(
    ("event", "fields"),
    [
        ("daily", "0 0 * * *"),
        ("weekly", "0 0 * * 1"),
        ("*-*-* 6,18:00", "0 6,18 * * *"),
        ("*:0/15", "*/15 * * * *"),
        ("Sat,Sun 10:30:15", "15 30 10 * * 6,7"),
        ("*-*-01 00:00:00", "0 0 1 * *"),
        ("*-01,07-1..5 08:09", "9 8 1-5 1,7 *"),
        ("Mon", "0 0 * * 1"),
        ("Sun *-*-1..7 1:00", "0 1 * * 7#1"),
        ("*-*~1", "0 0 L * *"),
    ],
)
def test_calendar_events(event, fields):
    assert systemd_calendar.parse(event) == (fields, "")
    assert systemd_calendar.parse(f"{event} Europe/Berlin") == (fields, "Europe/Berlin")


@pytest.mark.parametrize("event", ["2030-01-01", "*-*~3", "Fri *-*-13", "25:00", "Foo 1:00"])
def test_unsupported_calendar_event_is_rejected(convert_units, event):
    with pytest.raises(ValueError, match=r"a\.timer:2: OnCalendar: "):
        convert_units({"a.timer": f"[Timer]\nOnCalendar={event}", "a.service": SERVICE})


@pytest.mark.parametrize(
    ("lines", "message"),
    [
        ("ExecStart", "2: 'ExecStart' is neither [Section] nor Name=value"),
        ("User=x", " has no ExecStart="),
        ("ExecStart=a 'b", "2: ExecStart: no closing quotation"),
        ("ExecStart=a %Z", "2: ExecStart: unsupported specifier %Z"),
        ("ExecStart=a ; b", "2: ExecStart: several commands require Type=oneshot"),
        (START + "TimeoutStopSec=soon", "3: TimeoutStopSec: invalid value 'soon'"),
        (START + "CPUQuota=150%%", "3: CPUQuota: invalid percentage"),
        (START + "NoNewPrivileges=yes # why", "3: NoNewPrivileges: invalid boolean"),
        (START + "User=%i", "3: User: invalid user or group name ''"),
        (START + "User=web # why", "3: User: invalid user or group name"),
    ],
)
def test_invalid_unit_is_rejected_with_its_line(convert, lines, message):
    with pytest.raises(ValueError, match=re.escape(f"web.service:{message}")):
        convert(lines)


@pytest.mark.parametrize("name", ["web.socket", "web@.service", "missing.service"])
def test_unusable_argument_is_rejected(convert_units, name):
    with pytest.raises(ValueError, match=f"{name}: "):
        convert_units({"web.socket": "", "web@.service": SERVICE}, name)


def test_quoted_words_round_trip():
    rng = random.Random(1)
    encodings = (
        lambda char: "".join(f"\\x{byte:02x}" for byte in char.encode()),
        lambda char: f"'\\u{ord(char):04x}'",
        lambda char: f"\\{char}" if char in '\\"' else f'"{char}"',
    )
    for _ in range(500):
        words = ["".join(rng.choices("a \t\\'\";#é", k=rng.randrange(5))) for _ in range(3)]
        quoted = ("".join(rng.choice(encodings)(char) for char in word) or "''" for word in words)
        assert systemd_syntax.words(" ".join(quoted)) == words


def test_mutated_units_are_rejected_or_deployable():
    for data in (*unit_files.SEEDS, *mutations(unit_files.SEEDS, 2000)):
        unit_files.check(data)


@pytest.mark.parametrize(
    ("lines", "signal"),
    [
        ("ExecReload=/bin/kill -USR2 $MAINPID", "USR2"),
        ("ExecReload=kill -s HUP ${MAINPID}", "HUP"),
        ("Type=notify-reload", "HUP"),
        ("Type=notify-reload\nReloadSignal=SIGUSR1", "SIGUSR1"),
    ],
)
def test_reload_signal_is_converted(convert, lines, signal):
    result = convert(START + lines)
    assert result.spec.annotations.labels[options.OPTIONS["reload_signal"].label] == signal
    assert (options.of_service(result.spec).reload_command, result.warnings) == ("", [])


@pytest.mark.parametrize("key", ["Reload", "Stop"])
@pytest.mark.parametrize(
    ("commands", "expected"),
    [
        (["printf <%%s> $MAINPID $WORDS ${WORDS} %p {{a}}"], (0, "<7><a><b><a b><web><{{a}}>")),
        (["false", "printf ran"], (1, "")),
        (["-false", "printf ran"], (0, "ran")),
        (["printf old", "", "printf 'new; exit 3'"], (0, "new; exit 3")),
    ],
)
def test_control_commands_follow_systemd_rules(convert, key, commands, expected):
    result = convert(START + "\n".join(f"Exec{key}={command}" for command in commands))
    script = getattr(options.of_service(result.spec), f"{key.lower()}_command")
    variables = {"MAINPID": "7", "WORDS": "a b"}
    run = subprocess.run(
        ["/bin/sh", "-c", script], env=variables, capture_output=True, text=True, check=False
    )
    assert ((run.returncode, run.stdout), result.warnings) == (expected, [])


@pytest.mark.parametrize(
    ("own_lines", "other_lines", "runs_at_boot"),
    [
        ("RemainAfterExit=yes\n[Install]\nWantedBy=multi-user.target", "", True),
        ("", "[Unit]\nRequires=job.service\nAfter=job.service", True),
        ("", "", False),
    ],
)
def test_oneshot_runs_at_boot_if_systemd_starts_it(
    convert_units, own_lines, other_lines, runs_at_boot
):
    result = convert_units(
        {"job.service": f"{SERVICE}Type=oneshot\n{own_lines}", "web.service": SERVICE + other_lines}
    )
    assert options.of_service(result.services()["job"]).run_at_boot == runs_at_boot
    assert options.of_service(result.services()["web"]).run_at_boot
    assert len(result.warnings) == (not runs_at_boot)


def test_post_start_command_becomes_a_job_that_follows_the_service(convert):
    job = convert(f"{START}Type=notify\nUser=web\nExecStartPost=-ln -s a b").services()["web-post"]
    values, container = options.of_service(job), job.task.container
    assert (container.user, container.args[2]) == ("web", "ln -s a b || :")
    assert (values.depends_on, values.run_at_boot) == ({"st_web": "healthy"}, True)
    assert job.HasField("replicated_job")
    assert not values.notify


@pytest.mark.parametrize(("text", "seconds"), [("1min 5s", 65), ("0", None), ("infinity", None)])
def test_watchdog_is_converted(convert, text, seconds):
    result = convert(f"{START}WatchdogSec={text}")
    assert (seconds, []) == (options.of_service(result.spec).watchdog, result.warnings)
