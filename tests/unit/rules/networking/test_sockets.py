"""The addresses in `swarmd.socket`."""

import pytest

from swarmd.rules.networking import sockets


def test_addresses_are_canonical_and_keep_their_order():
    addresses = sockets.parse_list("/run/a, [0::1]:080,0.0.0.0:80,[::ffff:7f00:1]:81")
    assert ["/run/a", "[::1]:80", "0.0.0.0:80", "127.0.0.1:81"] == list(map(str, addresses))


@pytest.mark.parametrize(
    "text",
    [
        *("80", "localhost:80", "1.2.3:80", "1.2.3.4:0", "1.2.3.4:65536", "a.sock", "@a"),
        *("/", "/run/", "/run/../a", "/a\n/b", "/" + "a" * 107, "/a,/a", "[::]:80,127.0.0.1:80"),
    ],
)
def test_invalid_addresses_are_rejected(text):
    with pytest.raises(ValueError, match=r"must|cannot"):
        sockets.parse_list(text)


def test_service_has_at_most_16_sockets():
    paths = [f"/run/{number}" for number in range(17)]
    assert len(sockets.parse_list(",".join(paths[:16]))) == 16
    with pytest.raises(ValueError, match="at most 16"):
        sockets.parse_list(",".join(paths))
