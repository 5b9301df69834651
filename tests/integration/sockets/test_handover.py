"""An old task never vouches for a new one, whichever address they share."""

import pytest

from tests.integration.sockets.sites import (
    FAST_CHECKS,
    GUNICORN,
    PHP_FPM,
    START_FIRST,
    needs,
    needs_gunicorn,
    traffic,
)
from tests.support.host.ports import free_port
from tests.support.network.http_traffic import get
from tests.support.nodes.cluster import wait

pytestmark = [pytest.mark.timeout(240), needs_gunicorn, needs("curl", "/usr/sbin/nginx")]


def test_own_unix_socket_is_not_replaced(site):
    socket = f"{site.directory}/web.sock"
    site.create(f"--notify {START_FIRST}", f"{GUNICORN} -b unix:{socket} app:app")
    with site.nginx(f"proxy_pass http://unix:{socket};") as address, traffic(address):
        old = site.pids()
        assert "use --socket" in site.ctl("service restart web", 1)
        assert "stop-first" in site.update(f"--socket {socket}", 1)
        assert old == site.pids()
    site.update("--update-order stop-first --env-add V=2")
    site.update("--update-order start-first --env-add V=3")


@needs(PHP_FPM)
def test_socket_in_a_configuration_file_is_detected(site):
    socket = site.directory / "php.sock"
    (site.directory / "fpm.conf").write_text(
        f"[global]\nerror_log = /dev/null\n[www]\nlisten = {socket}\npm = static\n"
        "pm.max_children = 1\n"
    )
    site.create(f"--notify {START_FIRST}", f"{PHP_FPM} -R -F -y {site.directory}/fpm.conf")
    old = site.pids()
    assert f"has bound {socket} itself: use --socket" in site.update("--env-add V=2", 1)
    assert old == site.pids()


@pytest.mark.parametrize("check", ["", "--health-cmd 'curl -f {}' " + FAST_CHECKS])
def test_fixed_port_stays_with_the_old_task(site, check):
    address = f"127.0.0.1:{free_port()}"
    site.create(f"{START_FIRST} {check.format(address)}", f"{GUNICORN} -b {address} app:app")
    wait(lambda: get(address, "/") == "1", "the server")
    with traffic(address):
        old = site.pids()
        assert "use --socket, --private-network or --auto-port" in site.update("--env-add V=2", 1)
        assert old == site.pids()


def test_port_can_change(site):
    first, second = (f"127.0.0.1:{free_port()}" for _ in range(2))
    site.create(START_FIRST, f"{GUNICORN} -b {first} app:app")
    wait(lambda: get(first, "/") == "1", "the server")
    site.update(f"--args {GUNICORN.replace(' ', ',')},-b,{second},app:app")
    assert "1" == get(second, "/")


@pytest.mark.parametrize(
    "flags",
    [
        "--socket {path} --health-http /",
        "--socket {address} --health-http / --replicas 2",
        "--socket {path} --health-cmd 'curl -f --unix-socket {path} localhost'",
        "-e 'GUNICORN_CMD_ARGS=--reuse-port -b {address}' --health-cmd 'curl -f {address}'",
    ],
)
def test_only_the_new_task_passes_its_check(site, flags):
    flags = flags.format(path=f"{site.directory}/web.sock", address=f"127.0.0.1:{free_port()}")
    site.create(f"{flags} {START_FIRST} --health-start-interval 500ms", f"{GUNICORN} app:app")
    site.update("--env-add V=2")
    site.node.settled()
    old = site.pids()
    assert "500" in site.update("--env-add V=bad", 1)
    assert old == site.pids()
