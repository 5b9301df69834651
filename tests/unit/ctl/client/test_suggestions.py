"""Suggestions for the names of services that do not exist."""

import pytest

from swarmd.ctl.client.suggestions import suggest

STACKS = {"shop_web": "shop", "blog_web": "blog", "blog_blog": "blog", "shop_old_db": "shop"}


@pytest.mark.parametrize(
    ("typed", "command", "hint"),
    [
        ("WEB", "ps", "did you mean blog_web or shop_web?"),
        ("shop:web", "ps", "did you mean shop_web?"),
        ("shop:*", "stop", "for the whole stack, run `swarmd stop shop`"),
        ("shop", "scale", "list the stack's services with `swarmctl stack services shop`"),
        (
            "blog",
            "ps",
            "for the whole stack, run `swarmctl stack ps blog`; did you mean blog_blog?",
        ),
        ("db", "ps", ""),
        ("shop_web.9", "logs", ""),
    ],
)
def test_suggestion(typed: str, command: str, hint: str):
    assert hint == suggest(typed, STACKS, command)
