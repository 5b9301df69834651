"""The number of walks of the kernel's connection table."""

import contextlib

import pytest

from workers.agent.networks.ingress import conntrack
from workers.agent.networks.ingress.plan import Attachment, Peer
from workers.agent.networks.ingress.virtual_ips import VirtualIP

ADDRESSES = ["10.0.1.2", "10.0.1.3"]


@pytest.mark.parametrize(("count", "expected"), [("9", [""]), ("9000", ADDRESSES), ("", ADDRESSES)])
def test_small_table_is_listed_once_for_all_virtual_ips(monkeypatch, tmp_path, count, expected):
    filters = []
    monkeypatch.setattr(conntrack, "_COUNT", tmp_path / "count")
    if count:
        (tmp_path / "count").write_text(count)
    monkeypatch.setattr(conntrack, "_connect", contextlib.nullcontext)
    monkeypatch.setattr(
        conntrack, "_list_entries", lambda _, original: filters.append(original) or ()
    )
    attachment = Attachment("sw1", Peer("10.0.1.5", "10.0.1.5"))
    conntrack.delete_misdirected([VirtualIP(address, attachment, ()) for address in ADDRESSES])
    assert expected == filters
