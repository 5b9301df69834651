"""Hiding credentials in text."""

import pytest

from swarmd.common.masking import hide_credentials


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("db://u:p@ss@h/x", "db://***@h/x"),
        ("db://:a/b?c#d@h", "db://***@h"),
        ("db://u:123@[::1]:5", "db://***@[::1]:5"),
        ("'http://h/a?s=1&t=2': failed", "'http://h/a?***': failed"),
        ("http://h/a?s=1#dir@sha256:00", "http://h/a?***#dir@sha256:00"),
        ("http://a@h,http://b:c@i", "http://***@h,http://***@i"),
        ("o=user=u,password=p,ro", "o=user=u,password=***,ro"),
    ],
)
def test_credentials_are_hidden(text, expected):
    assert expected == hide_credentials(text) == hide_credentials(expected)


@pytest.mark.parametrize(
    "text", ["http://h:80/@scope/a", "http://h@sha256:00", "http://[::1]:80/a@b", "Is it http://h?"]
)
def test_other_text_is_kept(text):
    assert text == hide_credentials(text)


def test_usage_text_is_kept_beside_a_masked_address():
    usage = "use ssh://[USER@]HOST[:PORT][/SOCKET]"
    masked = hide_credentials(f"invalid host 'tcp://a:secret@b': {usage}")
    assert f"invalid host 'tcp://***@b': {usage}" == masked
