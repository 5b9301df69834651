"""Releases, crashes and restarts of real servers on a held socket, behind nginx."""

import os
import signal
from pathlib import Path

import pytest

from tests.integration.sockets.sites import (
    CLIENTS,
    GUNICORN,
    IS_ROOT,
    PHP_FPM,
    START_FIRST,
    Site,
    needs,
    needs_gunicorn,
    traffic,
)
from tests.support.network.http_traffic import get
from tests.support.nodes.cluster import wait

pytestmark = [pytest.mark.timeout(240), needs("/usr/sbin/nginx")]
USER = "--user www-data" if IS_ROOT else ""


def survives_everything(site: Site, socket: str, location: str, broken: str):
    with site.nginx(location) as address:
        with traffic(address) as counts:
            site.update("--env-add V=2")
            wait(lambda: counts["2"], "the good release")
            site.node.settled()
            good = site.pids()
            assert "exited with" in site.update(f"--args {broken.replace(' ', ',')}", 1)
            assert good == site.pids()
            site.ctl("service rollback web")
            assert 0 == site.node.swarmd("restart").returncode
            site.update("--env-add V=4 --update-order stop-first")
            wait(lambda: counts["4"], "the release after the restart")
        with traffic(address, may_fail=CLIENTS):
            (pid,) = site.pids()
            os.killpg(pid, signal.SIGKILL)
            wait(lambda: site.pids() - {pid}, "the replacement")
            assert "4" == get(address, "/")
    site.ctl("service stop web")
    wait(lambda: not any(Path(socket).parent.iterdir()), "the socket's removal", seconds=8)


@needs_gunicorn
def test_gunicorn(site):
    socket = f"{site.directory}/run/web.sock"
    site.create(f"{USER} --socket {socket} {START_FIRST}", f"{GUNICORN} app:app")
    survives_everything(site, socket, f"proxy_pass http://unix:{socket};", f"{GUNICORN} missing")


@needs("php-cgi")
def test_php_cgi(site):
    socket = f"{site.directory}/run/php.sock"
    flags = "--socket-stdin -e PHP_FCGI_MAX_REQUESTS=0"
    site.create(f"{USER} --socket {socket} {flags} {START_FIRST}", "php-cgi")
    survives_everything(site, socket, site.fastcgi(socket), "php-cgi --no-such-option")


@needs(PHP_FPM)
def test_php_fpm(site):
    socket = f"{site.directory}/run/php.sock"
    (site.directory / "fpm.conf").write_text(
        "[global]\nerror_log = /proc/self/fd/2\nprocess_control_timeout = 10s\n"
        "[www]\nlisten = /proc/self/fd/3\npm = static\npm.max_children = 2\nclear_env = no\n"
    )
    flags = "-e FPM_SOCKETS=/proc/self/fd/3=3 --stop-signal QUIT"
    command = f"{PHP_FPM} -F -y {site.directory}/fpm.conf"
    site.create(f"{USER} --socket {socket} {flags} {START_FIRST}", command)
    survives_everything(site, socket, site.fastcgi(socket), f"{PHP_FPM} -F -y missing.conf")


@needs_gunicorn
def test_own_upgrade_of_gunicorn(site):
    socket, script = f"{site.directory}/web.sock", site.directory / "gunicorn"
    script.write_text("from gunicorn.app.wsgiapp import run\nrun()\n")
    site.create(f"{USER} --socket {socket}", f"/usr/bin/python3 {script} app:app")
    with site.nginx(f"proxy_pass http://unix:{socket};") as address, traffic(address):
        (pid,) = site.pids()
        os.kill(pid, signal.SIGUSR2)
        os.kill(pid, signal.SIGTERM)
        wait(lambda: site.pids() - {pid}, "the replacement")
        assert "1" == get(address, "/")
