"""The table of defaults, as each command applies it to a Compose file."""

from dataclasses import replace

import pytest

from swarmd import api
from swarmd.api.networks import NODES
from swarmd.cli.doctor.stacks import describe
from swarmd.ctl.compose.errors import ComposeError
from swarmd.ctl.compose.stack import build_stack
from swarmd.rules import defaults
from swarmd.rules.settings import spec_defaults
from swarmd.rules.settings.spec_defaults import Source
from tests.support.objects.compose import make_context, project

SERVER = {"user": "alice", "schedule_timezone": "Asia/Tokyo"}
HOST, CONTAINER = "image: host, command: a", "image: web"
JOB = "deploy: {mode: replicated-job}, x-swarmd: {schedule: 0 3 * * *%s}"
SITE = "ports: ['8000:80'], x-swarmd: {auto_port: true, health_http: /%s}"
ARTIFACT = f"artifact: 'https://a.test/a.tar@sha256:{'0' * 64}'"
FIRST = "start-first"


def build(keys, source=Source.DEPLOY, server=SERVER, top=""):
    """Build a new stack, or one of 0.8.0 if `server` is None."""
    context = replace(
        make_context(),
        network_drivers={NODES},
        as_compose=source is Source.DEPLOY,
        source=source,
        kept=None if server is None else spec_defaults.new_kept(source, server),
    )
    return build_stack("st", project(f"services: {{web: {{{keys}}}}}\n{top}"), context)


def spec(*args, **kwargs):
    return build(*args, **kwargs).services["st_web"]


def read(spec, name):
    return next(row.setting for row in spec_defaults.TABLE if row.setting.name == name).read(spec)


@pytest.mark.parametrize("source", [Source.DEPLOY, Source.STACK_DEPLOY])
@pytest.mark.parametrize(
    ("keys", "name", "value"),
    [
        ("", "user", "alice"),
        ("user: root", "user", "root"),
        ("", "isolate", "true"),
        ("network_mode: host", "isolate", ""),
        ("x-swarmd: {isolate: false}", "isolate", "false"),
        ("deploy: {labels: {swarmd.isolate: 'false'}}", "isolate", "false"),
        (f"x-swarmd: {{{ARTIFACT}}}", "artifact_read_only", "true"),
        (f"x-swarmd: {{{ARTIFACT}, artifact_read_only: false}}", "artifact_read_only", "false"),
        ("", "artifact_read_only", ""),
        ("volumes: ['/srv/db:/srv/db']", "pin", "true"),
        ("volumes: ['/srv/db:/srv/db:ro']", "pin", ""),
        ("volumes: ['/srv/db:/srv/db'], x-swarmd: {pin: false}", "pin", "false"),
        (JOB % "", "schedule_timezone", "Asia/Tokyo"),
        (JOB % ", schedule_timezone: UTC", "schedule_timezone", "UTC"),
        (JOB.replace("0 3 * * *", "'@every 1h'") % "", "schedule_timezone", ""),
        ("", "PYTHONUNBUFFERED", "PYTHONUNBUFFERED=1"),
        ("environment: {PYTHONUNBUFFERED: ''}", "PYTHONUNBUFFERED", "PYTHONUNBUFFERED="),
        ("", "stop_grace_period", "30"),
        ("stop_grace_period: 0s", "stop_grace_period", "0"),
        (SITE % "", "stop_grace_period", ""),
        ("x-swarmd: {notify: true, watchdog: 30s}", "stop_grace_period", ""),
        (JOB % "", "stop_grace_period", ""),
        (SITE % "", "update_order", FIRST),
        (SITE % "", "rollback_order", FIRST),
        (SITE % ", data_directory: true", "update_order", ""),
        ("ports: ['8000:80'], x-swarmd: {auto_port: true}", "update_order", ""),
        ("ports: ['8000:8000'], x-swarmd: {health_http: /}", "update_order", ""),
        (f"{SITE % ''}, deploy: {{update_config: {{order: stop-first}}}}", "rollback_order", ""),
        ("deploy: {update_config: {order: start-first}}", "rollback_order", FIRST),
    ],
)
def test_host_process(source, keys, name, value):
    assert read(spec(f"{HOST}, {keys}", source), name) == value


@pytest.mark.parametrize(
    ("keys", "name", "value"),
    [
        ("", "user", ""),
        ("", "PYTHONUNBUFFERED", ""),
        ("", "keep_volumes", "true"),
        ("volumes: ['/srv/db:/data']", "pin", "true"),
        (JOB % "", "schedule_timezone", "Asia/Tokyo"),
        ("ports: ['8000:80'], healthcheck: {test: 'true'}", "update_order", FIRST),
    ],
)
def test_container_has_defaults_only_in_deploy(keys, name, value):
    assert read(spec(f"{CONTAINER}, {keys}"), name) == value
    assert read(spec(f"{CONTAINER}, {keys}", Source.STACK_DEPLOY), name) == ""


def test_stack_of_0_8_0_gets_no_kept_default():
    old = spec(f"{HOST}, volumes: ['/a:/a'], x-swarmd: {{{ARTIFACT}}}", server=None)
    assert {read(old, row.setting.name) for row in spec_defaults.TABLE if row.is_kept} == {""}
    assert spec_defaults.kept_by([old]) is None


@pytest.mark.parametrize("keys", [JOB % "", f"volumes: ['/a:/a'], x-swarmd: {{{ARTIFACT}}}"])
def test_kept_defaults_are_restored_in_the_spec_of_another_client(keys):
    stored, other = spec(f"{HOST}, {keys}"), spec(f"{HOST}, {keys}", server=None)
    spec_defaults.apply_kept(other, spec_defaults.kept_by([stored]))
    assert other == stored


@pytest.mark.parametrize(("keys", "missing"), [("", "user"), (JOB % "", "schedule_timezone")])
def test_value_that_the_server_cannot_choose_is_required(keys, missing):
    server = {name: value for name, value in SERVER.items() if name != missing}
    with pytest.raises(ComposeError, match=missing):
        build(f"{HOST}, {keys}", server=server)


@pytest.mark.parametrize(
    ("change", "is_applied"),
    [("", False), ("deploy: {replicas: 3}", False), ("environment: {A: b}", True)],
)
def test_new_default_waits_for_a_change_that_replaces_the_tasks(change, is_applied):
    stored = spec(f"{HOST}, {SITE % ''}", Source.OTHER, None)
    stack = build(f"{HOST}, {SITE % ''}, {change}", server=None)
    new = stack.services["st_web"]
    spec_defaults.postpone(new, stored, stack.defaulted["st_web"])
    assert (new.task != stored.task) == is_applied
    assert (new.update.order == api.UpdateConfig.START_FIRST) == is_applied
    assert change or new == stored


@pytest.mark.parametrize(
    ("keys", "top"),
    [
        (f"{HOST}, network_mode: none", ""),
        (f"{CONTAINER}, network_mode: none", ""),
        (f"{HOST}, networks: [a]", "networks: {a: {name: none}}"),
        (f"{HOST}, networks: [a]", "networks: {a: {internal: true}}"),
    ],
)
def test_network_that_would_not_close_the_outside_is_refused(keys, top):
    with pytest.raises(ComposeError, match="internal"):
        build(keys, top=top)


def test_internal_network_is_enforced_by_a_private_network():
    keys = f"{HOST}, networks: [a], x-swarmd: {{private_network: true}}"
    assert build(keys, top="networks: {a: {internal: true}}").networks["st_a"].internal


def test_doctor_prints_lines_that_fix_an_older_stack():
    def fixes(keys, server=None):
        return [item.fix for item in describe([spec(f"{HOST}, {keys}", server=server)], SERVER)]

    publish = "publish the ports that other machines or stacks need"
    assert sorted(fixes(JOB % "")) == [
        "add `user: alice` to web, and deploy",
        "add `x-swarmd: {schedule_timezone: Asia/Tokyo}` to web, and deploy",
        f"{publish}, add `x-swarmd: {{isolate: true}}` to web, and deploy",
    ]
    assert fixes("user: alice, " + JOB % ", isolate: true, schedule_timezone: Asia/Tokyo") == []
    assert fixes(JOB % "", SERVER) == []
    assert ["chown" in fix for fix in fixes("x-swarmd: {data_name: a, isolate: true}")] == [True]
    assert fixes("deploy: {mode: replicated-job}") == []  # A change would run it again.


@pytest.mark.parametrize(
    ("variable", "keys", "warns"),
    [
        ("Europe/Paris", "", True),
        ("Asia/Tokyo", "", False),
        ("Europe/Paris", ", schedule_timezone: Asia/Tokyo", False),
    ],
)
def test_tz_that_differs_from_the_default_zone(variable, keys, warns):
    notices = build(f"{HOST}, environment: {{TZ: {variable}}}, {JOB % keys}").notices
    assert any("schedule, which is in Asia/Tokyo" in text for text in notices) == warns


@pytest.mark.parametrize(
    ("keys", "source", "condition"),
    [
        (f"{HOST}, {JOB % ''}", Source.DEPLOY, "NONE"),
        (f"{HOST}, deploy: {{mode: global-job}}", Source.STACK_DEPLOY, "NONE"),
        (f"{CONTAINER}, deploy: {{mode: replicated-job}}", Source.DEPLOY, "NONE"),
        (f"{CONTAINER}, deploy: {{mode: replicated-job}}", Source.STACK_DEPLOY, "ANY"),
        (f"{HOST}, restart: on-failure, deploy: {{mode: global-job}}", Source.DEPLOY, "ON_FAILURE"),
        (
            f"{HOST}, deploy: {{mode: global-job}}, x-swarmd: {{run_at_boot: true}}",
            Source.DEPLOY,
            "ANY",
        ),
        (HOST, Source.DEPLOY, "ANY"),
    ],
)
def test_job_is_not_retried_by_default(keys, source, condition):
    expected = api.RestartPolicy.RestartCondition.Value(condition)
    assert expected == defaults.restart_condition(spec(keys, source).task)
