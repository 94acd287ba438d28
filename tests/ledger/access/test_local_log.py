"""No action in the rule table keeps a line of a local log off the chain (ADR 0021)."""

from collections.abc import Iterator
from copy import copy

from msgspec.structs import replace

from chain.block import OK
from ledger.access.local_log import next_head
from ledger.access.patient_queries import local_log
from ledger.ids import owner_of
from ledger.rules import RULES
from ledger.schema.consent import AccessLog
from ledger.schema.fields import Deferred
from ledger.schema.record import RECORD
from tests.ledger.consent_harness import access
from tests.ledger.edge_cases.harness import EdgeCaseHarness
from tests.ledger.edge_cases.scenarios import SCENARIOS, founding
from tests.ledger.harness import DictState


def reads(harness: EdgeCaseHarness) -> Iterator[AccessLog]:
    """Yields reads of a category and of every record, on both grounds that need no quorum."""
    whole = access("read", actor="hospital-a-nurse", basis="author", purpose="ETREAT")
    yield whole
    for key in harness.state.entries:
        if key.startswith(RECORD.prefix):
            record = key.removeprefix(RECORD.prefix)
            case = owner_of(record) + bytes(16)
            read = replace(whole, access=case, category=None, author=None, records=(record,))
            yield from (read, replace(read, basis="emergency", cited=case))


def test_lines_are_committed_after_every_action() -> None:
    founded = EdgeCaseHarness()
    founded.apply(founded.run_until_example(founding(founded)))
    tried = set()
    for scenario in SCENARIOS:
        harness = copy(founded)
        harness.state = DictState(founded.state.entries)
        step = harness.run_until_example(scenario(harness, ""))
        lines, read_ms = list(reads(harness)), harness.timestamp_ms
        harness.apply(step)
        tried.add(type(step.actions[-1]))
        for line in lines:
            blank = Deferred(read_ms, local_log(harness.state, "hospital-a").head, bytes(32))
            deferred = replace(blank, head=next_head(line, blank))
            assert harness.submit("hospital-a-service", replace(line, deferred=deferred)) == OK, (
                step
            )
    assert tried == set(RULES)
