"""The dashboard of three nodes on another host, through a real sshd and in a real Chromium."""

import contextlib
import shutil
import signal
import subprocess
from urllib.parse import urlsplit

import pytest

from swarmd.rules.labels import STACK
from tests.integration.https.sites import OPTIONS, Cluster, is_listening
from tests.support.host.namespaces import in_network_namespace
from tests.support.network.networks import NetNode, lan
from tests.support.nodes.cluster import wait
from tests.support.servers.browser import browser, skip_reason
from tests.support.servers.dashboard import (
    COUNTER,
    card,
    confirm,
    create,
    link,
    open_panel,
    press_button,
    row,
    texts,
    wait_counted,
    wait_text,
)
from tests.support.servers.ssh import FORCED_COMMAND, Laptop, Sshd, account

pytestmark = [
    pytest.mark.interop,
    pytest.mark.skipif(bool(skip_reason()), reason=skip_reason()),
    pytest.mark.skipif(not shutil.which("nginx"), reason="not installed: nginx"),
    pytest.mark.timeout(300),
]


@pytest.fixture(scope="module")
def site():
    """Yield the manager's SSH server, a laptop, and a counter that runs on a worker."""
    with contextlib.ExitStack() as stack:
        net = stack.enter_context(lan())
        laptop = stack.enter_context(Laptop(net.host()))
        manager, *workers = (
            stack.enter_context(NetNode(net.host(), f"--hostname=node{number}", *OPTIONS))
            for number in (1, 2, 3)
        )
        server = stack.enter_context(Sshd(manager, laptop))
        manager.start()
        for worker in workers:
            worker.join(manager.address, manager.worker_token)
        cluster = Cluster(manager, laptop.host)
        cluster.ctl("proxy", "enable")
        for name in ("shop", "bank"):
            cluster.create(f"{name}_web", f"{name}.internal", f"--label={STACK}={name}")
        counter = workers[0].root / "numbers"
        flags = (f"--label={STACK}=shop", "--constraint=node.hostname==node2")
        create(manager, "shop_counter", COUNTER.format(counter), *flags)
        wait(counter.exists, "the first number", 60)
        yield server, laptop, counter


def follow_log_through_restart(page, node, counter):
    open_panel(page, "shop_counter")
    wait_counted(page, counter)
    result = node.swarmd("restart")
    assert 0 == result.returncode, result.stderr
    wait_counted(page, counter)
    page.wait("!document.querySelector('.stale')", 60)


def test_operator_of_one_stack_uses_a_forwarded_page(site):
    server, laptop, counter = site
    with account() as user, in_network_namespace(laptop.host.name), browser() as page:
        server.authorize(user, FORCED_COMMAND)
        grant = ("role", "grant", "operator", "--stack=shop", f"--user={user.pw_name}")
        assert 0 == server.node.ctl(*grant).returncode
        with laptop.spawn("swarmctl", "--host", server.url(user), "ui", "--print") as command:
            page.open(command.stdout.readline().strip())
            wait_text(page, "document", "#totals", "^3 nodes · 2 services · 2 replicas running$")
            wait_text(page, card("shop"), ".domains", "shop.internal shop_web local expires")
            assert "bank" not in page.text()

            follow_log_through_restart(page, server.node, counter)
            assert " counter.1@node2 | 1\n" in texts(page, "#logs .line")[0]
            open_panel(page, "shop_web")
            press_button(page, "Stop")
            confirm(page)
            wait_text(page, row("shop_web"), ".state", "^stopped$")
            assert user.pw_name in server.node.ctl("explain", "shop_web").stdout

            token = page.run("sessionStorage.session")
            assert "404" == request_status(server.node, token)
            command.send_signal(signal.SIGHUP)
            assert 130 == command.wait()
            assert "403" == request_status(server.node, token)


def request_status(node, token):
    """Request an unknown page from each port of the web process. Return the best status."""
    listing = subprocess.check_output(node.host.enter("ss", "-Hltnp"), text=True)
    own = (line for line in listing.splitlines() if f"pid={node.worker_pid('web')}," in line)
    curl = ("curl", "-so/dev/null", "-w%{http_code}", "-H", f"Authorization: Bearer {token}")
    return max(
        subprocess.check_output(node.host.enter(*curl, f"{line.split()[3]}/none"), text=True)
        for line in own
    )


def test_page_outlives_a_restart_through_a_tunnel(site):
    server, laptop, counter = site
    address = link(server.node)
    port = urlsplit(address).port
    with account() as user, in_network_namespace(laptop.host.name), browser() as page:
        server.authorize(user)
        with laptop.spawn("ssh", "-NL", f"{port}:127.0.0.1:{port}", server.url(user)):
            wait(lambda: is_listening(laptop.host, port), "the tunnel")
            page.open(address)
            follow_log_through_restart(page, server.node, counter)
        wait_text(page, "document", "#problems", "^Connection to swarmd lost")
        with laptop.spawn("ssh", "-NL", f"{port}:127.0.0.1:{port}", server.url(user)):
            wait_counted(page, counter)
