"""`medlock node evidence` lists equivocating validators."""

from consensus.evidence import Evidence, SignedVote, VerifiedEvidence
from consensus.messages import Prepare
from tests.cli.supply_commands import SupplyCommands
from tests.support.signatures import BLANK_SIGNATURE


def test_evidence_names_the_member_and_both_votes(cli: SupplyCommands) -> None:
    node = cli.command_node
    assert "no equivocation has been detected" in cli.output(
        "node", "evidence", "--as", "hospital-a"
    )
    votes = [
        SignedVote("hospital-b", Prepare(7, 1, each), BLANK_SIGNATURE)
        for each in (b"x" * 32, b"y" * 32)
    ]
    node.evidence = (VerifiedEvidence(Evidence(*votes), node.consortium.validator.public),)
    try:
        text = cli.output("node", "evidence", "--as", "hospital-a")
        (found,) = cli.ok("node", "evidence", "--as", "hospital-a")["evidence"]
    finally:
        node.evidence = ()
    assert text.splitlines()[1].split() == ["hospital-b", "prepare", "7", "1", "78" * 8, "79" * 8]
    assert (found["member"], found["height"], len(found["votes"])) == ("hospital-b", 7, 2)
