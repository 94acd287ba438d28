"""The explanation that an operator gets when nothing is committed."""

from dataclasses import replace
from typing import get_args

from consensus.explain import Explanation, Voter, Waiting
from node.blocks.stall import SENTENCES, explain_stall
from p2p.mesh import Channel, PeerView

MEMBERS = ("a", "b", "c", "d")
NOW_S = 100.0


def link(member: str, *, up: bool = True, cut: bool = False, error: str | None = None) -> PeerView:
    return PeerView(
        member=member,
        channels=(Channel.CONSENSUS, Channel.BULK) if up else (),
        since=1.0 if up else None,
        address=None,
        score=0.0,
        banned_until=None,
        cut=cut,
        bytes_in=0,
        bytes_out=0,
        queue_bytes=0,
        last_heard=None,
        last_error=error,
        rtt_s=None,
    )


def idle(*connected: str) -> Explanation:
    """Returns the explanation of the idle replica "a", which has these peers connected."""
    return Explanation(
        me="a",
        height=7,
        view=0,
        phase="new",
        primary="b",
        quorum=3,
        needed=0,
        waiting_for="work",
        missing=(),
        timer="none",
        timer_at=None,
        abstains_until=None,
        voters=tuple(
            Voter(
                member=each,
                connected=each in connected,
                unreachable_since=None if each in connected else 97.0,
                heard_at=None,
                height=None,
                view=None,
                phase=None,
                vote=None,
                vote_view=None,
                hears=None,
            )
            for each in MEMBERS
        ),
    )


def sentences(said: Explanation, *links: PeerView) -> list[str]:
    return [each.sentence for each in explain_stall(said, links, NOW_S, None).statements]


def test_healthy_idle_network_has_nothing_to_explain() -> None:
    assert sentences(idle("b", "c", "d"), link("b"), link("c"), link("d")) == [
        "No transactions are waiting to be committed."
    ]


def test_idle_node_without_a_quorum_names_the_unreachable_validators() -> None:
    said = idle("b")
    gone = link("d", up=False, error="connection refused")
    assert sentences(said, link("b"), link("c", cut=True), gone) == [
        "No transactions are waiting to be committed.",
        (
            "New transactions will have to wait: a quorum is 3 of 4 validators, and only 2 are "
            "reachable."
        ),
        "c: the connection was cut for testing.",
        "d: unreachable for 3.0 s (connection refused).",
    ]


def test_one_unreachable_validator_is_named_but_is_not_a_stall() -> None:
    said = idle("b", "c")
    assert sentences(said, link("b"), link("c"), link("d", up=False)) == [
        "No transactions are waiting to be committed.",
        "d: unreachable for 3.0 s.",
    ]
    assert not explain_stall(said, [link("d", up=False)], NOW_S, None).stalled


def test_abstaining_node_explains_when_it_ends_and_how_to_override_it() -> None:
    said = replace(idle("b", "c", "d"), waiting_for="abstention", phase="abstaining")
    links = link("b"), link("c"), link("d")
    assert sentences(said, *links) == [
        "This node's vote record is incomplete, so it abstains until voting is safe.",
        "This node must first learn the heights of the other validators.",
        SENTENCES["accept-loss"],
    ]
    assert "medlock votes accept-loss" in SENTENCES["accept-loss"]
    known = replace(said, abstains_until=9)
    assert sentences(known, *links)[1] == (
        "This node will vote again once it has committed block 9; it is at block 6."
    )


def test_observer_explains_that_it_waits_for_the_validators() -> None:
    said = replace(
        idle("b", "c", "d"), me="e", phase="observing", waiting_for="commits", missing=("d",)
    )
    reported = sentences(said, *(link(each) for each in MEMBERS))
    assert reported[:2] == ["Commit votes are missing.", SENTENCES["observes"]]
    assert reported[-2].startswith("d: connected")
    assert reported[-1] == "This node will continue when the validators do."


def test_explains_a_missing_key_and_an_unknown_peer() -> None:
    said = replace(idle("b", "c"), phase="observing", waiting_for="commits", missing=("a", "d"))
    reported = sentences(said, link("b"), link("c"), link("d", up=False))
    assert "a: this node, which lacks its current consensus key." in reported
    new = replace(idle("b", "c"), waiting_for="commits", missing=("d",))
    assert "d: not a known peer yet." in sentences(new, link("b"), link("c"))


def test_every_waiting_state_has_a_message() -> None:
    assert set(get_args(Waiting)) <= SENTENCES.keys()


def test_messages_have_codes_and_values_for_translation() -> None:
    stall = explain_stall(idle("b", "c"), [link("d", up=False)], NOW_S, None)
    assert stall.document(NOW_S)["statements"] == [
        {"code": "work", "values": {}},
        {"code": "unreachable", "values": {"member": "d", "seconds": 3.0, "error": ""}},
    ]
