"""Extract the reason from a webhook's error response, without revealing the webhook's URL."""

import base64
import json
import re
from typing import Final
from urllib.parse import SplitResult, unquote, unquote_plus, unquote_to_bytes

from swarmd import masking
from workers.manager.alerts.text import single_line

MAX_BODY_BYTES: Final = 8192
_MAX_REASON_CHARS: Final = 300
_HTML: Final = re.compile(r"\s*<(?:!doctype|html)", re.IGNORECASE)
_TITLE: Final = re.compile(r"<title>([^<]*)<", re.IGNORECASE)


def reason(body: bytes, url: SplitResult, *, is_complete: bool) -> str:
    """Return one short line of printable text, which is empty if the body has no reason."""
    if not is_complete:
        body = body.rpartition(b" ")[0]  # The last word could be a part of a token.
    text = _hide_url(_message(body.decode(errors="replace")), url)
    text = " ".join(single_line(masking.hide_credentials(text)).split())
    return text if len(text) <= _MAX_REASON_CHARS else text[:_MAX_REASON_CHARS] + "…"


def basic_credentials(url: SplitResult) -> str:
    """Return the URL's user name and password as Basic authentication encodes them."""
    return base64.b64encode(unquote_to_bytes(f"{url.username}:{url.password or ''}")).decode()


def _message(text: str) -> str:
    """Return the title of an HTML page, the message of a JSON error, or else the whole text."""
    if _HTML.match(text):
        return title[1] if (title := _TITLE.search(text)) else ""
    try:
        value = json.loads(text)
    except (ValueError, RecursionError):
        return text
    while isinstance(value, dict):
        value = value.get("message") or value.get("error")
    return value if isinstance(value, str) else text


def _hide_url(text: str, url: SplitResult) -> str:
    """Hide each part of the URL that can be a token, because servers often quote the request."""
    parts = url.path.removesuffix("/api/v2/alerts").split("/")
    parts += [pair.partition("=")[2] or pair for pair in url.query.split("&")]
    if url.username is not None:
        parts += [url.username, url.password or "", basic_credentials(url)]
    forms = {form for part in parts for form in (part, unquote(part), unquote_plus(part)) if form}
    for form in sorted(forms, key=len, reverse=True):
        is_short = len(form) < masking.MIN_VALUE_CHARS
        pattern = rf"(?<![^\W_]){re.escape(form)}(?![^\W_])" if is_short else re.escape(form)
        text = re.sub(pattern, masking.MASK, text)
    return text
