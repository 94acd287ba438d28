"""A date without a time zone is interpreted in the gateway's configured zone."""

from datetime import UTC
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

from gateway.fhir import consents
from gateway.fhir.identity import to_milliseconds
from gateway.fhir.search.ranges import parse_date, zone_fingerprint
from gateway.plugin import time_zone_of
from node.operator.config import NodeConfig, load
from node.operator.errors import OperatorError

WEST = "America/Los_Angeles"


@pytest.mark.parametrize(
    ("zone", "text", "start", "end"),
    [
        (WEST, "2019", "2019-01-01T08:00Z", "2020-01-01T08:00Z"),
        (WEST, "2019-03", "2019-03-01T08:00Z", "2019-04-01T07:00Z"),
        (WEST, "2019-03-10", "2019-03-10T08:00Z", "2019-03-11T07:00Z"),
        (WEST, "2019-11-03", "2019-11-03T07:00Z", "2019-11-04T08:00Z"),
        (WEST, "2019-11-03T01:59", "2019-11-03T08:59Z", "2019-11-03T09:00Z"),
        (WEST, "2019-03-08T18:00:00Z", "2019-03-08T18:00Z", "2019-03-08T18:00:01Z"),
        (WEST, "2016-12-31T23:59:60Z", "2017-01-01T00:00Z", "2017-01-01T00:00:01Z"),
        (WEST, f"2019-03-08T18:00:00.{0:020}Z", "2019-03-08T18:00Z", "2019-03-08T18:00:00.001Z"),
        # A day without a midnight, and a day that was skipped.
        ("America/Sao_Paulo", "2018-11-04", "2018-11-04T03:00Z", "2018-11-05T02:00Z"),
        ("Pacific/Apia", "2011-12-30", "2011-12-30T10:00Z", "2011-12-30T10:00:00.001Z"),
    ],
)
def test_dates_and_periods_use_local_time(zone: str, text: str, start: str, end: str) -> None:
    local, expected = ZoneInfo(zone), (to_milliseconds(start), to_milliseconds(end))
    assert parse_date(text, local) == expected
    assert consents.start_of({"start": text}, local) == expected[0]
    assert consents.end_of({"end": text}, local) == expected[1]


@pytest.mark.parametrize("zone", [WEST, "Asia/Tokyo"])
@pytest.mark.parametrize("year", ["0001", "9999"])
def test_first_and_last_year_are_complete(zone: str, year: str) -> None:
    found = parse_date(year, ZoneInfo(zone))
    assert found is not None
    assert found.high - found.low == 365 * 86_400_000


def test_zone_fingerprint_depends_on_rules_not_name() -> None:
    assert zone_fingerprint(UTC) == zone_fingerprint(ZoneInfo("Etc/UTC"))
    assert zone_fingerprint(ZoneInfo("America/Denver")) != zone_fingerprint(
        ZoneInfo("America/Phoenix")
    )


def test_system_zone_is_the_default(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TZ", "Asia/Tokyo")
    assert time_zone_of(NodeConfig()) == ZoneInfo("Asia/Tokyo")
    monkeypatch.setenv("TZ", "Nowhere")
    assert time_zone_of(NodeConfig(time_zone=WEST)) == ZoneInfo(WEST)
    with pytest.raises(OperatorError, match="time_zone is not set"):
        time_zone_of(NodeConfig())


@pytest.mark.parametrize(
    "value", ["5", '""', '"Europe"', '"../x"', '"zone.tab"', '"a\\u0000"', '"__init__/x"']
)
def test_rejects_an_unknown_zone(tmp_path: Path, value: str) -> None:
    (tmp_path / "node.toml").write_text(f"time_zone = {value}", "utf-8")
    with pytest.raises(OperatorError, match="the name of a time zone"):
        load(tmp_path, {}, {})
