"""Builds resources and shows them in the record view."""

import json
from collections.abc import Iterator
from typing import Any

from playwright.sync_api import Locator, Page

Json = dict[str, Any]
SHOW = """async ([resources, props]) => {
    const {h, render} = await import("preact");
    const {Resource} = await import("/app/lib/fhir.js");
    const {itemOf} = await import("/app/record/summary.js");
    const {RecordView} = await import("/app/record/view.js");
    const idOf = (it, n) => (it.id?.length === 64 ? it.id : `${n}`);
    const items = JSON.parse(resources).map((it, n) => itemOf(idOf(it, n), it.by ?? "A", n, it));
    const Entry = ({item}) => h(Resource, {resource: item.resource, source: item.author});
    window.box ??= document.querySelector("main").appendChild(document.createElement("div"));
    render(null, box);
    render(h(RecordView, {items, Entry, ...props}), box);
}"""
LOINC = "http://loinc.org"


def quantity(value: float, unit: str = "mg", **more: str) -> Json:
    return {"value": value, "unit": unit, **more}


def coded(code: str, system: str = LOINC) -> Json:
    return {"coding": [{"system": system, "code": code}]}


def result(day: str | None, *parts: Json, **more: Any) -> Json:
    """Returns a cholesterol result, with the fields of `parts` and `more`."""
    base = {"resourceType": "Observation", "code": coded("2093-3"), "effectiveDateTime": day}
    return base | {name: it for part in (*parts, more) for name, it in part.items()}


def show(page: Page, *resources: Json, **props: Any) -> Locator:
    page.evaluate(SHOW, [json.dumps(resources), props])
    return page.locator(".record")


def section(page: Page, heading: str) -> Locator:
    return page.locator("section", has=page.get_by_role("heading", name=heading, exact=True))


def damaged(value: Any) -> Iterator[Any]:
    """Yields copies of `value` in which one element has the wrong type."""
    yield from (None, "x", {"toString": 1})
    if isinstance(value, list):
        yield from ([each] for each in damaged(value[0]))
    if isinstance(value, dict):
        yield from (value | {name: it} for name in value for it in damaged(value[name]))
