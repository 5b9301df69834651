"""A node, an nginx in front of its services, and a client that counts the responses."""

import contextlib
import glob
import os
import shlex
import shutil
import subprocess
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.host.ports import free_port
from tests.support.network.http_traffic import get
from tests.support.nodes.cluster import RealNode, wait

CLIENTS = 2
IS_ROOT = os.geteuid() == 0
GUNICORN = "/usr/bin/python3 -m gunicorn --workers 2"
PHP_FPM = next(iter(glob.glob("/usr/sbin/php-fpm[0-9]*")), "php-fpm")  # noqa: PTH207
START_FIRST = "--update-order start-first --update-monitor 100ms"
FAST_CHECKS = "--health-interval 500ms --health-timeout 5s --health-retries 4"
_APP = """import os, time
def app(environ, start):
    release = os.environ["V"]
    time.sleep(0.02)
    start("500 Error" if release == "bad" else "200 OK", [])
    return [release.encode()]
"""
_NGINX = """daemon off; pid {0}/nginx.pid; error_log {0}/nginx.log;
{user}
events {{}}
http {{
    access_log off;
    client_body_temp_path {0}/t1; proxy_temp_path {0}/t2; fastcgi_temp_path {0}/t3;
    uwsgi_temp_path {0}/t4; scgi_temp_path {0}/t5;
    server {{ listen {address}; location / {{ {location} }} }}
}}
"""


def needs(*programs: str):
    missing = [program for program in programs if not shutil.which(program)]
    return pytest.mark.skipif(bool(missing), reason=f"requires {', '.join(missing)}")


needs_gunicorn = pytest.mark.skipif(
    not Path("/usr/lib/python3/dist-packages/gunicorn").exists(), reason="requires python3-gunicorn"
)


@dataclass
class Site:
    """The service `web`, and a directory with its programs."""

    node: RealNode
    directory: Path

    def __post_init__(self) -> None:
        self.directory.chmod(0o755)
        (self.directory / "app.py").write_text(_APP)
        (self.directory / "index.php").write_text('<?php usleep(20000); echo getenv("V");')

    def ctl(self, command: str, code: int = 0) -> str:
        result = self.node.ctl(*shlex.split(command))
        assert code == result.returncode, result.stdout + result.stderr
        return " ".join((result.stdout + result.stderr).split())

    def create(self, flags: str, command: str, code: int = 0, name: str = "web") -> str:
        common = f"--name {name} -e V=1 --workdir {self.directory}"
        return self.ctl(f"service create {common} {flags} host {command}", code)

    def update(self, flags: str, code: int = 0) -> str:
        return self.ctl(f"service update {flags} web", code)

    def pids(self) -> set[int]:
        return set(self.node.running().values())

    @contextlib.contextmanager
    def nginx(self, location: str) -> Iterator[str]:
        """Run nginx, with Debian's user if possible, and yield its address."""
        address, config = f"127.0.0.1:{free_port()}", self.directory / "nginx.conf"
        user = "user www-data;" if IS_ROOT else ""
        config.write_text(
            _NGINX.format(self.directory, user=user, address=address, location=location)
        )
        with subprocess.Popen(["/usr/sbin/nginx", "-c", config, "-e", "stderr"]) as nginx:
            try:
                wait(lambda: "failed" not in get(address, "/"), "nginx")
                yield address
            finally:
                nginx.terminate()

    def fastcgi(self, socket: str) -> str:
        script = f"fastcgi_param SCRIPT_FILENAME {self.directory}/index.php;"
        return f"fastcgi_pass unix:{socket}; fastcgi_param REQUEST_METHOD GET; {script}"


@contextlib.contextmanager
def traffic(address: str, *, may_fail: int = 0) -> Iterator[Counter[str]]:
    """Count the responses to two clients' requests, of which only `may_fail` may fail."""
    counts, stop = Counter[str](), threading.Event()

    def send() -> None:
        while not stop.is_set():
            counts.update([get(address, "/")])

    with ThreadPoolExecutor(CLIENTS) as threads:
        senders = [threads.submit(send) for _ in range(CLIENTS)]
        try:
            yield counts
        finally:
            stop.set()
        for sender in senders:
            sender.result()
    assert sum(count for key, count in counts.items() if "failed" in key) <= may_fail, counts
