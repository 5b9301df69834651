"""Follow the SQLite guide, and then lose its data in each way while a client writes."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.integration.data.cluster import (
    back_up,
    ctl,
    directory,
    join,
    listed,
    refusal,
    swarmd,
    wait_error,
)
from tests.integration.data.django_shop import Client, write_app
from tests.support.apps.system_python import PYTHON, require_modules
from tests.support.host.ports import free_port
from tests.support.manual.advice import follow
from tests.support.manual.doc_page import DocPage
from tests.support.nodes.cluster import RealNode, wait
from tests.support.nodes.sandbox import visible_directory
from tests.support.nodes.unix_users import NAMES, User, open_to_users

PAGE = DocPage("server/data.md")


class Shop:
    """The guide's files, with a free port and a local restic repository."""

    def __init__(self, node, path):
        self.node, self.path, self.client = node, path, Client(port := free_port())
        settings, stack, self.commands = PAGE.blocks("Run SQLite")
        write_app(path / "app", settings)
        stack = stack.replace("8000", str(port)).replace("python3", str(PYTHON))
        stack = stack.replace("schedule:", f"writable_path: {path}/repo, schedule:")
        (path / "compose.yml").write_text(stack)
        (path / "restic.env").write_text(f"RESTIC_REPOSITORY={path}/repo\nRESTIC_PASSWORD=x\n")
        self.run("install -d -o www-data repo")

    def run(self, script, user=None):
        environment = self.node.environment | {"PATH": f"{Path(sys.executable).parent}:/usr/bin"}
        command = ["sh", "-ec", script.replace("python3", str(PYTHON))]
        subprocess.run(
            user.argv(*command) if user else command,
            cwd=self.path,
            env=environment,
            check=True,
            timeout=120,
            stdin=subprocess.DEVNULL,
        )

    def restore(self, host):
        create, load = PAGE.blocks("Restore SQLite")
        self.run(create.replace("$(hostname)", host) + load)

    def wait_error(self, text):
        wait_error(self.node, "shop_site", text)
        return ctl(self.node, "service", "ps", "--format={{.Error}}", "shop_site")


@pytest.fixture
def shop(one):
    require_modules("django", "gunicorn")
    with visible_directory() as path:
        yield Shop(one, path)


@pytest.mark.timeout(600)
def test_site_serves_all_of_its_data_or_waits(one, shop):
    (alerts := one.root / "alerts").touch()
    ctl(one, "cluster", "update", f"--alert-command=cat >> {alerts}")
    open_to_users(one)
    flags = ("--stack=shop", "--run-as=www-data", f"--writable-path={shop.path}/repo")
    shop.run(shop.commands, User(one, NAMES[0]).grant("deployer", *flags, "--no-private-network"))
    with RealNode("--hostname=two") as two:
        two.root.chmod(0o711)
        join(two, one)
        with shop.client.writing():
            shop.client.wait_served()
            rename(one, shop)
            restore_older_backup(one, shop)
        ctl(one, "service", "run", "shop_backup")
        wipe_disk(two, shop, alerts)
        ctl(one, "service", "run", "shop_backup")
        return_after_removal(one, two, shop)


def rename(one, shop):
    shop.run("sed -i s/web:/site:/ compose.yml; swarmctl stack deploy --prune -c compose.yml shop")
    shop.client.wait_served()
    for old, new in (("shop", "store"), ("store", "shop")):
        ctl(one, "stack", "rm", old)
        deploy = ("stack", "deploy", "-c", f"{shop.path}/compose.yml", new)
        follow(one, refusal(one, *deploy), "swarmctl data rename")
        ctl(one, *deploy)
        shop.client.wait_served()


def restore_older_backup(one, shop):
    restore = back_up(one)
    follow(one, ctl(one, "data", "move", "shop_app", "two"), "swarmctl data rm")
    shop.client.wait_served()
    swarmd(one, "stop", "--tasks")
    swarmd(one, *restore)
    one.start()
    error = shop.wait_error("the newest copy is on two")
    assert listed(one, "shop_app")["two"] == "newest"
    follow(one, error, "swarmctl data move --no-copy")
    shop.client.wait_served()


def wipe_disk(two, shop, alerts):
    two.kill_all()
    shutil.rmtree(directory(two, "shop_app").parents[1])
    with shop.client.writing():
        two.start()
        shop.wait_error("is missing on two")
        wait(lambda: "is missing on two" in alerts.read_text(), "the alert", 120)
        shop.restore("two")
        shop.client.wait_served()


def return_after_removal(one, two, shop):
    two.kill_all()
    ctl(one, "node", "rm", "--force", "two")
    shop.restore("one")
    with shop.client.writing():
        shop.client.wait_served()
        swarmd(one, "stop")
        two.spawn()
        wait(two.task_processes, "a restart without a manager")
        one.start()
        wait(lambda: any(two.state_dir.glob("worker/removed-*")), "the refusal")
        wait(lambda: not two.task_processes(), "the stop of the old tasks")
        shop.client.wait_served()


def test_deleting_the_last_upload_is_no_loss(one):
    (stack,) = (text for text in PAGE.blocks("Data") if "UPLOADS" in text)
    program = """sh -c 'echo photo >"$$UPLOADS/photo"; exec sleep 1000'"""
    (file := one.root / "compose.yml").write_text(stack.replace("/srv/shop/run", program))
    ctl(one, "stack", "deploy", "-c", str(file), "site")
    data = directory(one, "site_files")
    wait(lambda: '"filled"' in data.with_suffix(".json").read_text(), "a stamp with files")
    (data / "uploads/photo").unlink()
    ctl(one, "service", "restart", "--timeout=60", "site_web")
    assert (data / "uploads/photo").exists()

    shutil.rmtree(data / "uploads")
    ctl(one, "service", "restart", "--detach", "site_web")
    wait_error(one, "site_web", "has been emptied")
