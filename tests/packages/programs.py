"""Migrate real programs from Debian 13's supervisord, systemd and cron, as the guide describes.

The tests share one server and run in order.
"""

import pytest

from tests.packages.images import MIGRATED_PROGRAMS
from tests.support.apps import ruby
from tests.support.manual.doc_page import DocPage
from tests.support.paths import ROOT

pytestmark = pytest.mark.timeout(1800)
GUIDE = DocPage("server/from-supervisord.md")
FILES = {
    "etc/supervisor/conf.d/shop.conf": """
[program:prepare]
command=install -d -o www-data /run/shop
autorestart=false
startsecs=0
priority=1

[program:web]
command=gunicorn --workers 2 --bind unix:/run/shop/web.sock shop:app
{common}
[program:celery]
command=celery -A app worker --concurrency 2
{common}
[program:beat]
command=celery -A app beat --schedule /run/shop/schedule
{common}
[program:rq]
command=rq worker --max-jobs 10
numprocs=2
process_name=%(process_num)d
{common}
[program:java]
command=java Main.java
{common}
""".format(common="directory=/srv\nuser=www-data\nautorestart=true\nenvironment=GREETING=one\n"),
    "srv/shop.py": (ROOT / "docs/examples/one-server/app/shop.py").read_text(),
    "srv/app.py": """
import os, pathlib, celery

app = celery.Celery(broker="redis://localhost/1")
version = os.environ["GREETING"]
app.conf.beat_schedule = {"tick": {"task": "app.tick", "schedule": 1, "args": [version]}}

@app.task
def tick(beat_version):
    pathlib.Path("/run/shop/celery.txt").write_text(f"{beat_version} {version}")
""",
    "srv/backlog.py": """
from shop import queue

for _ in range(3000 - len(queue)):
    queue.enqueue("os.system", "echo $GREETING >/run/shop/rq.txt; sleep 0.1")
""",
    "srv/Main.java": """
import java.nio.file.*;

class Main {
    public static void main(String[] arguments) throws Exception {
        while (true) {
            Files.writeString(Path.of("/run/shop/café.txt"), System.getenv("GREETING"));
            Thread.sleep(500);
        }
    }
}
""",
    "srv/index.php": "<?php echo 'limit ', ini_get('memory_limit');",
    "etc/systemd/system/cache.service": """
[Unit]
Before=php8.4-fpm.service
[Service]
Type=oneshot
ExecStart=/bin/sh -c 'sleep 2; pgrep -c php-fpm >>/srv/oneshot.log || true'
""",
    "etc/locale.conf": "LANG=C.UTF-8\n",
}
PHP_REQUEST = (
    "SCRIPT_FILENAME=/srv/index.php REQUEST_METHOD=GET"
    " cgi-fcgi -bind -connect /run/php/php-fpm.sock"  # a link that ExecStartPost creates
)


@pytest.fixture(scope="module")
def layered():
    return True


@pytest.fixture(scope="module")
def server(cloud):
    server = cloud.add_server("box", "10.0.0.1")
    server.check(f"apt update; apt install {MIGRATED_PROGRAMS} /srv/dist/swarmd_*.deb")
    for path, text in FILES.items():
        (server.tree / path).write_text(text)
    server.check("supervisorctl update")
    assert_programs_work(server, "one")
    return server


def assert_programs_work(server, version):
    server.wait("python3 /srv/backlog.py && test -d /run/shop && rm -f /run/shop/*.txt")
    for condition in (
        f"curl -s --unix-socket /run/shop/web.sock http://web | grep -w {version}",
        f"grep -sx '{version} {version}' /run/shop/celery.txt",
        f"grep -sx {version} /run/shop/rq.txt",
        f"grep -sx {version} /run/shop/café.txt",
        f"{PHP_REQUEST} | grep limit",
    ):
        server.wait(condition, 120)


def test_supervisord_programs_are_converted(server):
    move, daily = GUIDE.blocks("Replace supervisord")
    (convert,) = GUIDE.blocks("Convert to Compose")
    server.check(f"systemctl enable --now swarmd; {move}{daily}")
    assert_programs_work(server, "one")
    server.check(f"cd /etc/supervisor; {convert}")
    assert "RUNNING" not in server.run("supervisorctl status")[1]
    assert_programs_work(server, "one")
    assert server.check("hostname -I") == "10.0.0.1"


def test_systemd_units_are_converted(server):
    (convert,) = GUIDE.blocks("Convert systemd units")
    server.check(convert.replace("web.service backup.timer", "php8.4-fpm.service cache.service"))
    assert server.run("systemctl is-active php8.4-fpm")[1] == "inactive"
    assert_programs_work(server, "one")


def assert_ruby_works(server):
    server.wait("curl -sm10 --unix-socket /srv/ruby/shared/puma.sock http://web | grep served", 120)
    server.wait("rm /srv/ruby/done", 120)


def test_puma_and_sidekiq_are_converted(server):
    (convert,) = GUIDE.blocks("Convert systemd units")
    units = "puma.socket puma.service sidekiq.service"
    server.check("install -d -o www-data /srv/ruby")
    for name, text in ruby.files("/srv/ruby", "redis://localhost/2").items():
        (server.tree / "srv/ruby" / name).write_text(text)
    server.check(f"cd /srv/ruby; mv {units} /etc/systemd/system; systemctl start {units}")
    assert_ruby_works(server)
    server.check(convert.replace("units", "ruby").replace("web.service backup.timer", units))
    assert_ruby_works(server)


def test_crontab_is_converted(server):
    (convert,) = GUIDE.blocks("Convert a crontab")
    server.check("echo '@reboot echo ran >>/srv/cron.log' | crontab -")
    server.check(convert)
    assert server.run("crontab -l") == (1, "no crontab for root")
    server.wait("grep ran /srv/cron.log", 60)


def test_programs_survive_a_crash(server):
    server.check("swarmctl service signal KILL shop_{web,celery,beat,java} units_php8-4-fpm")
    server.wait("swarmctl service signal KILL shop_rq")  # A worker may be restarting.
    assert_programs_work(server, "one")


def test_edit_is_applied_while_the_queue_is_busy(server):
    server.check("""
        sed -i 's/GREETING: one/GREETING: two/' /etc/supervisor/shop.yml
        swarmctl stack deploy -c /etc/supervisor/shop.yml shop
    """)
    assert_programs_work(server, "two")


def test_php_fpm_reloads_in_place(server):
    master = server.check("pgrep -o php-fpm")
    server.check("""
        echo memory_limit=77M >/etc/php/8.4/fpm/conf.d/99-limit.ini
        swarmctl service reload units_php8-4-fpm
    """)
    server.wait(f"{PHP_REQUEST} | grep 77M", 60)
    assert server.check("pgrep -o php-fpm") == master


def test_programs_survive_a_reboot_with_a_new_name_and_address(cloud, server):
    server.check("""
        swarmctl service signal KILL units_php8-4-fpm
        sed -i s/box/web01/ /etc/hostname /etc/hosts
        sed -i s,10.0.0.1/,10.0.0.7/, /etc/systemd/network/eth0.network
    """)
    cloud.power_off(server)
    cloud.power_on(server)
    assert_programs_work(server, "two")
    assert_ruby_works(server)
    assert server.check("hostname; hostname -I").split() == ["web01", "10.0.0.7"]
    assert server.check("cat /srv/oneshot.log /srv/cron.log").split() == ["0", "0", "ran", "ran"]
    server.check("swarmctl stack deploy -c /etc/supervisor/shop.yml shop; swarmd status")
    server.check("swarmctl stack restart shop")
    assert_programs_work(server, "two")
