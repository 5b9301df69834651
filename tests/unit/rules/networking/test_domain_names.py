"""The syntax of domain names, which end up in the proxy's configuration."""

import random
import string

import pytest

from swarmd.rules.networking import domains
from swarmd.rules.networking.domain_names import MAX_NAMES, parse_list, parse_name
from swarmd.rules.settings import options

LONGEST = ".".join(["a" * 63] * 3 + ["b" * 61])


def test_names_are_normalized_and_keep_their_order():
    parsed = parse_list(f"WWW.Example.com. = Example.com., example.com,*.a.test,wiki,{LONGEST}.")
    assert list(parsed.items()) == [
        ("www.example.com", "example.com"),
        *((name, "") for name in ("example.com", "*.a.test", "wiki", LONGEST)),
    ]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("https://example.com", "is a URL"),
        ("example.com:8080", "has a port"),
        ("10.0.0.1", "is an IP address"),
        ("[::1]", "is an IP address"),
        ("my_app.example.com", "has an underscore"),
        ("bücher.example", "punycode form, xn--bcher-kva.example$"),
        ("straße.example", "punycode form$"),
        ("\u212a.example", "is not ASCII"),
        ("a.*.example.com", "not a valid wildcard"),
        ("*.com", "not a valid wildcard"),
        ("example.com..", "not a host name"),
        ("a.test,", "not a host name"),
        ("a.test=", "not a host name"),
        ("a.test\nb.test", r'"a.test\\nb.test" is not a host name'),
        ("a" * 64, "not a host name"),
        (LONGEST + "b", "at most 253 characters"),
        ("a.test,A.test.", "listed twice"),
        ("a.test=*.b.test", "cannot redirect to a wildcard"),
        ("a.test=a.test", "redirect loop"),
        ("a.test,a.test/", "listed twice"),
        ("a.test/api,A.test/api/", "listed twice"),
        ("a.test/api=b.test", "cannot redirect"),
        ("a.test/" + "a" * 200, "more than 200 characters"),
        *(
            (f"a.test/a{text}b", "invalid path")
            for text in (*"*?%$;{\"' \\\nü", "//", "/../", "/./")
        ),
        ("c.test=a.test,a.test=b.test,b.test=a.test", "redirect loop"),
        ("*.a.test=www.a.test", "redirect loop"),
        (",".join(f"n{index}" for index in range(MAX_NAMES + 1)), "at most 100 names"),
    ],
    ids=lambda value: ascii(value[:30]),
)
def test_invalid_list_is_rejected(text, message):
    with pytest.raises(ValueError, match=message):
        parse_list(text)


def test_wildcard_can_redirect_to_a_listed_name_below_it():
    assert parse_list("*.a.test=www.a.test,www.a.test")["*.a.test"] == "www.a.test"


def test_accepted_names_have_only_host_name_characters():
    rng = random.Random(1)
    pieces = ["a", "Z", "7", "web", ".", ".com"] * 12 + [*"-*\n\r\t\0 ;{}$#'\"\\~_/:ü\u212a", "*."]
    accepted = 0
    for _ in range(5000):
        text = "".join(rng.choices(pieces, k=rng.randint(0, 7)))
        try:
            name = parse_name(text)
        except ValueError as error:
            assert str(error).isprintable()  # noqa: PT017
            continue
        accepted += 1
        assert text.isascii()
        assert parse_name(name) == name == text.lower().removesuffix(".")
        for part in name.removeprefix("*.").split("."):
            assert set(part) <= set(string.ascii_lowercase + string.digits + "-")
            assert part == part.strip("-") != ""
    assert accepted > 500


@pytest.mark.parametrize(
    ("issuer", "name", "expected"),
    [
        *(("", name, True) for name in ("wiki", "a.localhost", "*.a.lan", "nas.home.arpa")),
        *(("", name, False) for name in ("a.test", "a.plan", "local.example.com")),
        ("acme", "a.internal", False),
        ("local", "example.com", True),
    ],
)
def test_issuer(issuer, name, expected):
    values = options.from_labels({"swarmd.domain-ca": issuer}, {})
    assert domains.uses_local_ca(values, name) is expected
