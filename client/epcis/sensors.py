"""Parses the sensor elements of an EPCIS event (EPCIS 2.0 section 7.3.7)."""

from decimal import Decimal
from typing import Final

from client.epcis.events import SensorReport
from client.epcis.keys import Identifier
from client.epcis.reader import FieldReader
from client.epcis.vocabulary import COMPONENTS, MEASUREMENT_TYPES, SENSOR_ALERTS
from client.fhir_json import VALUES_MAX, Value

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
