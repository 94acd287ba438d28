"""Reads the charts that `lib/chart.js` draws. `chart` locates one `figure`."""

from playwright.sync_api import Locator, expect

_POINTS = """({plot: {data: [times, ...lines]}}) => lines.map((values) =>
    times.flatMap((ms, index) => values[index] === undefined ? [] : [[ms, values[index]]]))"""
_CELLS = "(rows) => rows.map((row) => [...row.cells].map((cell) => cell.textContent.trim()))"


def plotted(chart: Locator) -> list[list[tuple[int, float | None]]]:
    """Returns the time in ms and the value of each drawn point, by series. A gap is `None`."""
    lines = chart.locator(".plot:has(canvas)").evaluate(_POINTS)
    return [[(ms, value) for ms, value in line] for line in lines]


def tabulated(chart: Locator) -> list[list[str]]:
    """Opens the chart's table and returns the cells of the rows that it shows, newest first."""
    chart.locator("details").evaluate("(details) => { details.open = true; }")
    expect(chart.locator("table")).to_be_visible()
    rows: list[list[str]] = chart.locator("tbody tr").evaluate_all(_CELLS)
    return rows
