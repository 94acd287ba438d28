"""Parses and repairs the sensor elements of an EPCIS event (EPCIS 2.0 section 7.3.7)."""

import re
from collections.abc import Callable, Mapping
from decimal import Decimal
from typing import Final

from chain.exact_json import VALUES_MAX, Number, Value, canonical
from chain.types import MILLISECONDS_MAX
from supply.epcis.events import SensorReport
from supply.epcis.faults import Faults
from supply.epcis.keys import Identifier
from supply.epcis.reader import FieldReader
from supply.epcis.vocabulary import COMPONENTS, MEASUREMENT_TYPES, SENSOR_ALERTS

_METADATA_URIS: Final = ("deviceMetadata", "rawData", "dataProcessingMethod", "bizRules")
_REPORT_URIS: Final = (
    *_METADATA_URIS,
    "microorganism",
    "chemicalSubstance",
    "coordinateReferenceSystem",
    "uriValue",
)
DECIMAL_FIELDS: Final = (
    "value",
    "minValue",
    "maxValue",
    "meanValue",
    "sDev",
    "percRank",
    "percValue",
)
METADATA_FIELDS: Final = ("time", "startTime", "endTime", "deviceID", *_METADATA_URIS)
REPORT_FIELDS: Final = (
    "type",
    "exception",
    "deviceID",
    "time",
    "component",
    "stringValue",
    "booleanValue",
    "hexBinaryValue",
    "uom",
    *_REPORT_URIS,
    *DECIMAL_FIELDS,
)
_HEXADECIMAL: Final = frozenset("0123456789abcdefABCDEF")
_ALARM: Final = "ALARM_CONDITION"
_INVALID: Final = "urn:medlock:invalid"
"""The extension that keeps the invalid fields of repaired sensor data, as JSON text. It also stands
in for a report's type, which GS1's JSON schema requires."""
_UNITS: Final = {
    **dict.fromkeys(("c", "cel", "celsius"), "CEL"),
    **dict.fromkeys(("f", "fah", "fahrenheit"), "FAH"),
    **dict.fromkeys(("k", "kel", "kelvin"), "KEL"),
}
_MEASURED: Final = frozenset({"value", "minValue", "maxValue", "meanValue"})
_TIMES: Final = frozenset({"time", "startTime", "endTime"})
_MISSPELLED: Final = r"(?i)alarm|exception|sensor_?reports?|(min|max|mean)?_?(value|temp(erature)?)"
_OFF: Final = ("false", "no", "none", "off", "0")
"""The ways in which loggers say that there was no alarm."""
_UNIT_FIELD: Final = r"(?i)uom|(temp(erature)?)?_?units?"
_REPAIRED_MAX: Final = 200_000
"""About as many reports as fit into a document. Each takes long to repair, however short it is."""

_Object = dict[str, Value]
_Interval = tuple[int | None, int | None]


def read_sensor_elements(reader: FieldReader, value: Value, at: str) -> tuple[SensorReport, ...]:
    """Returns all sensor reports in the `sensorElementList` at JSON pointer `at`, in order.
    `reader` collects any validation errors."""
    reports = list[SensorReport]()
    for item, here in reader.items(value, at, VALUES_MAX):
        element = reader.object(item, here)
        reader.known_fields(element, here, ("sensorMetadata", "sensorReport"), extensible=True)
        reader.require(element, here, "sensorReport")
        device, interval = _metadata(reader, element.get("sensorMetadata", {}), here)
        listed = element.get("sensorReport", [])
        if listed == [] and "sensorReport" in element:
            reader.faults.add("epcis.empty", f"{here}/sensorReport", "expected at least one report")
        reports += (
            _report(reader, report, place, device, interval)
            for report, place in reader.items(listed, f"{here}/sensorReport", VALUES_MAX)
        )
    return tuple(reports)


def _metadata(
    reader: FieldReader, value: Value, element: str
) -> tuple[Identifier | None, _Interval]:
    at = f"{element}/sensorMetadata"
    found = reader.object(value, at)
    reader.known_fields(found, at, METADATA_FIELDS, extensible=True)
    for name in _METADATA_URIS:
        if name in found:
            reader.uri(found[name], f"{at}/{name}")
    timestamp, start, end = (
        reader.time(found[name], f"{at}/{name}") if name in found else None
        for name in ("time", "startTime", "endTime")
    )
    if start is not None and end is not None and start > end:
        reader.faults.add("epcis.time_order", f"{at}/endTime", "endTime is before startTime")
    return _device(reader, found, at), _span(timestamp, start, end)


def _span(timestamp: int | None, start: int | None, end: int | None) -> _Interval:
    first = timestamp if start is None else start
    last = timestamp if end is None else end
    return (last if first is None else first), (first if last is None else last)


def _device(reader: FieldReader, found: dict[str, Value], at: str) -> Identifier | None:
    return reader.identifier(found["deviceID"], f"{at}/deviceID") if "deviceID" in found else None


def _report(
    reader: FieldReader, value: Value, at: str, device: Identifier | None, interval: _Interval
) -> SensorReport:
    found = reader.object(value, at)
    reader.known_fields(found, at, REPORT_FIELDS, extensible=True)
    if isinstance(value, dict) and "type" not in found and "exception" not in found:
        reader.faults.add("epcis.missing_field", f"{at}/type", "expected a type or an exception")
    words = {
        name: reader.word(vocabulary, found[name], f"{at}/{name}") if name in found else ""
        for name, vocabulary in (
            ("type", MEASUREMENT_TYPES),
            ("exception", SENSOR_ALERTS),
            ("component", COMPONENTS),
        )
    }
    numbers: dict[str, Decimal | None] = {
        name: reader.decimal(found[name], f"{at}/{name}")
        for name in DECIMAL_FIELDS
        if name in found
    }
    _plain_values(reader, found, at)
    if "time" in found:
        time = reader.time(found["time"], f"{at}/time")
        interval = (time, time)
    return SensorReport(
        type=words["type"],
        exception=words["exception"],
        device=_device(reader, found, at) or device,
        from_ms=interval[0],
        until_ms=interval[1],
        value=numbers.get("value"),
        minimum=numbers.get("minValue"),
        maximum=numbers.get("maxValue"),
        mean=numbers.get("meanValue"),
        uom=reader.uom(found["uom"], f"{at}/uom") if "uom" in found else "",
        component=words["component"],
    )


def _plain_values(reader: FieldReader, found: dict[str, Value], at: str) -> None:
    for name in _REPORT_URIS:
        if name in found:
            reader.uri(found[name], f"{at}/{name}")
    if "stringValue" in found and not isinstance(found["stringValue"], str):
        reader.faults.add("epcis.type", f"{at}/stringValue", "expected a string")
    if not isinstance(found.get("booleanValue", True), bool):
        reader.faults.add("epcis.type", f"{at}/booleanValue", "expected true or false")
    if "hexBinaryValue" in found:
        text = reader.text(found["hexBinaryValue"], f"{at}/hexBinaryValue")
        if not _HEXADECIMAL.issuperset(text):
            reader.faults.add("epcis.type", f"{at}/hexBinaryValue", "expected hexadecimal digits")


class TrialReader(FieldReader):
    """Finds what needs repair in sensor data. That includes the time of a logger whose clock was
    never set, because the ledger would lose its reading."""

    def __init__(self, prefixes: Mapping[str, str]) -> None:
        super().__init__(Faults(), prefixes)

    def time(self, value: Value, at: str) -> int:
        if not 0 <= (found := super().time(value, at)) <= MILLISECONDS_MAX:
            self.faults.add("epcis.time", at, "expected a time in the years 1970 to 9999")
        return found


def repaired(elements: Value, prefixes: Mapping[str, str]) -> Value:
    """Returns a valid `sensorElementList` with all that is usable in `elements`, or `elements`
    itself if it has too many entries."""
    listed = _as_list(elements)
    reports = (
        element.get("sensorReport") if isinstance(element, dict) else element for element in listed
    )
    if len(listed) + sum(len(_as_list(of_element)) for of_element in reports) > _REPAIRED_MAX:
        return elements
    return [_repaired_element(element, prefixes) for element in listed]


def _as_list(value: Value) -> list[Value]:
    return value if isinstance(value, list) else [value]


def _is_valid(read: Callable[[FieldReader], object], prefixes: Mapping[str, str]) -> bool:
    read(reader := TrialReader(prefixes))
    return not reader.faults


def _repaired_element(value: Value, prefixes: Mapping[str, str]) -> Value:
    def is_valid(fields: _Object) -> bool:
        element: Value = {"sensorReport": [{"exception": _ALARM}], **fields}
        return _is_valid(lambda reader: read_sensor_elements(reader, [element], ""), prefixes)

    if _is_valid(lambda reader: read_sensor_elements(reader, [value], ""), prefixes):
        return value
    found: _Object = dict(value) if isinstance(value, dict) else {"sensorReport": value}
    listed = _as_list(found.pop("sensorReport", None) or [])
    metadata = found.pop("sensorMetadata", None)
    if not isinstance(metadata, dict):
        found, metadata = found | ({} if metadata is None else {"sensorMetadata": metadata}), {}
    unread = {name: field for name, field in found.items() if not is_valid({name: field})}
    wrong = {
        name for name, field in metadata.items() if not is_valid({"sensorMetadata": {name: field}})
    }
    if not is_valid({"sensorMetadata": {name: metadata[name] for name in metadata.keys() - wrong}}):
        wrong |= _TIMES  # They are in the wrong order.
    reports: list[_Object] = [
        report if isinstance(report, dict) else {"value": report} for report in listed
    ]
    undated = _TIMES.isdisjoint(metadata)
    times = (
        {"exception": _ALARM, "time": report.get("time")}
        for report in reports
        if undated or "time" in report
    )
    # Without its time, which may be in an unknown field, a logger's reading must not prove that the
    # goods were in range.
    is_timed = not wrong & _TIMES and all(is_valid({"sensorReport": [timed]}) for timed in times)
    if not is_timed:
        wrong.add("deviceID")
    element = _set_aside(found, set(unread))
    if metadata:
        element["sensorMetadata"] = _set_aside(metadata, wrong)
    kept = [_repaired_report(report, prefixes, is_timed=is_timed) for report in reports]
    # Unknown fields in an element without reports may be its misspelled readings.
    if (unread and not reports) or _may_hide_alarm(unread) or _may_hide_alarm(metadata):
        kept.append({"type": _INVALID, "exception": _ALARM})
    element["sensorReport"] = kept or [{"type": _INVALID, "exception": "ERROR_CONDITION"}]
    return element


def _repaired_report(found: _Object, prefixes: Mapping[str, str], *, is_timed: bool) -> Value:
    """Returns a valid report. If it had errors, it gets an alert, which is an alarm unless it is
    certain that no temperature was lost."""

    def is_valid(fields: _Object) -> bool:
        return _is_valid(lambda reader: _report(reader, fields, "", None, (None, None)), prefixes)

    wrong = set() if is_timed else {"deviceID"} & found.keys()
    if not wrong and is_valid(found):
        return found
    wrong |= {
        name for name, field in found.items() if not is_valid({"exception": _ALARM, name: field})
    }
    report = _set_aside(found, wrong)
    units = (
        {"uom"} if found.get("uom") else {name for name in wrong if re.fullmatch(_UNIT_FIELD, name)}
    )
    for name in sorted(wrong):
        text = str(found[name]).strip().lower() if isinstance(found[name], str) else ""
        if name in _MEASURED and re.fullmatch(r"-?(0|[1-9][0-9]{0,9})(\.[0-9]{1,20})?", text):
            report[name] = Number(text)
        elif name in (units or {"type"}) and (unit := _unit_of(text)):
            report["uom"] = unit
        elif name == "type" and "temp" in text:
            report[name] = "Temperature"
    if "type" not in report and report.get("uom") in _UNITS.values():
        report["type"] = "Temperature"
    lost = {name for name in wrong - report.keys() if found[name] not in (None, "")}
    has_value = not _MEASURED.isdisjoint(report)
    if "type" in report:
        is_temperature = MEASUREMENT_TYPES.normalize(str(report["type"])) == "Temperature"
    else:  # A vendor's own type, such as `Humidity`, shows that this is something else.
        is_temperature = "type" not in lost and "uom" not in report
    is_unread = lost & (_MEASURED if "uom" in report else _MEASURED | units) or (
        "type" not in report if has_value else lost - {*REPORT_FIELDS}
    )
    is_misspelled = _may_hide_alarm({name: found[name] for name in lost - {*REPORT_FIELDS}})
    if "exception" in lost or (is_temperature and (is_unread or is_misspelled)):
        report["exception"] = _ALARM
    return {"type": _INVALID, "exception": "ERROR_CONDITION"} | report


def _may_hide_alarm(unknown: _Object) -> bool:
    """Returns whether one of the `unknown` fields is named like a temperature or an alarm."""
    for name, value in unknown.items():
        # XML has only text. In a field other than an alarm, "0" may be a temperature.
        is_off = str(value).lower() in _OFF if name.lower() == "alarm" else value == "false"
        if value and not is_off and re.fullmatch(_MISSPELLED, name):
            return True
    return False


def _unit_of(text: str) -> str | None:
    """Returns the code of the temperature unit that lowercase `text` names, if it names one."""
    return _UNITS.get(re.sub(r"^(°|deg(rees?)?) ?", "", text))


def _set_aside(found: _Object, wrong: set[str]) -> _Object:
    """Returns `found` with its `wrong` fields moved into an extension."""
    if wrong.isdisjoint(found):
        return dict(found)
    invalid: Value = {
        name: field for name, field in found.items() if name in wrong or name == _INVALID
    }
    kept = {name: field for name, field in found.items() if name not in wrong}
    return kept | {_INVALID: canonical(invalid).decode()}
