"""Live updates and access control of the dashboard, in a real Chromium."""

import os
import signal
import sys
from collections.abc import Iterator
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from tests.support.host.ports import free_port
from tests.support.nodes.cluster import RealNode, wait
from tests.support.servers.browser import Browser, browser, skip_reason
from tests.support.servers.dashboard import (
    confirm,
    create,
    enable_dashboard,
    link,
    open_dashboard,
    press_button,
    row,
    wait_text,
)

pytestmark = [
    pytest.mark.interop,
    pytest.mark.skipif(bool(skip_reason()), reason=skip_reason()),
    pytest.mark.timeout(240),
]
ECHO = """
import http.server, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.wfile.write(f"HTTP/1.0 200 OK\\r\\n\\r\\n{self.headers}".encode())
server = http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler)
print("ready", flush=True)
server.serve_forever()
"""
REQUEST = "import('/session.js').then(session => session.request({}))"


@pytest.fixture(scope="module")
def node() -> Iterator[RealNode]:
    with RealNode("--engine-addr=supervisor://") as node:
        enable_dashboard(node)
        node.run()
        yield node


@pytest.fixture(scope="module")
def page(node: RealNode) -> Iterator[Browser]:
    with browser() as window:
        open_dashboard(window, node)
        yield window


def test_service_changes_appear_without_reload(node, page):
    create(node, "web", "echo '<b>hello</b>'; exec sleep 1000", "--replicas=2")
    page.wait(f"{row('web')}?.textContent.includes('2/2')")
    create(node, "broken", "echo 'Error: no such table'; exit 3")
    page.wait("document.querySelector('#top-problem').textContent.startsWith('broken is ')", 60)
    assert "swarmd explain broken" in page.text("#problems")
    page.wait(f"document.querySelector('.service') === {row('broken')}")
    page.run(f"{row('broken')}.click()")
    page.wait("/Last failure.*no such table/.test(document.querySelector('#summary').textContent)")
    page.click("#close")
    assert node.ctl("service", "rm", "broken").returncode == 0
    page.wait("document.querySelector('#top-problem').textContent === 'No problems detected'")


def test_service_details_show_tasks_and_logs_and_allow_scaling(node, page):
    page.run(f"{row('web')}.click()")
    page.wait("document.querySelectorAll('#tasks tr').length === 2")
    page.wait("document.querySelector('#logs').innerText.includes('<b>hello</b>')")
    assert 0 == page.run("document.querySelectorAll('#logs b').length"), "logs must be escaped"
    press_button(page, "Scale")
    page.press("3")
    assert "swarmctl service scale web=3" == page.text("#command")
    confirm(page)
    page.wait(f"{row('web')}?.textContent.includes('3/3')")
    page.click("#close")


def test_service_panel_shows_command_usage_and_searchable_logs_in_time_order(node, page):
    script = "for i in 1 2 3; do echo tick $i; sleep 0.2; done; exec sleep 1000"
    create(node, "ticker", script, "--replicas=2")
    page.wait(f"{row('ticker')}?.textContent.includes('2/2')", 60)
    page.run(f"{row('ticker')}.click()")
    page.wait("document.querySelectorAll('#logs time').length === 6", 60)
    stamps = page.run("[...document.querySelectorAll('#logs time')].map(time => time.dateTime)")
    assert stamps == sorted(stamps)
    assert "sh -c 'for i in 1 2 3" in page.text("#summary")

    page.run("document.querySelector('#log-search').focus()")
    for key in "K 3":
        page.press(key)
    assert sorted(line.split(" ", 1)[1] for line in page.text("#logs").splitlines()) == [
        "ticker.1 | tick 3",
        "ticker.2 | tick 3",
    ]
    assert page.text("#log-count") == "2 of 6 lines"

    page.wait("document.querySelector('#usage').innerText.includes('MiB in 2 replicas')", 60)
    assert page.run("document.querySelectorAll('#usage path').length") == 2


def test_service_can_be_stopped_and_started(node, page):
    for action, expected in (("Stop", "stopped0/0"), ("Start", "2/2")):
        press_button(page, action)
        assert page.text("#command") == f"swarmd {action.lower()} ticker"
        confirm(page)
        page.wait(f"{row('ticker')}.textContent.includes('{expected}')", 60)
    page.click("#close")
    assert node.ctl("service", "rm", "ticker").returncode == 0


def test_update_progress_is_shown(node, page):
    def update(delay: str) -> None:
        args = ("service", "update", "--detach", "--force", "--update-delay", delay, "web")
        result = node.ctl(*args)
        assert result.returncode == 0, result.stderr

    update("1h")
    page.wait(f"{row('web')}.textContent.includes('1 of 3 updated')")
    update("0s")
    wait_text(page, row("web"), ".state", "^running$")


def test_node_load_and_last_backup_are_shown(node, page):
    page.click("#infrastructure summary")
    page.wait("document.querySelector('#nodes .value').textContent.endsWith('%')")
    assert "none yet" in page.text("#managers")
    assert node.ctl("backup", str(node.root / "backup")).returncode == 0
    page.wait("document.querySelector('#managers').innerText.includes('minute ago')")


def test_keyboard_navigation(node, page):
    create(node, "zebra", "exec sleep 1000")
    page.wait(f"{row('zebra')}?.textContent.includes('1/1')")
    for key in ("/", "z", "e"):
        page.press(key)
    page.wait("document.querySelectorAll('.service').length === 1")
    for key in ("Tab", "Enter"):
        page.press(key)
    page.wait("document.querySelector('#details-title').textContent === 'zebra'")
    page.press("Escape")
    page.wait("document.activeElement.textContent.startsWith('zebra')")
    page.run("document.querySelector('#search').select()")
    page.press("Delete")
    assert node.ctl("service", "rm", "zebra").returncode == 0


def test_dashboard_reconnects_after_manager_restart(node, page):
    pid = node.worker_pid("manager")
    os.kill(pid, signal.SIGKILL)
    node.wait_ready(without=pid)
    create(node, "late", "exec sleep 1000")
    page.wait(f"{row('late')}?.textContent.includes('1/1')", 60)


def test_login_link_is_single_use(node, page):
    address = link(node)
    with browser(dark=True, size=(390, 800)) as other:
        other.open(address)
        other.wait("document.querySelector('#nodes b')")
        assert other.run("document.documentElement.scrollWidth <= innerWidth"), "the page overflows"
    for url in (address, address.partition("?")[0] + "live"):
        with pytest.raises(HTTPError, match="403") as caught:
            urlopen(url)
        with caught.value as response:
            assert b"Run `swarmctl ui` to create a new one" in response.read()


def test_other_local_ports_receive_no_credential(node, page):
    port, dashboard = free_port(), page.run("location.href")
    command = ("host", sys.executable, "-c", ECHO, str(port))
    assert node.ctl("service", "create", "--detach", "--name=echo", *command).returncode == 0
    wait(lambda: "ready" in node.ctl("service", "logs", "echo").stdout, "the server")
    page.run(f"location.port = {port}")
    page.wait("document.body?.innerText.includes('User-Agent')")
    names = {line.partition(":")[0] for line in page.text().lower().splitlines()}
    assert not names & {"cookie", "referer", "authorization"}
    assert ["/", "", 0] == page.run("[location.pathname, location.search, sessionStorage.length]")
    page.open(dashboard)
    page.wait(row("echo"))


def test_foreign_host_read_only_link_and_revoked_session(node, page):
    request = Request(link(node), headers={"Host": "evil.example"})
    with pytest.raises(HTTPError, match="421") as caught:
        urlopen(request)
    caught.value.close()
    with browser() as viewer:
        viewer.open(link(node, "--read-only"))
        viewer.wait(row("web"))
        viewer.run(f"{row('web')}.click()")
        viewer.wait("document.querySelectorAll('#tasks tr').length")
        assert 0 == viewer.run("document.querySelectorAll('#actions button').length")
        post = "'/stop', {method: 'POST', headers: {'Content-Type': 'application/json'}}"
        assert "read-only" in viewer.run(f"{REQUEST.format(post)}.catch(error => error.message)")
        logs = REQUEST.format("'/logs/' + location.hash.split('/')[1]")
        viewer.run(f"{logs}.then(reply => void reply.text().catch(() => window.aborted = true))")
        assert node.ctl("ui", "--end").returncode == 0
        viewer.wait("window.aborted")
        for window in (viewer, page):
            window.wait("document.querySelector('#top-problem').innerText.includes('has ended')")
        assert 403 == viewer.run(REQUEST.format("'/live'") + ".catch(error => error.status)")
