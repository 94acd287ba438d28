"""Formats FHIR values as English text for a summary's narrative. Any value may be malformed.

The web app words a Dosage in the same way, and `tests/vectors/dosage.json` keeps the two in
agreement.
"""

from collections.abc import Iterator, Sequence
from typing import Final, cast

from client.bundle import objects_at
from client.fhir_json import Number, Value
from gateway.fhir.names import Resource

_UNITS: Final = {
    "s": "second",
    "min": "minute",
    "h": "hour",
    "d": "day",
    "wk": "week",
    "mo": "month",
    "a": "year",
}
_DAYS: Final = {
    each[:3].lower(): each
    for each in ("Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday")
}
_EVENTS: Final = {
    "NOON": "at noon",
    "NIGHT": "at night",
    "HS": "at bedtime",
    "WAKE": "after waking",
    "PHS": "after sleep",
    **{
        code + suffix: f"in the {part}{name}"
        for code, name in (("MORN", "morning"), ("AFT", "afternoon"), ("EVE", "evening"))
        for suffix, part in (("", ""), (".early", "early "), (".late", "late "))
    },
    **{
        prefix + code: f"{relation} {meal}"
        for prefix, relation in (("", "with"), ("A", "before"), ("P", "after"))
        for code, meal in (("C", "meals"), ("CM", "breakfast"), ("CD", "lunch"), ("CV", "dinner"))
    },
}


def texts(name: str, value: Value) -> list[str]:
    """Returns the human-readable text for the `value` of the element `name`."""
    found: list[str] = []
    match value:
        case bool():
            found = ["yes" if value else "no"]
        case {"value": Number(text=number), **rest}:
            unit = rest.get("unit") or rest.get("code", "")
            found = [f"{rest.get('comparator', '')}{number} {unit}".strip()]
        case str(text) | Number(text=text) | {"text": str(text)} | {"display": str(text)}:
            found = [text]
        case {"code": str(text)}:
            found = [text]
        case {"coding": [first, *_]}:
            found = texts(name, first)
        case list():
            found = [text for each in value for text in texts(name, each)]
        case dict() if name == "component":
            parts = (key for key in sorted(value) if key.startswith(("code", "value")))
            found = [" ".join(text for key in parts for text in texts(key, value[key]))]
        case dict():
            found = [f"{key} {text}" for key, each in value.items() for text in texts(key, each)]
    return found


def dosage_lines(dosages: Sequence[Resource]) -> list[str]:
    """Returns the complete text of each Dosage. Those that follow one another are numbered."""
    steps = [
        (_text(each.get("sequence")), ", ".join(dict.fromkeys(filter(None, _dosage(each)))))
        for each in dosages
    ]
    if len({number for number, _ in steps}) == 1:
        return [line for _, line in steps]
    steps.sort(key=lambda step: (len(step[0]), step[0]))
    return [f"Step {number}: {line}" if number else line for number, line in steps]


def _dosage(dosage: Resource) -> Iterator[str]:
    for _, each in objects_at(dosage, ("doseAndRate",)):
        kind = _phrase(" ({})", each.get("type"))
        for prefix, template in (("dose", "{}"), ("rate", "at {}")):
            yield from (_phrase(template, each[it]) + kind for it in each if it.startswith(prefix))
    for _, timing in objects_at(dosage, ("timing",)):
        yield from _timing(timing)
    if (reason := dosage.get("asNeededCodeableConcept")) or dosage.get("asNeededBoolean"):
        yield "as needed" + _phrase(" for {}", reason)
    for name in ("route", "site", "method"):
        yield _text(dosage.get(name))
    yield _phrase("at most {}", dosage.get("maxDosePerPeriod"))
    yield _phrase("at most {} per dose", dosage.get("maxDosePerAdministration"))
    yield _phrase("at most {} in a lifetime", dosage.get("maxDosePerLifetime"))
    for name in ("text", "additionalInstruction", "patientInstruction"):
        yield from texts(name, dosage.get(name))


def _timing(timing: Resource) -> Iterator[str]:
    repeat = found if isinstance(found := timing.get("repeat"), dict) else {}
    yield _frequency(repeat)
    yield _text(timing.get("code"))
    for day in texts("", repeat.get("dayOfWeek")):
        yield f"on {_DAYS.get(day, day)}"
    for time in texts("", repeat.get("timeOfDay")):
        yield f"at {time.removesuffix(':00')}"
    for event in texts("", repeat.get("when")):
        yield _event(event, _text(repeat.get("offset")))
    if duration := _span(repeat, "duration"):
        yield f"over {_measure(duration, _text(repeat.get('durationUnit')))}"
    if count := _span(repeat, "count"):
        yield f"{_times(count)} in total"
    yield _phrase("for {}", repeat.get("boundsDuration") or repeat.get("boundsRange"))
    for _, period in objects_at(repeat, ("boundsPeriod",)):
        yield _phrase("from {}", period.get("start"))
        yield _phrase("until {}", period.get("end"))
    for date in texts("", timing.get("event")):
        yield f"on {date}"


def _frequency(repeat: Resource) -> str:
    frequency, period = _span(repeat, "frequency"), _span(repeat, "period")
    times, unit = _times(frequency or "1"), _text(repeat.get("periodUnit"))
    if not period:
        return times if frequency else ""
    counts = (len([*texts("", repeat.get(name))]) for name in ("when", "timeOfDay", "dayOfWeek"))
    if not frequency and max(counts) > 1:  # A dose in the morning and at bedtime is not one dose.
        return f"every {_measure(period, unit)}"
    if period == "1" and unit in _UNITS:
        return f"{times} {'an' if unit == 'h' else 'a'} {_UNITS[unit]}"
    return f"{times} every {_measure(period, unit)}"


def _event(code: str, offset: str) -> str:
    event = _EVENTS.get(code, code)
    if offset in {"", "0"}:
        return event
    # FHIR counts an offset forward unless the event's definition says otherwise, as bedtime's does.
    if not event.startswith(("before", "after")):
        relation = "before" if code == "HS" else "after"
        event = f"{relation} {event.split(' ', 1)[-1]}"
    return f"{_measure(offset, 'min')} {event}"


def _span(repeat: Resource, name: str) -> str:
    low, high = _text(repeat.get(name)), _text(repeat.get(f"{name}Max"))
    return f"{low or 'up'} to {high}" if high else low


def _times(count: str) -> str:
    return {"1": "once", "2": "twice"}.get(count, f"{count} times")


def _measure(number: str, unit: str) -> str:
    if unit in _UNITS:
        unit = _UNITS[unit] + ("" if number == "1" else "s")
    return f"{number} {unit}".strip()


def _phrase(template: str, value: Value) -> str:
    return template.format(text) if (text := _text(value)) else ""


def _text(value: Value) -> str:
    match value:
        case {"numerator": numerator, "denominator": denominator}:
            return f"{_text(numerator)} per {_text(denominator)}"
        case {"low": low, "high": high}:
            return f"{_text(low)} to {_text(high)}"
        case {"low": low}:
            return f"at least {_text(low)}"
        case {"high": high}:
            return f"up to {_text(high)}"
        case {"value": Number(text=number), "code": str(unit), **rest} if unit in _UNITS:
            return _text(cast("Value", rest.get("comparator"))) + _measure(number, unit)
        case _:
            return ", ".join(texts("", value))
