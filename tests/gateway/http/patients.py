"""Helpers for tests of patient identity, merges and separations."""

from typing import Any

from tests.gateway.http.harness import Harness, Hospital, Reply, patient

POLICY = {"system": "http://insurer.example/policy", "value": "P1"}


def person(family: str, number: str | None, birth_date: str = "1970-01-01", **more: Any) -> Any:
    """A Patient with an insurance policy, and perhaps with a record number."""
    numbers = [] if number is None else patient("", number)["identifier"]
    return patient(family, birthDate=birth_date, **more) | {"identifier": [POLICY, *numbers]}


def pseudonym(reply: Reply) -> str:
    assert reply.status in {200, 201}, reply.body
    return str(reply.document["id"])[:32]


ROUTES = "/v1/gateway/patients"


async def repair(
    harness: Harness,
    action: str,
    body: Any,
    who: str = "clinician",
    hospital: Hospital | None = None,
) -> Reply:
    site = hospital or harness.a
    headers = {"Content-Type": "application/json"}
    url = f"{site.runner.url}{ROUTES}/{action}"
    return await site.post(url, body, who=who, headers=headers)


async def duplicates(harness: Harness, *, number: bool = True) -> Any:
    """Returns the possible duplicates that share a patient number or, if not `number`, the rest."""
    reply = await harness.a.get(f"{harness.a.runner.url}{ROUTES}/duplicates", who="service")
    return [each for each in reply.document["duplicates"] if each["number"] == number]
