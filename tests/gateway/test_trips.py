"""A write makes one trip to a thread for each phase, and few SQL transactions."""

from collections import Counter
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from pathlib import Path
from typing import Any

import pytest

from gateway.gateway import Gateway
from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import Ward, open_ward, oru, pid
from tests.gateway.http.harness import observation

IS_BACKGROUND = ContextVar("is_background", default=False)


async def create(ward: Ward, subject: str) -> None:
    assert (await ward.harness.a.post("/Observation", observation(subject))).status == 201


async def report(ward: Ward, _: str) -> None:
    await ward.accept(oru(2, pid(), "O2", K="4", NA="140"))


@pytest.mark.parametrize(("write", "trips", "transactions"), [(create, 5, 3), (report, 10, 9)])
async def test_cost_of_a_write_for_a_known_patient(
    hospitals: Hospitals,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    write: Callable[[Ward, str], Awaitable[None]],
    trips: int,
    transactions: int,
) -> None:
    counts, run = Counter[str](), Gateway.run

    async def in_background(gateway: Gateway) -> None:
        IS_BACKGROUND.set(True)
        await run(gateway)

    def counted(name: str, function: Callable[..., Any]) -> Callable[..., Any]:
        def call(*arguments: Any, **options: Any) -> Any:
            counts[name] += not IS_BACKGROUND.get()
            return function(*arguments, **options)

        return call

    monkeypatch.setattr(Gateway, "run", in_background)
    async with open_ward(hospitals, tmp_path) as ward:
        await ward.accept(oru(1, pid(), "O1", K="1"))
        (patient,) = await ward.stored("Patient")
        await ward.harness.settled()
        chain, database = ward.harness.a.gateway.chain, ward.harness.a.gateway.database
        monkeypatch.setattr(chain, "in_thread", counted("trips", chain.in_thread))
        monkeypatch.setattr(database, "_begin", counted("transactions", database._begin))
        await write(ward, f"Patient/{patient['id']}")
        assert counts == {"trips": trips, "transactions": transactions}
