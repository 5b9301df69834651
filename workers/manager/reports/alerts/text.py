"""Prepare an alert's text to leave the cluster."""

import re
from typing import Final

from swarmd.api import conditions, times
from swarmd.common import masking

_MAX_CHARS: Final = 4096
_BRACKETS: Final = str.maketrans("<>", "\u2039\u203a")
_MENTION_OR_LINK: Final = re.compile(r"(?<![A-Za-z0-9])@(?=[A-Za-z])|\](?=\()")
_DETERMINERS: Final = "1|this|the|its|an?|no|(?:an)?other|one|suitable|previous|running|ended|proxy"
_PLAIN_WORDS: Final = (
    (r"(: |after )task: ", r"\1"),
    (r"failure or early termination of task [^\s:]+", "a failed replica"),
    (r"\btask(?= (\S*[0-9a-z]{12}|database|output|states))", "replica"),
    (rf"\b({_DETERMINERS}) task(?=s?(?![\w.-]))", r"\1 replica"),
    (rf"\b({_DETERMINERS}) (?:node|leader)(?=s?(?![\w.-]))", r"\1 server"),
    (r"\b(the|its) agent(?![\w.-])", "a part of swarmd"),
)


def plain(message: str) -> str:
    """Replace a cluster's terms in quoted statuses, but not in names such as /usr/bin/node."""
    for pattern, replacement in _PLAIN_WORDS:
        message = re.sub(pattern, replacement, message)
    return message


def sanitize(message: str) -> str:
    """Remove task output and credentials, and disable the mentions and links of chat services."""
    text = masking.hide_credentials(conditions.split_output(message)[0])
    return _MENTION_OR_LINK.sub(r"\g<0> ", single_line(text).translate(_BRACKETS))


def single_line(text: str) -> str:
    """Return text that fits in an environment variable, whichever release stored it."""
    return "".join(char if char.isprintable() else " " for char in text[:_MAX_CHARS])


def format_time(seconds: float) -> str:
    """Return a Unix time in the form of RFC 3339."""
    return times.timestamp(int(seconds)).ToJsonString()
