import threading

from swarmd.system.processes.shortages import ThreadPool


def test_pool_continues_with_its_threads_if_no_other_can_start(monkeypatch):
    def refuse(_thread):
        raise RuntimeError("can't start new thread")

    release = threading.Event()
    with ThreadPool(4) as pool:
        pool.submit(release.wait)
        monkeypatch.setattr(threading.Thread, "start", refuse)
        try:
            queued = pool.submit(int, "7")
        finally:
            release.set()
        assert 7 == queued.result()
