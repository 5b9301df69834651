"""The live page in a real Chromium: it follows the cluster, and lets in who has a link."""

import json
import os
import signal
from collections.abc import Iterator
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from tests.support.browser import Browser, browser, skip_reason
from tests.support.cluster import RealNode

pytestmark = [
    pytest.mark.interop,
    pytest.mark.skipif(bool(skip_reason()), reason=skip_reason()),
    pytest.mark.timeout(240),
]
TILE = "[...document.querySelectorAll('#services .tile')].find(one => one.textContent.includes({}))"


@pytest.fixture(scope="module")
def node() -> Iterator[RealNode]:
    with RealNode("--engine-addr=supervisor://") as node:
        node.options += (f"--listen-engine-api={node.root / 'swarmd-docker.sock'}",)
        node.run()
        yield node


def link(node: RealNode, *flags: str) -> str:
    done = node.ctl("ui", "--print", *flags)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


@pytest.fixture(scope="module")
def page(node: RealNode) -> Iterator[Browser]:
    with browser() as opened:
        opened.open(link(node))
        opened.wait("document.querySelector('#nodes b')")
        yield opened


def create(node: RealNode, name: str, script: str, replicas: int = 1) -> None:
    words = ("service", "create", "--detach", "--name", name, "--replicas", str(replicas))
    done = node.ctl(*words, "host", "sh", "-c", script)
    assert done.returncode == 0, done.stderr


def tile(name: str) -> str:
    return TILE.format(json.dumps(name))


def test_what_is_created_fails_and_recovers_is_seen_without_a_reload(node, page):
    create(node, "web", "echo '<b>hello</b>'; exec sleep 1000", replicas=2)
    page.wait(f"{tile('web')}?.textContent.includes('2/2')")
    create(node, "broken", "exit 3")
    page.wait("document.querySelector('#sentence').textContent.startsWith('broken is ')", 60)
    assert "swarmctl explain broken" in page.text("#wrong")
    page.wait(f"document.querySelector('#services .tile') === {tile('broken')}")
    assert node.ctl("service", "rm", "broken").returncode == 0
    page.wait("document.querySelector('#sentence').textContent === 'All is well'")


def test_a_service_shows_its_tasks_and_logs_and_is_scaled_after_a_question(node, page):
    page.run(f"{tile('web')}.click()")
    page.wait("document.querySelectorAll('#tasks tr').length === 2")
    page.wait("document.querySelector('#logs').innerText.includes('<b>hello</b>')")
    assert 0 == page.run("document.querySelectorAll('#logs b').length"), "users' text stays text"
    page.run("[...document.querySelectorAll('#actions button')][0].click()")
    page.run(
        "(document.querySelector('#count').value = 3, document.querySelector('#count').oninput())"
    )
    assert "swarmctl service scale web=3" == page.text("#command")
    page.click("#yes")
    page.wait(f"{tile('web')}?.textContent.includes('3/3')")
    page.click("#close")


def test_an_update_is_drawn_as_it_goes_on(node, page):
    def update(delay: str) -> None:
        words = ("service", "update", "--detach", "--force", "--update-delay", delay, "web")
        done = node.ctl(*words)
        assert done.returncode == 0, done.stderr

    update("1h")
    page.wait(f"{tile('web')}.textContent.includes('updating: 1 of 3 are new')")
    update("0s")
    page.wait(f"{tile('web')}.textContent === 'web3/3host'")


def test_the_load_of_hosts_and_the_last_backup_are_shown(node, page):
    page.wait("document.querySelector('#nodes .value').textContent.endsWith(' %')")
    assert "none yet" in page.text("#managers")
    assert node.ctl("backup", str(node.root / "backup")).returncode == 0
    page.wait("document.querySelector('#managers').innerText.includes('minute ago')")


def test_all_of_it_is_reached_by_keyboard(node, page):
    create(node, "zebra", "exec sleep 1000")
    page.wait(f"{tile('zebra')}?.textContent.includes('1/1')")
    for key in ("/", "z", "e"):
        page.press(key)
    page.wait("document.querySelectorAll('#services .tile').length === 1")
    for key in ("Tab", "Enter"):
        page.press(key)
    page.wait("document.querySelector('#details-title').textContent === 'zebra'")
    page.press("Escape")
    page.wait("document.activeElement.textContent.startsWith('zebra')")
    page.run("document.querySelector('#search').select()")
    page.press("Delete")
    assert node.ctl("service", "rm", "zebra").returncode == 0


def test_it_comes_back_by_itself_after_its_manager(node, page):
    pid = node.worker_pid("manager")
    os.kill(pid, signal.SIGKILL)
    node.wait_ready(without=pid)
    create(node, "late", "exec sleep 1000")
    page.wait(f"{tile('late')}?.textContent.includes('1/1')", 60)


def test_a_link_works_once_and_in_one_browser(node, page):
    address = link(node)
    with browser(dark=True, size=(390, 800)) as other:
        other.open(address)
        other.wait("document.querySelector('#nodes b')")
        assert other.run("document.documentElement.scrollWidth <= innerWidth"), "it fits a phone"
    for used in (address, address.partition("?")[0]):
        with pytest.raises(HTTPError, match="403") as refused:
            urlopen(used)
        with refused.value as told:
            assert b"`swarmctl ui` makes a new one" in told.read()


def test_other_names_for_this_host_and_looking_only_are_refused(node, page):
    request = Request(link(node), headers={"Host": "evil.example"})
    with pytest.raises(HTTPError, match="421") as refused:
        urlopen(request)
    refused.value.close()
    with browser() as looking:
        looking.open(link(node, "--read-only"))
        looking.wait(tile("web"))
        looking.run(f"{tile('web')}.click()")
        looking.wait("document.querySelectorAll('#tasks tr').length")
        assert 0 == looking.run("document.querySelectorAll('#actions button').length")
        assert node.ctl("ui", "--end").returncode == 0
        assert 403 == looking.run("fetch('/live').then(answer => answer.status)")
