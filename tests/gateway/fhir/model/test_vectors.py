"""The gateway agrees with the test vectors that it shares with the web app."""

from datetime import datetime
from pathlib import Path
from typing import Any

from chain.exact_json import parse
from gateway.fhir.current import is_current
from gateway.repository.summary.text import dosage_lines


def vectors(name: str) -> Any:
    return parse((Path(__file__).parents[3] / "vectors" / f"{name}.json").read_bytes())


def test_current() -> None:
    found = vectors("current")
    now_ms = int(datetime.fromisoformat(found["now"]).timestamp() * 1000)
    assert [
        it for it in found["cases"] if is_current(it["resource"], now_ms) != it["current"]
    ] == []


def test_dosage() -> None:
    for case in vectors("dosage")["cases"]:
        assert dosage_lines(case["dosages"]) == case["lines"]


def damaged(value: Any) -> list[Any]:
    """Returns copies of `value` that each have one element replaced by something malformed."""
    found: list[Any] = [None, True, "x", [[]], {"x": {}}, parse(b"1e99")]
    if isinstance(value, dict):
        found += [value | {name: it} for name in value for it in damaged(value[name])]
    if isinstance(value, list):
        found += [[it, *value[1:]] for it in damaged(value[0])]
    return found


def test_malformed_dosage_does_not_hide_the_others() -> None:
    for case in vectors("dosage")["cases"]:
        for each in damaged(case["dosages"][0]):
            if isinstance(each, dict):
                assert "Intact" in dosage_lines([each, {"text": "Intact"}])
