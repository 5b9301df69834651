"""Debian's Puma and Sidekiq, which depend on what systemd passes to them."""

import shutil
import subprocess

import pytest

from tests.integration.sockets.sites import IS_ROOT, needs
from tests.support.apps import ruby
from tests.support.nodes.cluster import wait
from tests.support.objects.conversion import Workspace


@needs("puma", "sidekiq", "redis-server", "curl")
@pytest.mark.skipif(not IS_ROOT, reason="needs root")
def test_converted_units_start(site):
    app, workspace = site.directory, Workspace(site.directory)
    shutil.chown(app, "www-data")
    redis = f"redis-server --supervised systemd --port 0 --unixsocket {app}/redis.sock"
    site.create("--notify --user www-data --update-monitor 100ms", redis, name="redis")
    workspace.write(ruby.files(app, f"unix://{app}/redis.sock"))
    units = workspace.convert("systemd", "--no-pin", app / "puma.socket", app / "sidekiq.service")
    workspace.write({"stack.yml": units.text})

    site.ctl(f"stack deploy -c {app}/stack.yml ruby")

    request = ["curl", "-sm60", "--unix-socket", app / "shared/puma.sock", "http://localhost"]
    assert b"served" == subprocess.check_output(request)
    wait((app / "done").exists, "Sidekiq's job")
    assert {"puma.sock", ".puma.sock.swarmd"} == {path.name for path in (app / "shared").iterdir()}
    site.ctl("stack stop ruby")
