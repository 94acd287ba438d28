"""Formats FHIR values as English text for a summary's narrative. Any value may be malformed.

The web app words a Dosage in the same way, and `tests/vectors/dosage.json` keeps the two in
agreement.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from chain.exact_json import Number, Value
from client.bundle import objects_at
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
    day[:3].lower(): day
    for day in ("Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday")
}
_EVENTS: Final = {
    "NOON": "at noon",
    "NIGHT": "at night",
    "HS": "at bedtime",
    "WAKE": "after waking",
    "PHS": "after falling asleep",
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
        case {"coding": [_, *_] as codings}:
            named = (
                coding for coding in codings if isinstance(coding, dict) and "display" in coding
            )
            found = texts(name, next(named, codings[0]))
        case list():
            found = [text for element in value for text in texts(name, element)]
        case dict() if name == "component":
            parts = (key for key in sorted(value) if key.startswith(("code", "value")))
            found = [" ".join(text for key in parts for text in texts(key, value[key]))]
        case dict():
            found = [
                f"{key} {text}" for key, member in value.items() for text in texts(key, member)
            ]
    return found


def dosage_lines(dosages: Sequence[Resource]) -> list[str]:
    """Returns the complete text of each Dosage. Those that follow one another are numbered."""
    steps = [
        (_text(dosage.get("sequence")), ", ".join(dict.fromkeys(filter(None, _dosage(dosage)))))
        for dosage in dosages
    ]
    if len({number for number, _ in steps}) == 1:
        return [line for _, line in steps]
    steps.sort(key=lambda step: (not step[0], len(step[0]), step[0]))
    return [f"Step {number}: {line}" if number else line for number, line in steps]


def _dose(part: Resource) -> str:
    dose = _text(part.get("doseQuantity") or part.get("doseRange"))
    rate = part.get("rateQuantity") or part.get("rateRange") or part.get("rateRatio")
    return ", ".join(filter(None, (dose, _phrase("at {}", rate))))


def _dosage(dosage: Resource) -> Iterator[str]:
    doses = [dose for _, dose in objects_at(dosage, ("doseAndRate",)) if _dose(dose)]
    differ = len(set(map(_dose, doses))) > 1
    for dose in doses:
        yield _dose(dose) + (_phrase(" ({})", dose.get("type")) if differ else "")
    for _, timing in objects_at(dosage, ("timing",)):
        yield ", ".join(filter(None, _timing(timing)))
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
        return f"every {_UNITS.get(unit, unit) if period == '1' else _measure(period, unit)}"
    if period == "1" and unit in _UNITS:
        return f"{times} {'an' if unit == 'h' else 'a'} {_UNITS[unit]}"
    return f"{times} every {_measure(period, unit)}"


def _event(code: str, offset: str) -> str:
    event = _EVENTS.get(code, code)
    if offset in {"", "0"}:
        return event
    # FHIR counts an offset forward unless the event's definition says otherwise, as bedtime's does.
    event = "before bedtime" if code == "HS" else event
    minutes = _measure(offset, "min")
    if event.startswith(("before", "after")):
        return f"{minutes} {event}"
    return f"{event} plus {minutes}"


def _span(repeat: Resource, name: str) -> str:
    return _from_to(_text(repeat.get(name)), _text(repeat.get(f"{name}Max")))


def _from_to(low: str, high: str) -> str:
    return low if high in {"", low} else f"{low or 'up'} to {high}"


def _times(count: str) -> str:
    return {"1": "once", "2": "twice"}.get(count, f"{count} times")


def _measure(number: str, unit: str) -> str:
    if unit in _UNITS:
        unit = _UNITS[unit] + ("" if number == "1" else "s")
    return f"{number} {unit}".strip()


def _phrase(template: str, value: Value) -> str:
    return template.format(text) if (text := _text(value)) else ""


def _text(value: Value) -> str:
    if not isinstance(value, dict):
        return ", ".join(texts("", value))
    match value:
        case {"numerator": numerator, "denominator": denominator}:
            return f"{_text(numerator)} per {_text(denominator)}"
        case {"high": high}:
            return _from_to(_text(value.get("low")), _text(high))
        case {"low": low}:
            return f"at least {_text(low)}"
        case {"value": Number(text=number)}:
            code, unit, sign = (_text(value.get(name)) for name in ("code", "unit", "comparator"))
            sign = sign.replace("<=", "≤").replace(">=", "≥")
            return f"{sign} {_measure(number, code if code in _UNITS else unit or code)}".strip()
        case _:
            return ", ".join(texts("", value))
