"""Draws the benchmark's curves as SVG line charts."""

from collections.abc import Mapping, Sequence
from math import ceil, floor, log10
from pathlib import Path
from typing import Any, Final

AXES: Final = {
    "latency": ("Transactions per second", "Median time to a receipt (ms)"),
    "growth": ("Transactions on the chain", "CPU time per transaction, all nodes (v)"),
}
_LEFT, _RIGHT, _TOP, _BOTTOM = 70, 600, 40, 290
_COLORS: Final = ("#0b6e75", "#d55e00", "#56b4e9", "#cc79a7", "#333")


def write_plots(report: dict[str, Any], directory: Path) -> None:
    """Writes NAME.svg to `directory` for each curve in a benchmark report."""
    variant = "with" if report["machine"].get("native_library") else "without"
    for name, points in report.get("curves", {}).items():
        if points:
            title = f"{AXES[name][1]}, {variant} the native library"
            (directory / f"{name}.svg").write_text(chart({"": points}, AXES[name][0], title))


def chart(curves: Mapping[str, Sequence[Sequence[float]]], x_title: str, title: str) -> str:
    """Returns an SVG chart of up to five named curves of (x, y) points. Both axes start at zero."""
    points = [point for curve in curves.values() for point in curve]
    height = 340 if len(curves) == 1 else 365
    across, up = (_ticks(max(coordinates)) for coordinates in zip(*points, strict=True))

    def x(value: float) -> float:
        return round(_LEFT + (_RIGHT - _LEFT) * value / across[-1], 1)

    def y(value: float) -> float:
        return round(_BOTTOM - (_BOTTOM - _TOP) * value / up[-1], 1)

    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 640 {height}" text-anchor="middle">',
        "<style>text { font: 13px sans-serif }</style>",
        f'<path d="M0 0H640V{height}H0" fill="white"/>',
        f'<text x="335" y="22">{title}</text><text x="335" y="330">{x_title}</text>',
        *(f'<path d="M{_LEFT} {y(tick)}H{_RIGHT}" stroke="#ddd"/>' for tick in up),
        *(f'<text x="{_LEFT - 25}" y="{y(tick) + 4}">{tick:,.10g}</text>' for tick in up),
        *(f'<text x="{x(tick)}" y="{_BOTTOM + 18}">{tick:,.10g}</text>' for tick in across),
    ]
    for number, (name, curve) in enumerate(curves.items()):
        color, line = _COLORS[number], " ".join(f"{x(a)},{y(b)}" for a, b in curve)
        parts.append(f'<polyline points="{line}" fill="none" stroke="{color}" stroke-width="2"/>')
        if len(curves) == 1:
            parts += (f'<circle cx="{x(a)}" cy="{y(b)}" r="3" fill="{color}"/>' for a, b in curve)
        else:
            parts.append(f'<text x="{95 + 120 * number}" y="354" fill="{color}">■ {name}</text>')
    return "\n".join([*parts, "</svg>\n"])


def _ticks(highest: float) -> list[float]:
    """Returns up to seven round, evenly spaced values from zero to at least `highest`."""
    highest = max(highest, 1.0)
    unit = 10.0 ** floor(log10(highest / 6))
    step = next(unit * factor for factor in (1, 2, 5, 10) if highest <= 6 * unit * factor)
    return [step * number for number in range(ceil(highest / step) + 1)]
