"""A dashboard that stays open through restarts and outages, in a real Chromium."""

import contextlib
import os
import signal
import socket
from collections.abc import Iterator
from urllib.parse import urlsplit

import psutil
import pytest

from tests.support.consistency.quorum import suspend
from tests.support.nodes.cluster import RealNode, wait
from tests.support.servers.browser import Browser, browser, skip_reason
from tests.support.servers.dashboard import (
    COUNTER,
    create,
    enable_dashboard,
    link,
    log_lines,
    looks_stale,
    open_dashboard,
    open_panel,
    press_button,
    row,
    wait_counted,
    wait_text,
)

pytestmark = [
    pytest.mark.interop,
    pytest.mark.skipif(bool(skip_reason()), reason=skip_reason()),
    pytest.mark.timeout(240),
]
IS_STALE = "document.body.classList.contains('stale')"
DISABLED = "[...document.querySelectorAll('#actions button, #confirm')].map(item => item.disabled)"


@pytest.fixture(scope="module")
def node() -> Iterator[RealNode]:
    with RealNode("--engine-addr=supervisor://") as node:
        enable_dashboard(node)
        node.start()
        yield node


@pytest.fixture(scope="module")
def phone() -> Iterator[Browser]:
    with browser(size=(320, 640)) as window:
        yield window


@pytest.fixture
def counter(node, phone, tmp_path):
    """Show the log of a program that counts, and yield the file with its numbers."""
    file = tmp_path / "numbers"
    create(node, "counter", COUNTER.format(file))
    wait(file.exists, "the first number", 60)
    open_dashboard(phone, node)
    open_panel(phone, "counter")
    wait_counted(phone, file)
    yield file
    assert 0 == node.ctl("rm", "counter").returncode


def restart(node):
    result = node.swarmd("restart")
    assert 0 == result.returncode, result.stderr


def is_free(port):
    try:
        socket.create_server(("127.0.0.1", port)).close()
    except OSError:
        return False
    return True


def test_restart_opens_no_port_without_a_link(node):
    restart(node)
    assert 0 == node.worker_pid("web")
    assert [] == list(node.state_dir.glob("run/*.sock"))


def test_page_and_its_log_outlive_restarts(node, phone, counter):
    unused, port = link(node, "--read-only"), int(phone.run("location.port"))
    phone.run("window.isSamePage = true")
    for _ in range(2):
        restart(node)
        assert not is_free(port)
        wait_counted(phone, counter)
        phone.wait("!document.querySelector('.stale')", 60)
    assert phone.run("window.isSamePage")
    assert port == urlsplit(link(node)).port
    phone.open(unused)
    wait_text(phone, "document", "#read-only", "Read-only")
    assert 0 == node.ctl("ui", "--end").returncode
    wait_text(phone, "document", "#problems", "session has ended.* swarmctl ui$")


def test_page_loads_itself_again_after_an_upgrade(node, phone, counter):
    """The page sees another version in the next update, as after the restart of an upgrade."""
    patch = '(parse => text => parse(text.replace(/"version":"[^"]+/, \'$&.1\')))(JSON.parse)'
    phone.run(f"void (window.isSamePage = true, JSON.parse = {patch})")
    phone.wait("!window.isSamePage")
    wait_counted(phone, counter)


@pytest.mark.parametrize("process", ["manager", "agent"])
def test_log_resumes_after_a_crash(node, phone, counter, process):
    pid = node.worker_pid(process)
    os.kill(pid, signal.SIGKILL)
    node.wait_ready(without=pid)
    wait_counted(phone, counter)
    phone.wait("!document.querySelector('.stale')", 60)


def test_panel_and_dialog_look_stale_while_the_node_hangs(node, phone, counter):
    assert not looks_stale(phone, "#summary .good")
    press_button(phone, "Restart")
    with suspend([node.worker_pid("manager"), node.pid]):
        phone.wait(IS_STALE, 60)
        for selector in ("#summary .good", "#logs", "#usage", "#tasks", ".service"):
            assert looks_stale(phone, selector), selector
        assert {True} == set(phone.run(DISABLED))
        assert "Not updated since" in phone.text("dialog .stale-notice")
        phone.click("#cancel")
        uppermost = "document.elementFromPoint(innerWidth / 2, innerHeight - 5)"
        assert "Not updated since" in phone.run(f"{uppermost}.closest('p').innerText")
    phone.wait("!document.querySelector('.stale')", 60)
    assert {False} == set(phone.run(DISABLED))
    wait_counted(phone, counter)


def test_stop_ends_the_session_and_its_requests(node, phone, counter):
    port = int(phone.run("location.port"))
    assert 0 == node.swarmd("stop").returncode
    try:
        wait_text(phone, "document", "#problems", "^swarmd has stopped.* swarmctl ui$", seconds=30)
        assert is_free(port)
        assert {True} == set(phone.run(DISABLED))
        assert 0 == phone.run("sessionStorage.length")
        assert 0 == count_later_requests(phone)
    finally:
        node.start()


def count_later_requests(page):
    """Return the number of requests during three of the page's longest pauses."""
    page.run("void (window.requests = 0, window.fetch = () => window.requests++)")
    page.run("void setTimeout(() => window.isLater = true, 6000)")
    page.wait("window.isLater")
    return page.run("window.requests")


def test_session_ends_with_a_killed_web_process(node, phone, counter):
    process = psutil.Process(node.worker_pid("web"))
    process.kill()
    wait_text(phone, "document", "#problems", "^Connection to swarmd lost")
    phone.run("void (Date.now = (now => () => now() + 60_000)(Date.now))")
    wait_text(phone, "document", "#problems", "session has ended.* swarmctl ui$")
    assert 0 == count_later_requests(phone)


def test_log_has_no_holes_after_restarts_and_is_marked_if_shortened(node, phone, tmp_path):
    (tmp_path / "job").write_text("seq -f 'old %g' 1500")
    create(node, "noisy", f"sh {tmp_path}/job; exec sleep 1000")
    wait(lambda: "old 1500" in node.ctl("logs", "noisy").stdout, "the first lines", 60)
    for script in ("", "", "", "seq -f 'new %g' 900"):
        (tmp_path / "job").write_text(script)
        assert 0 == node.ctl("restart", "noisy").returncode
    open_dashboard(phone, node)
    open_panel(phone, "noisy")
    expected = [f"old {n}" for n in range(401, 1501)] + [f"new {n}" for n in range(1, 901)]
    wait(lambda: len(log_lines(phone)) == len(expected), "the log")
    assert expected == log_lines(phone)
    assert "swarmd logs --tail all noisy" in phone.text("#log-shortened")
    phone.run("document.querySelector('#log-search').focus()")
    for key in "new 170":
        phone.press(key)
    assert "1 of the last 2000 lines" == phone.text("#log-count")


def test_whole_log_has_no_notice_and_no_color_codes(node, phone):
    create(node, "red", r"printf '\033[31merror\033[0m\r\n'; exec sleep 1000")
    open_dashboard(phone, node)
    open_panel(phone, "red")
    wait(lambda: log_lines(phone), "the log", 60)
    assert ["error"] == log_lines(phone)
    assert phone.run("document.querySelector('#log-shortened').hidden")


def test_read_only_tab_stays_read_only(node):
    create(node, "tabs", "exec sleep 1000")
    with browser() as page:
        page.open(link(node, "--read-only"))
        wait_text(page, "document", "#read-only", "^Read-only$")
        with page.new_tab():
            open_dashboard(page, node)
            open_panel(page, "tabs")
            wait_text(page, "document", "#actions", "Restart")
            assert "Read-only" not in page.text()
        page.open(page.run("location.href"))
        page.wait(row("tabs"))
        open_panel(page, "tabs")
        assert "Read-only" in page.text("#details")
        assert "" == page.text("#actions")


def test_logs_of_hidden_tabs_leave_connections_for_the_visible_one(node, counter):
    with browser() as page:
        with contextlib.ExitStack() as tabs:
            for _ in range(4):
                open_dashboard(page, node)
                open_panel(page, "counter")
                wait_counted(page, counter)
                wait_text(page, "document", "#tasks", "running")
                tabs.enter_context(page.new_tab())
        wait_counted(page, counter)
