"""A primary that copies pending transactions cannot keep the originals from committing."""

import pytest

from chain.transaction import BODY, SIGNED
from ledger.actions import ACTION
from simulator.cluster import Violation
from simulator.faults.copycat import Copycat
from simulator.faults.swarm import draw
from simulator.simulation import Simulation


def write_past_a_copycat(attachment_bytes: int) -> None:
    with Simulation(4) as simulation:
        simulation.corrupt("a", Copycat())
        simulation.start()
        simulation.advance(0.5)
        writes = [simulation.submit("b", attachment_bytes=attachment_bytes) for _ in range(10)]
        simulation.advance(5)
        assert simulation.consortium.copies
        assert all(each.place is not None and each.place.result.ok for each in writes)


@pytest.mark.parametrize("attachment_bytes", [0, 100, 300_000])
def test_victims_commit(attachment_bytes: int) -> None:
    write_past_a_copycat(attachment_bytes)


@pytest.mark.parametrize("attachment_bytes", [0, 100])
def test_invariant_finds_nodes_that_do_not_check_owners(
    attachment_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.blocks.admission.check_ownership", lambda *_: None)
    with pytest.raises(Violation, match="another sender"):
        write_past_a_copycat(attachment_bytes)


def test_ordinary_seeds_draw_a_copycat_primary() -> None:
    assert sum(draw(seed).byzantine == {"a": "copycat"} for seed in range(200)) >= 5


def test_client_learns_that_a_retry_has_committed_its_attachment() -> None:
    with Simulation(4) as simulation:
        simulation.start()
        simulation.advance(0.5)
        consortium = simulation.consortium
        raw, content = consortium.with_attachment("b", simulation.now_ms, 100)
        first = BODY.decode(SIGNED.decode(raw).body)
        actions = tuple(map(ACTION.decode, first.actions))
        retry = consortium._signed("b", bytes(16), simulation.now_ms, actions, first.attachments)
        both = [simulation.submit("b", raw=it, attachments=(content,)) for it in (raw, retry)]
        simulation.advance(2)
        assert all(each.id for each in both), "both were admitted"
        assert {each.error for each in both} == {"", "attachment.committed_already"}
