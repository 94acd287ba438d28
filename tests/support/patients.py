"""The project's own sample patients, for tests that need some realistic records."""

import datetime as dt
import json
from typing import Any, Final
from uuid import UUID

from testnet.patients import PEOPLE, bundle, records_of

_NOW: Final = dt.datetime(2024, 6, 1, tzinfo=dt.UTC)


def _coded(code: str) -> list[Any]:
    return [{"coding": [{"system": "http://snomed.info/sct", "code": code}]}]


def sample_patient(number: int) -> dict[str, Any]:
    """Returns a transaction Bundle that starts with a Patient. Number 0 has years of records,
    including an emergency summary, and the others have one visit."""
    records = records_of(PEOPLE[number], _NOW)
    records[0]["identifier"].append({"system": "urn:example:ssn", "value": f"999-59-227{number}"})
    details = {
        "Patient": {"address": [{"line": [f"{number + 1} Larkspur Lane"], "city": "Wellingford"}]},
        "Encounter": {"type": _coded("185349003")},
        "CarePlan": {"category": _coded("698360004")},
    }
    text = bundle([each | details.get(each["resourceType"], {}) for each in records]).decode()
    for index, each in enumerate(records):  # The generated IDs are random.
        text = text.replace(each["id"], str(UUID(int=number << 16 | index, version=4)))
    transaction = json.loads(text) | {"type": "transaction"}
    for entry in transaction["entry"]:
        entry["request"] = {"method": "POST", "url": entry["resource"]["resourceType"]}
    return transaction
