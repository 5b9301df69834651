"""Render log-log SVG plots of results against cluster size.

The dashed line shows linear growth, so a steeper line means a rising cost per item. The exponent
next to each title is the slope between the last two points.
"""

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple
from xml.sax.saxutils import escape

_WIDTH, _HEIGHT = 210, 150
_LEFT, _TOP = 14, 46
_INNER_WIDTH, _INNER_HEIGHT = 160, 70
_STYLE = (
    "text{font:10px sans-serif;fill:#222}.row{font-weight:bold;font-size:12px}"
    "polyline{fill:none;stroke:#06c;stroke-width:2}circle{fill:#06c}.even{stroke:#999;"
    "stroke-width:1;stroke-dasharray:3}"
)


class Panel(NamedTuple):
    """The values of one metric by size."""

    title: str
    values: Mapping[int, float]

    @property
    def exponent(self) -> float:
        (size, value), (next_size, next_value) = list(self.values.items())[-2:]
        return math.log(next_value / value) / math.log(next_size / size)


def render_svg(rows: Mapping[str, Sequence[Panel]]) -> str:
    """Return an SVG document with one row of panels for each dimension."""
    width, height = _WIDTH * max(map(len, rows.values())), _HEIGHT * len(rows)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}">',
        f'<style>{_STYLE}</style><rect width="100%" height="100%" fill="#fff"/>',
    ]
    for number, (name, panels) in enumerate(rows.items()):
        top = number * _HEIGHT
        parts.append(f'<text class="row" x="{_LEFT}" y="{top + 16}">By {escape(name)}</text>')
        for column, panel in enumerate(panels):
            parts.append(f'<g transform="translate({column * _WIDTH + _LEFT},{top + _TOP})">')
            parts += _render_panel(panel)
            parts.append("</g>")
    return "\n".join([*parts, "</svg>", ""])


def _render_panel(panel: Panel) -> Iterator[str]:
    sizes, values = list(panel.values), list(panel.values.values())
    linear = [values[0] * size / sizes[0] for size in sizes]
    lowest, highest = math.log(min(values)), math.log(max(*values, *linear))

    def position(size: int, value: float) -> tuple[float, float]:
        x_fraction = math.log(size / sizes[0]) / math.log(sizes[-1] / sizes[0])
        y_fraction = (math.log(value) - lowest) / (highest - lowest)
        return round(x_fraction * _INNER_WIDTH, 1), round((1 - y_fraction) * _INNER_HEIGHT, 1)

    yield f'<text y="-12">{escape(panel.title)} (^{panel.exponent:.2f})</text>'
    for css_class, line in (("even", linear), ("", values)):
        points = " ".join(f"{x},{y}" for x, y in map(position, sizes, line))
        yield f'<polyline class="{css_class}" points="{points}"/>'
    for size, value in panel.values.items():
        x, y = position(size, value)
        yield f'<circle cx="{x}" cy="{y}" r="2.5"/>'
        yield f'<text x="{x + 4}" y="{y + 11}">{value:.3g}</text>'
        yield f'<text x="{x - 6}" y="{_INNER_HEIGHT + 24}" fill="#777">{size:,}</text>'
