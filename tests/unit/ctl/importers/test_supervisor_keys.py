"""The swarmd_* keys of a [program:x] section."""

import pytest

from swarmd import api
from swarmd.ctl.importers import supervisor_keys
from swarmd.rules.lifecycle import health_checks
from swarmd.rules.settings import options
from tests.support.objects.conversion import WEB
from tests.support.paths import ROOT
from workers.manager.control.access import fields, rules


def test_keys_become_options_and_settings(convert_program):
    result = convert_program(
        f"{WEB}startsecs=3\nswarmd_health_http=8000/up\nswarmd_health_interval=5s\n"
        "swarmd_restart_memory=300m\nswarmd_limit_memory=512M\nswarmd_sandbox=true\n"
        "swarmd_writable_path=/srv/%(program_name)s\nswarmd_update_parallelism=1\n"
    )
    spec, values = result.spec, options.of_service(result.spec)
    assert result.warnings == []
    assert (values.health_http, values.restart_memory) == ((8000, "/up"), 300 << 20)
    assert (values.sandbox, spec.annotations.labels["swarmd.writable-path"]) == (True, "/srv/web")
    assert spec.task.container.healthcheck.interval.seconds == 5
    assert spec.task.resources.limits.memory_bytes == 512 << 20
    assert (spec.update.parallelism, spec.update.delay.seconds) == (1, 3)
    assert spec.rollback == spec.update


@pytest.mark.parametrize(
    ("line", "path"), [("http=80%(process_num)02d/up", "/up"), ("tcp=80%(process_num)02d", "")]
)
def test_each_process_has_its_own_port(convert_program, line, path):
    spec = convert_program(f"{WEB}swarmd_health_{line}").spec
    task = api.Task(slot=3, spec=spec.task, service_annotations=spec.annotations)
    assert health_checks.request_of(task)[:2] == (8002, path)


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("swarmd_helth_http=/up", "did you mean swarmd_health_http?"),
        ("swarmd-sandbox=true", "did you mean swarmd_sandbox?"),
        ("swarmd_schedule=@daily", "does not apply to a supervisord.conf"),
        ("swarmd_umask=027", "Supervisor's own setting"),
        ("swarmd_sandbox=maybe", "true"),
        ("swarmd_sandbox=", "is empty"),
        ("swarmd_limit_memory=lots", "a size"),
        ("swarmd_update_delay=5", "duration"),
        ("swarmd_health_http=/up", "needs a port"),
        ("swarmd_health_interval=5s", "has no effect without a check"),
        ("swarmd_notify_timeout=5s", "without swarmd_notify"),
        ("swarmd_health_tcp=80\nswarmd_health_cmd=true", "conflicts with another health check"),
        ("swarmd_hidden_path=/srv/%(process_num)d", "cannot differ by process"),
        ("swarmd_health_cmd=curl -w %{http_code}", "Format string"),
    ],
)
def test_error_names_the_line(convert_program, line, error):
    with pytest.raises(ValueError, match=r"main\.conf:3: ") as raised:
        convert_program(WEB + line)
    assert error in str(raised.value)


@pytest.mark.parametrize("section", ["supervisord", "eventlistener:x", "group:g"])
def test_key_outside_a_program_is_an_error(convert_program, section):
    with pytest.raises(ValueError, match=r"main\.conf:4: swarmd_sandbox: has no effect in"):
        convert_program(f"{WEB}[{section}]\nswarmd_sandbox=true\nprograms=web")


def test_harmless_options_are_those_that_a_deployer_may_set():
    for name in set(supervisor_keys.HARMLESS).intersection(options.OPTIONS):
        assert fields.OPTIONS[name] in (fields.allow, rules.check_sockets), name


def test_manual_lists_every_key():
    page = (ROOT / "docs/reference/supervisord.md").read_text()
    keys = (*supervisor_keys.HARMLESS, *supervisor_keys.PRIVILEGED)
    assert [name for name in keys if f"`{name.removesuffix('_mode')}`" not in page] == []
