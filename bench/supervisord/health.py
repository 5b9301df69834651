"""Measure recovery with a health check, and the cost of a check. Requires busybox and curl."""

import os
import socket
import statistics
import time
from contextlib import suppress
from typing import Final

import click
import psutil

from bench.harness.daemon import TIMEOUT
from bench.supervisord.managers import Manager, Program, Swarmd, running_supervisord, running_swarmd
from swarmd.rules.lifecycle import task_restarts

_PORT: Final = 8080
_SERVER: Final = f"exec busybox httpd -f -vv -p ${{PORT:-{_PORT}}} 2>>requests"
_REPLICAS: Final = 10
_SAMPLE_SECONDS: Final = 20.0
_HTTP: Final = ("--health-http", "/up")
_CURL: Final = ("--health-cmd", "curl -fs --noproxy '*' http://127.0.0.1:$PORT/up")


def compare_health(rounds: int, scale: int) -> None:
    """Print both comparisons."""
    with running_swarmd(networks=True) as node, running_supervisord() as plain:
        assert isinstance(node, Swarmd)
        plain.write(Program("web", _SERVER))
        plain.apply()
        # The published port refuses connections until the new task has passed its check.
        _create(node, "--publish", f"{_PORT + 1}:80", *_HTTP)
        pairs = [(_recover(node, _PORT + 1), _recover(plain, _PORT)) for _ in range(rounds)]
    own, peer = map(statistics.median, zip(*pairs, strict=True))
    click.echo(f"Crash until a response: {own:.3f} s, supervisord {peer:.3f} s: {own / peer:.2f}")
    own, peer = (1000 * _cpu_per_check(flags, scale) for flags in (_HTTP, _CURL))
    click.echo(f"CPU time of an HTTP check: {own:.2f} ms, curl {peer:.2f} ms: {own / peer:.2f}")
    click.echo(f"Load: {os.getloadavg()[0]:.1f}")


def _create(node: Swarmd, *flags: str) -> None:
    (node.directory / "up").touch()
    flags += ("--name", "web", "--auto-port", "--workdir", str(node.directory))
    node.ctl("service", "create", "--detach=false", *flags, "host", "sh", "-c", _SERVER)


def _recover(manager: Manager, port: int) -> float:
    time.sleep(task_restarts.HOST_STABLE_SECONDS)
    wanted = {"name": "busybox", "cwd": str(manager.directory)}
    (server,) = (item for item in psutil.process_iter(list(wanted)) if item.info == wanted)
    begin = time.monotonic()
    server.kill()
    while time.monotonic() < begin + TIMEOUT:
        time.sleep(0.005)
        with suppress(OSError), socket.create_connection(("127.0.0.1", port), 0.05) as client:
            client.sendall(b"GET /up HTTP/1.0\r\n\r\n")
            if client.recv(5) == b"HTTP/":
                return time.monotonic() - begin
    raise TimeoutError("the server did not return")


def _cpu_per_check(flags: tuple[str, ...], scale: int) -> float:
    """Return the CPU seconds of the whole node and its commands, without the servers."""
    with running_swarmd() as node:
        assert isinstance(node, Swarmd)
        _create(node, f"--replicas={_REPLICAS * scale}", "--health-interval=500ms", *flags)
        cpu_before, checks_before = _sample(node)
        time.sleep(_SAMPLE_SECONDS)
        cpu, checks = _sample(node)
    return (cpu - cpu_before) / (checks - checks_before)


def _sample(node: Swarmd) -> tuple[float, int]:
    seconds = 0.0
    for pid in node.pids():
        with suppress(psutil.NoSuchProcess):
            if (process := psutil.Process(pid)).name() != "busybox":
                seconds += sum(process.cpu_times()[:4])
    return seconds, (node.directory / "requests").read_text().count("url:/up")
