"""Conversion of socket units and FastCGI programs."""

import pytest

from swarmd import api
from swarmd.rules.settings import options
from tests.support.objects.conversion import LIB, START
from workers.manager.control import socket_checks

SERVICE = "[Unit]\nRequires=web.socket\nAfter=web.socket\n[Service]\nUser=web\n" + START


def summary(result):
    socket_checks.check_spec(result.spec)
    values = options.of_service(result.spec)
    return (*map(str, values.socket), *values.socket_owner, values.socket_mode, values.socket_stdin)


@pytest.fixture
def convert_socket(workspace):
    def convert(lines, service=""):
        socket = f"[Install]\nWantedBy=sockets.target\n[Socket]\n{lines}"
        workspace.write({f"{LIB}/web.socket": socket, f"{LIB}/web.service": SERVICE + service})
        return workspace.convert("systemd", workspace.root / LIB / "web.socket")

    return convert


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ("ListenStream=%t/web.sock", ("/run/web.sock", "root", "", 0o666)),
        (
            "ListenStream=/run/web.sock\nSocketUser=a\nSocketGroup=b\nSocketMode=0660",
            ("/run/web.sock", "a", "b", 0o660),
        ),
        ("ListenStream=80\nListenStream=127.0.0.1:81", ("[::]:80", "127.0.0.1:81", "", "", 0o660)),
        ("ListenStream=0.0.0.0:80\nListenStream=[::]:80\nAccept=no", ("[::]:80", "", "", 0o660)),
    ],
)
def test_socket_unit_is_converted(convert_socket, lines, expected):
    result = convert_socket(lines)
    assert (*expected, False) == summary(result)
    assert api.RestartPolicy.ANY == result.spec.task.restart.condition
    assert [] == result.warnings


def test_socket_as_standard_input(convert_socket):
    result = convert_socket("ListenStream=9000", "StandardInput=socket\n")
    assert summary(result)[-1]
    assert [] == result.warnings


@pytest.mark.parametrize("line", ["ListenDatagram=53", "ListenStream=@web", "FreeBind=yes"])
def test_unsupported_directive_is_reported(convert_socket, line):
    (warning,) = convert_socket(f"ListenStream=80\n{line}").warnings
    assert f"{line.partition('=')[0]} is not converted" in warning


def test_service_for_each_connection_is_rejected(convert_socket):
    with pytest.raises(ValueError, match="Accept=yes"):
        convert_socket("ListenStream=80\nAccept=yes")


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ("socket=tcp://localhost:9000", ("127.0.0.1:9000", "", "", 0o660)),
        ("socket=unix:///run/%(program_name)s.sock", ("/run/php.sock", "", "", 0o700)),
        (
            "socket=unix:///run/a\nsocket_owner=a:b\nsocket_mode=0770\nsocket_backlog=9",
            ("/run/a", "a", "b", 0o770),
        ),
    ],
)
def test_fastcgi_program_is_converted(workspace, lines, expected):
    workspace.write({"a.conf": f"[fcgi-program:php]\ncommand=php-cgi\nuser=web\n{lines}"})
    result = workspace.convert("supervisor", workspace.root / "a.conf", "--run-as", "root")
    assert (*expected, True) == summary(result)
    assert [] == result.warnings


@pytest.mark.parametrize("line", ["", "socket=/run/a", "socket=unix:///a\nsocket_mode=rw"])
def test_invalid_fastcgi_socket_is_rejected(workspace, line):
    workspace.write({"a.conf": f"[fcgi-program:php]\ncommand=php-cgi\n{line}"})
    with pytest.raises(ValueError, match=r"a\.conf:\d: .*socket"):
        workspace.convert("supervisor", workspace.root / "a.conf")
