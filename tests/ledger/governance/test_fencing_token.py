"""The rule of `gateway.fence`. `senders.txt` shows who may send it."""

from ledger.prepare import prepare
from ledger.schema.consortium import GatewayFence
from tests.ledger.edge_cases.harness import EdgeCaseHarness, by
from tests.ledger.harness import digest


def test_only_the_members_current_token_passes_or_can_be_replaced() -> None:
    harness, unset, first, second = EdgeCaseHarness(), bytes(32), digest("1"), digest("2")
    for member, token, replacement, outcome in (
        ("hospital-a", first, None, "gateway.fenced"),
        ("hospital-a", unset, first, "ok"),
        ("hospital-a", unset, second, "gateway.fenced"),
        ("hospital-a", first, None, "ok"),
        ("hospital-b", first, second, "gateway.fenced"),
        ("hospital-b", unset, second, "ok"),
        ("hospital-a", first, second, "ok"),
        ("hospital-a", unset, first, "gateway.fenced"),
        ("hospital-a", first, None, "gateway.fenced"),
        ("hospital-a", second, None, "ok"),
    ):
        raw = harness.signed(by(f"{member}-service", GatewayFence(token, replacement)))
        (result,) = harness.commit(prepare(raw, harness.parameters)).results
        assert result.code == outcome
