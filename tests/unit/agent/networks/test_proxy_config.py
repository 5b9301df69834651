"""The defaults that an include file replaces."""

import pytest

from workers.agent.networks.proxy.config import list_directives


@pytest.mark.parametrize(
    ("text", "names"),
    [
        ("gzip off;access_log\r\n /a#b;sendfile on;", "gzip access_log sendfile"),
        ("# it's; gzip off;\nsendfile # {\n on;", "sendfile"),
        ("server { gzip off; location /{gzip on;}}sendfile on;", "server sendfile"),
        (r"""log_format a '{"; gzip' "\"; gzip {" ${host}x; gzip on;""", "log_format gzip"),
    ],
)
def test_only_directives_of_the_block_itself_are_listed(text, names):
    assert list(list_directives(text)) == names.split()
