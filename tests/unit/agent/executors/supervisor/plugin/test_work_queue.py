"""Tests for the thread that runs blocking work."""

import threading

import pytest

from workers.agent.executors.supervisor.plugin.work_queue import WorkQueue


def test_failed_job_does_not_stop_later_ones():
    errors, results = [], []
    queue = WorkQueue("test", errors.append)
    tickets = [queue.submit(call) for call in (lambda: 1 / 0, lambda: results.append(1))]
    assert not any(map(queue.is_done, tickets))  # Nothing runs before it is opened.
    queue.open()
    queue.close(None)
    assert ([1], True) == (results, queue.is_done(tickets[1]))
    assert "ZeroDivisionError" in errors[0]


def test_blocked_job_reports_its_backlog_and_then_progress():
    release, progress = threading.Event(), threading.Event()
    queue = WorkQueue("test", pytest.fail, progress.set)
    queue.open()
    ticket = queue.submit(release.wait, size=7)
    queue.request_progress()
    assert (7, True, False) == (queue.size, queue.lag > 0, queue.is_done(ticket))
    release.set()
    assert progress.wait(30)
    assert (0, 0, True) == (queue.size, queue.lag, queue.is_done(ticket))
    queue.close(None)


def test_close_abandons_jobs_after_the_timeout():
    release, results = threading.Event(), []
    queue = WorkQueue("test", pytest.fail)
    queue.open()
    queue.submit(release.wait)
    queue.submit(lambda: results.append(1))
    queue.close(0)
    release.set()
    queue._thread.join()
    assert [] == results
