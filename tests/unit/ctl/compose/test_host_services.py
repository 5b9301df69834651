"""Tests for validating host processes in Compose files."""

import pytest

from swarmd.ctl.commands.stack.files import check_host_services
from swarmd.ctl.compose.errors import ComposeError
from tests.support.objects.compose import make_context, project, stack


def check(service: str) -> None:
    text = f"services:\n  web:\n    {service}"
    check_host_services(stack(text), project(text), make_context())


@pytest.mark.parametrize(
    ("service", "message"),
    [
        ("image: host", "0.yml:3: services.web.command: a host process needs a command or args"),
        (
            "image: host\n    command: a\n    logging: {driver: gelf}",
            (
                "0.yml:5: services.web.logging: gelf is not supported for host processes; use one"
                " of json-file, local, none, file, journald, syslog"
            ),
        ),
        (
            "image: host\n    command: a\n    volumes: ['/b']",
            (
                "0.yml:5: services.web.volumes: /b: a host process cannot use a Docker volume; use"
                " a bind mount or --data-directory"
            ),
        ),
        (
            "image: host\n    command: a\n    hostname: b",
            "0.yml:5: services.web.hostname: a host process uses the host's setting",
        ),
    ],
)
def test_unsupported_setting_is_rejected_with_line(service: str, message: str):
    with pytest.raises(ComposeError) as caught:
        check(service)
    assert message == str(caught.value)


@pytest.mark.parametrize(
    "service", ["image: a", "{image: host, entrypoint: a}", "{image: a, logging: {driver: syslog}}"]
)
def test_valid_service_is_accepted(service: str):
    check(service)
