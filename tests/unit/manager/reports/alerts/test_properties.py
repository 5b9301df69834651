"""Random histories of one service, through the grouping and the queue of an unreliable receiver."""

import itertools
from collections import Counter, defaultdict
from random import Random

import pytest

from swarmd.api import times
from swarmd.api.protos.alerts_pb2 import Alert, AlertDelivery
from workers.manager.reports.alerts import delivery, grouping
from workers.manager.reports.alerts.detection import RESOLVED, observation

INTERVAL = 60
EVENTS = {"exit/a": "service.exited", "update/a": "update.failed", "job/a": "job.failed"}


class History:
    """The service is `up`, `down`, or `back`: down again, but not yet observed to be."""

    def __init__(self):
        self.now, self.state, self.release = 1e9, "up", 0
        self.subject = grouping.Subject({}, INTERVAL, self.is_back)
        self.queue, self.decided, self.received = [], [], []
        self.seen, self.counts = set(), Counter()

    def is_back(self, alert):
        return alert.resolved and self.state != "up"

    def step(self, seconds, topics=(), *, is_reachable=True):
        self.now += seconds
        news = list(map(self.observe, topics))
        sent = list(self.subject.advance(news, self.now))
        for item in news:
            key = item.alert.event, item.release
            if key not in self.seen and not item.alert.resolved:
                assert item.alert.message in [alert.message for _, alert in sent], "at once"
            self.seen.add(key)
        self.decided += [(self.now, alert) for _, alert in sent]
        self.queue += [AlertDelivery(topic=topic, alert=alert) for topic, alert in sent]
        undone = delivery.undone(self.queue)
        self.queue = [item for item in self.queue if item not in undone]
        for item in list(delivery.sendable(self.queue, self.is_back)) if is_reachable else ():
            assert not item.alert.resolved or self.state == "up", "true"
            self.received.append(item.alert)
            self.queue.remove(item)

    def observe(self, topic):
        number = str(self.counts.total())
        event, occurrence = EVENTS.get(topic, "service.down"), number if topic in EVENTS else "down"
        if topic not in EVENTS and self.state == "up":
            event, occurrence = "service.recovered", RESOLVED
        self.counts[event] += 1
        return observation(topic, occurrence, Alert(), event, number, release=str(self.release))


@pytest.mark.parametrize("seed", range(40))
def test_first_problems_are_sent_at_once_and_all_alerts_in_order_and_only_if_true(seed):
    rng, history, is_reachable = Random(seed), History(), True
    for _ in range(200):
        history.release += rng.random() < 0.05
        is_reachable ^= rng.random() < 0.1
        topics = rng.sample(sorted(EVENTS), rng.choice((0, 0, 1, 2)))
        if rng.random() < 0.4:
            history.state = rng.choice(("up", "down", "back"))
            if history.state != "back":
                topics.insert(rng.randint(0, len(topics)), "service/a")
        history.step(rng.choice((1, 5, 30, 200, 3000)), topics, is_reachable=is_reachable)
    history.state = "up"
    history.step(1, ["service/a"])
    history.step(32 * INTERVAL + 1)

    moments = [times.seconds(alert.at) for alert in history.received]
    assert moments == sorted(moments)
    problems = [
        int(alert.message.partition(";")[0]) for alert in history.received if not alert.resolved
    ]
    assert problems == sorted(problems)
    assert [alert for alert in history.received if alert.severity == "critical"][-1].resolved
    for event in EVENTS.values():
        counts = (alert.count for alert in history.received if alert.event == event)
        assert sum(counts) == history.counts[event]


@pytest.mark.parametrize("seed", range(20))
def test_repeats_grow_rarer(seed):
    rng, history = Random(seed), History()
    topics = rng.sample([*EVENTS, "service/a"], rng.randint(1, 4))
    longest = rng.choice((10, 100, 300))
    while history.now < 1e9 + 288 * INTERVAL:
        history.state = "up" if history.state == "down" else "down"
        history.step(rng.uniform(longest / 2, longest), rng.sample(topics, len(topics)))
    moments = defaultdict(list)
    for now, alert in history.decided:
        moments[alert.event].append(now)
    for sent in moments.values():
        assert len(sent) <= 15 * len(topics)
        assert sum(now > 1e9 + 144 * INTERVAL for now in sent) <= 5 * len(topics)
        if len(topics) == 1 and topics != ["service/a"]:
            gaps = enumerate(later - earlier for earlier, later in itertools.pairwise(sent))
            assert all(gap >= INTERVAL * min(2**number, 32) for number, gap in gaps)
