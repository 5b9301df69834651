"""The printf, print and js functions follow the documentation of Go's fmt and text/template."""

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd.rules.templates import Struct, expand
from swarmd.rules.templates.fields import TooWideError
from swarmd.rules.templates.printf import printf

VALUES = st.one_of(st.text(), st.integers(), st.floats(), st.booleans())
INF, NAN = float("inf"), float("nan")


@pytest.mark.parametrize(
    ("form", "values", "expected"),
    [
        ("%d|%5d|%-5d|%05d|%+d|% d", (7, 7, 7, -7, 7, 7), "7|    7|7    |-0007|+7| 7"),
        ("%b %o %O %x %X %#x", (5, 8, 8, 255, 255, 255), "101 10 0o10 ff FF 0xff"),
        ("%.3d|%.0d|%c|%q|%U|%#U", (7, 0, 65, 65, 65, 65), "007||A|'A'|U+0041|U+0041 'A'"),
        ("%x %X % x %#x", ("hi", "hö", "hi", "hi"), "6869 68C3B6 68 69 0x6869"),
        ("%.2s|%4s|%-4s|%04s", ("abc", "ö", "ö", "a"), "ab|   ö|ö   |000a"),
        ("%q %+q %#q", ('a"\n', "ö", "a\\b"), r'"a\"\n" "\u00f6" `a\b`'),
        (
            "%v %.2f %8.3f %e %g",
            (1.5, 2.0, -3.14159, 12.5, 1e21),
            "1.5 2.00   -3.142 1.250000e+01 1e+21",
        ),
        ("%v %b %-6.1f|%06x", (INF, INF, -INF, INF), "+Inf +Inf -Inf  |  +Inf"),
        ("%e %+f % g", (NAN, NAN, INF), "NaN +NaN  Inf"),
        ("%T %T %T %T", ("a", 1, 1.5, True), "string int float64 bool"),
        ("%[2]s %[1]s", ("a", "b"), "b a"),
        ("%*d|%-*d|%.*f", (4, 7, 4, 7, 1, 2.25), "   7|7   |2.2"),
        ("%v %#v", ({"a": "b"}, {"a": "b"}), 'map[a:b] map[string]string{"a":"b"}'),
        ("%d%%", (50,), "50%"),
        ("%d %z %[9]d", ("a", 1), "%!d(string=a) %!z(int=1) %!d(BADINDEX)"),
        ("%d", (), "%!d(MISSING)"),
        ("%", (), "%!(NOVERB)"),
        ("%*d", ("a", 1), "%!(BADWIDTH)1"),
        ("x", (1, "a"), "x%!(EXTRA int=1, string=a)"),
    ],
)
def test_verb_formatting(form: str, values: tuple[object, ...], expected: str):
    assert expected == printf(form, *values)


@given(st.text(alphabet="%[]123*.+-# 0dsvxXqUbcgTt"), st.lists(VALUES, max_size=4))
def test_arbitrary_format_returns_text_or_is_too_wide(form: str, values: list[object]):
    with contextlib.suppress(TooWideError):
        assert isinstance(printf(form, *values), str)


def test_excessive_width_is_rejected():
    labels = {str(number): "" for number in range(1000)}
    for form, values in (("%999999d%999999d", (1, 2)), ("%*d", (10**6, 1)), ("%99999v", (labels,))):
        with pytest.raises(ValueError, match="too wide"):
            printf(form + "%9d", *values, 1)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("{{print 1 2 `a` 3 true 4.5}}", "1 2a3 true 4.5"),
        ("{{js .Text}}", r"a\u000Ab\u0009\'\"\\\u003C/script\u003E\u2028ö"),
        ("a\u00a0\n {{- 1 -}} \n\u00a0b", "a\u00a01\u00a0b"),
    ],
)
def test_functions_and_trim_markers_match_go(text: str, expected: str):
    dot = Struct("dot", {"Text": "a\nb\t'\"\\</script>\u2028ö"})
    assert expected == expand(text, dot)
