"""Draws bar charts as SVG."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from html import escape

from results import rounded

COLUMNS, PANEL_WIDTH, MARGIN = 2, 410, 16
LABEL_WIDTH, BAR_WIDTH, LINE_HEIGHT = 135, 190, 22
KVSTORE_COLOUR, OTHER_COLOUR = "#0969da", "#afb8c1"


@dataclass(frozen=True)
class Panel:
    """A bar for each server. The scale runs from zero to the panel's highest value."""

    title: str
    values: Mapping[str, float]


def text(x: float, y: float, words: str, attributes: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}"{attributes}>{escape(words)}</text>'


def draw_panel(panel: Panel, left: int, top: int) -> list[str]:
    elements = [text(left, top, panel.title, ' font-weight="bold"')]
    for line, (server, value) in enumerate(panel.values.items(), start=1):
        x, y = left + LABEL_WIDTH, top + line * LINE_HEIGHT
        width = BAR_WIDTH * value / max(panel.values.values())
        colour = KVSTORE_COLOUR if server == "kvstore" else OTHER_COLOUR
        elements += [
            text(x - 8, y, server, ' text-anchor="end"'),
            f'<rect x="{x}" y="{y - 13}" width="{width:.1f}" height="16" fill="{colour}"/>',
            text(x + width + 6, y, rounded(value)),
        ]
    return elements


def draw(panels: Sequence[Panel], caption: str) -> str:
    """Returns the panels as one image. Its background is opaque, so that it is legible on dark pages too."""
    elements, top = [], 2 * MARGIN
    for first in range(0, len(panels), COLUMNS):
        row = panels[first : first + COLUMNS]
        for column, panel in enumerate(row):
            elements += draw_panel(panel, MARGIN + column * PANEL_WIDTH, top)
        top += (max(len(panel.values) for panel in row) + 1) * LINE_HEIGHT + MARGIN
    for line in caption.splitlines():
        elements.append(text(MARGIN, top, line, ' font-size="11" fill="#59636e"'))
        top += MARGIN
    width, height = COLUMNS * PANEL_WIDTH + MARGIN, top
    size = f'width="{width}" height="{height}"'
    style = 'font-family="Helvetica, Arial, sans-serif" font-size="13" fill="#1f2328"'
    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {width} {height}" {style}>',
            f'<rect {size} rx="6" fill="#ffffff"/>',
            *elements,
            "</svg>\n",
        ]
    )
