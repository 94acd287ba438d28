"""Whatever a node can say about the network and about goods has words on the pages."""

from collections.abc import Iterable
from typing import get_args

import pytest

from chain.types import Role
from client.models.supply import FindingCode, ScannerFault, StepCode
from ledger.schema.consortium import Subject
from ledger.schema.supply_fields import QuarantineReason, RecallClass, SuspectReason
from ledger.supply.queries.alerts import SupplyAlertKind
from ledger.supply.queries.evidence import EVIDENCE
from node.api.routes.verdict import STEPS
from node.blocks.stall import SENTENCES
from node.condition import CODES, Facts, Refused, Unaccepted, reasons
from node.software import WARNING_CODES
from tests.web.test_source import WORDS

ENGLISH = WORDS["en"]
SUBJECTS = [each.__struct_config__.tag for each in get_args(Subject)]
GROUPS: dict[str, Iterable[str]] = {
    "goods.scan.findings": get_args(FindingCode),
    "goods.scan.faults": get_args(ScannerFault),
    "goods.conditions": get_args(QuarantineReason) + get_args(SuspectReason),
    "goods.recall.classes": get_args(RecallClass),
    "network.members.roles": get_args(Role),
    "network.subjects": SUBJECTS,
    "network.effects": SUBJECTS,
    "network.reasons": [f"{code}.{part}" for code in CODES for part in ("cause", "fix")],
    "network.warnings": WARNING_CODES,
    "network.alerts": [kind for kind, _ in EVIDENCE.values()],
    "network.alerts.goods": [each.replace(".", "_") for each in get_args(SupplyAlertKind)],
}


@pytest.mark.parametrize("group", GROUPS)
def test_every_code_has_words(group: str) -> None:
    assert [code for code in GROUPS[group] if f"{group}.{code}" not in ENGLISH] == []


def test_pages_and_commands_say_the_same() -> None:
    assert {code: ENGLISH[f"network.statements.{code}"] for code in SENTENCES} == SENTENCES
    for step in get_args(StepCode):
        assert ENGLISH[f"goods.scan.steps.{step}"] == f"{STEPS[step].capitalize()}."


def test_reasons_bring_the_values_that_their_words_need() -> None:
    facts = Facts(
        3,
        1,
        stalled_s=99,
        clock_ms=20_000,
        refused=Refused(7, "", 0),
        unaccepted=Unaccepted(2, 0),
        attachments_missing=5,
    )
    found = reasons(facts)
    assert len(found) == 6
    for each in found:
        text = ENGLISH[f"network.reasons.{each.code}.cause"]
        assert text.format_map(each.values) != text
