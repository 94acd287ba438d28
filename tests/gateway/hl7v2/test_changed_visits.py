"""A visit that continues under a new number (A06, A07) does not stay open under the old one."""

from collections.abc import AsyncIterator
from itertools import permutations
from pathlib import Path

import pytest

from gateway.fhir.current import statuses
from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import Ward, adt, message, open_ward, pid
from tests.gateway.hl7v2.messages import PID, Store, frame, segment

STORY = (
    message("ADT^A04", 1, pid(), segment("PV1", f2="E", f19="V1"), "DG1|1||R07.4^^I10|||F"),
    message(
        "ADT^A06", 2, pid(), "MRG|1||||V1", segment("PV1", f2="I", f19="V2"), "DG1|1||I21^^I10|||F"
    ),
    adt("A03", 3, pid(), "V2"),
)


@pytest.fixture
async def ward(hospitals: Hospitals, tmp_path: Path) -> AsyncIterator[Ward]:
    async with open_ward(hospitals, tmp_path) as ward:
        yield ward


@pytest.mark.parametrize("order", list(permutations(range(3))), ids=str)
async def test_an_admission_from_the_emergency_room_leaves_no_open_visit(
    ward: Ward, order: tuple[int, ...]
) -> None:
    await ward.accept(*(STORY[position] for position in order))
    visits = {
        visit["identifier"][1]["value"]: (visit["status"], visit["class"]["code"])
        for visit in await ward.stored("Encounter")
    }
    assert visits == {"V1": ("finished", "EMER"), "V2": ("finished", "IMP")}
    assert list(map(statuses, await ward.stored("Condition"))) == [{"confirmed"}] * 2


@pytest.mark.parametrize(
    ("trigger", "prior", "visit", "account", "finished"),
    [
        ("A06", {"f5": "V1"}, "V2", "", ["V1"]),
        ("A07", {"f5": "V1^^^HOSP", "f3": "K1"}, "V2", "K2", ["V1"]),
        ("A06", {"f3": "K1"}, "", "K2", ["K1"]),
        ("A06", {"f3": "K1", "f5": "V1"}, "", "K2", ["K1"]),
        ("A06", {"f3": "K1"}, "V1", "K2", []),
        ("A06", {"f5": "V1"}, "V1", "", []),
        ("A06", {"f5": '""'}, "V2", "", []),
        ("A08", {"f5": "V1"}, "V2", "", []),
    ],
)
def test_only_a_new_visit_number_finishes_the_prior_visit(
    trigger: str, prior: dict[str, str], visit: str, account: str, finished: list[str]
) -> None:
    segments = segment("MRG", **prior), segment("PV1", f2="I", f19=visit)
    store = Store(frame(f"ADT^{trigger}", *segments, pid=f"{PID}{'|' * 10}{account}"))
    current, *others = store.all("Encounter")
    assert current["status"] != "finished"
    assert [other["identifier"][1]["value"] for other in others] == finished
    assert all(other["status"] == "finished" for other in others)
