"""The chart component never shows a wrong value, whatever data it gets."""

import json

from playwright.sync_api import expect

from tests.web.charts import plotted, tabulated
from tests.web.checks import PHONE, check, loaded
from tests.web.harness import Devices

DRAW = """async (points) => {
    const [{h, render}, {Chart}] = await Promise.all(["preact", "/app/lib/chart.js"].map(
        (name) => import(name)));
    self.box ??= document.querySelector("main").appendChild(document.createElement("div"));
    const series = [{label: "", points: JSON.parse(points).map(([ms, value]) => ({ms, value}))}];
    render(h(Chart, {label: "Level", unit: "mg", series, range: {high: 8}}), box);
}"""


def test_draws_awkward_data_and_updates_in_place(devices: Devices) -> None:
    page = devices.open(None, locale="de-DE", timezone_id="UTC")
    loaded(page)
    chart = page.get_by_role("figure")

    def draw(*points: tuple[int | None, float | None]) -> None:
        page.evaluate(DRAW, json.dumps(points))

    draw()
    expect(chart).to_contain_text("keine Werte")
    assert not page.evaluate("performance.getEntries().some((it) => /uplot/i.test(it.name))")
    draw((0, 1.5))
    assert plotted(chart) == [[(0, 1.5)]]
    canvas = chart.locator("canvas").element_handle()

    draw((3_000, 1e308), (1_000, 2), (None, 7), (1_000, 3), (2_000, None))
    assert plotted(chart) == [[(1_000, 2), (1_000, 3), (2_000, None), (3_000, None)]]
    expect(chart).to_contain_text("2 Werte sind zu groß")
    expect(chart).to_contain_text("≤ 8 mg")
    rows = tabulated(chart)
    assert rows[0] == ["01.01.1970, 00:00:03", "1E308 mg"]
    assert [value for _, value in rows[1:]] == ["–", "3 mg", "2 mg", "7 mg"]
    check(page)

    many = [(index * 60_000, index / 8) for index in range(5_000)]
    draw(*many)
    assert plotted(chart) == [many]
    assert len(tabulated(chart)) == 100
    chart.get_by_role("button", name="Frühere Werte").click()
    expect(chart.locator("tbody tr")).to_have_count(200)
    assert canvas.evaluate("(it) => it.isConnected")
    page.set_viewport_size(PHONE)
    page.wait_for_function("(it) => it.offsetWidth < 375", arg=canvas)
