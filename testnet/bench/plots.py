"""Draws the benchmark's curves as SVG line charts."""

from collections.abc import Sequence
from math import ceil, floor, log10
from pathlib import Path
from typing import Any, Final

AXES: Final = {
    "latency": ("Transactions per second", "Median time to a receipt (ms)"),
    "growth": ("Transactions on the chain", "CPU time per transaction, all nodes (v)"),
}
_LEFT, _RIGHT, _TOP, _BOTTOM = 70, 600, 40, 290


def write_plots(report: dict[str, Any], directory: Path) -> None:
    """Writes NAME.svg to `directory` for each curve in a benchmark report."""
    variant = "with" if report["machine"].get("native_library") else "without"
    for name, points in report.get("curves", {}).items():
        if points:
            title = f"{AXES[name][1]}, {variant} the native library"
            (directory / f"{name}.svg").write_text(_chart(points, AXES[name][0], title))


def _chart(points: Sequence[Sequence[float]], x_title: str, title: str) -> str:
    across, up = (_ticks(max(each)) for each in zip(*points, strict=True))

    def x(value: float) -> float:
        return round(_LEFT + (_RIGHT - _LEFT) * value / across[-1], 1)

    def y(value: float) -> float:
        return round(_BOTTOM - (_BOTTOM - _TOP) * value / up[-1], 1)

    line = " ".join(f"{x(a)},{y(b)}" for a, b in points)
    parts = [
        '<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 640 340" text-anchor="middle">',
        '<style>text { font: 13px sans-serif }</style><path d="M0 0H640V340H0" fill="white"/>',
        f'<text x="335" y="22">{title}</text><text x="335" y="330">{x_title}</text>',
        *(f'<path d="M{_LEFT} {y(it)}H{_RIGHT}" stroke="#ddd"/>' for it in up),
        *(f'<text x="{_LEFT - 25}" y="{y(it) + 4}">{it:,.10g}</text>' for it in up),
        *(f'<text x="{x(it)}" y="{_BOTTOM + 18}">{it:,.10g}</text>' for it in across),
        f'<polyline points="{line}" fill="none" stroke="#0b6e75" stroke-width="2"/>',
        *(f'<circle cx="{x(a)}" cy="{y(b)}" r="3" fill="#0b6e75"/>' for a, b in points),
        "</svg>\n",
    ]
    return "\n".join(parts)


def _ticks(highest: float) -> list[float]:
    """Returns up to seven round, evenly spaced values from zero to at least `highest`."""
    highest = max(highest, 1.0)
    unit = 10.0 ** floor(log10(highest / 6))
    step = next(unit * factor for factor in (1, 2, 5, 10) if highest <= 6 * unit * factor)
    return [step * number for number in range(ceil(highest / step) + 1)]
