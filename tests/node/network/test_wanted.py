"""The scheduling of attachment requests is fair and never loses a wanted hash."""

from hypothesis import given, settings
from hypothesis import strategies as st

from node.network.wanted import BACKOFF_S_MAX, COMMITTED, VOTE_OVERDUE_S, Wanted
from storage.pending import NOBODY

OWNERS = ("hospital-a", "wholesaler", COMMITTED)
PEERS = ("a", "b", "c")


def digest(number: int) -> bytes:
    return number.to_bytes(32, "big")


def test_owner_with_many_hashes_does_not_delay_others() -> None:
    wanted = Wanted(1_000)
    wanted.peers = PEERS
    for number in range(5_000):
        wanted.add(digest(number), "wholesaler", NOBODY)
    assert len(wanted) == 1_000
    honest = digest(9_999)
    wanted.add(honest, "hospital-a", NOBODY)
    assert honest in wanted.choose("a", 0.0, 2)


def test_latest_proposal_is_served_before_earlier_ones() -> None:
    wanted = Wanted(1_000)
    wanted.peers = PEERS
    for number in range(5_000):
        wanted.prioritize(digest(number), NOBODY)
    assert wanted.choose_urgent("a", 0.0, 3) == [digest(4_999), digest(4_998), digest(4_997)]
    wanted.clear_priorities()
    assert len(wanted) == 0


def test_urgent_hash_goes_to_enough_peers_and_then_to_others_if_overdue() -> None:
    wanted = Wanted(10)
    wanted.peers = PEERS
    wanted.prioritize(digest(1), NOBODY)
    wanted.in_flight_max = 2
    assert wanted.choose_urgent("a", 0.0, 1) == [digest(1)]
    assert wanted.choose_urgent("b", 0.0, 1) == [digest(1)], "one of four may be faulty"
    wanted.progressed(digest(1), 1.0)
    late_s = 1.0 + VOTE_OVERDUE_S
    assert wanted.choose_urgent("c", late_s - 0.01, 1) == []
    assert wanted.choose_urgent("a", late_s, 1) == []
    assert wanted.choose_urgent("c", late_s, 1) == [digest(1)]


def test_drops_unnamed_hashes_unless_a_vote_needs_them() -> None:
    wanted = Wanted(10)
    for number in range(3):
        wanted.add(digest(number), "wholesaler", NOBODY)
    wanted.add(digest(3), COMMITTED, NOBODY)
    wanted.prioritize(digest(0), NOBODY)
    wanted.retain({digest(1)})
    assert [number for number in range(4) if digest(number) in wanted] == [0, 1, 3]


STEP = st.one_of(
    st.tuples(st.just("add"), st.integers(0, 20), st.sampled_from(OWNERS)),
    st.tuples(st.just("urge"), st.integers(0, 20)),
    st.tuples(st.just("calm")),
    st.tuples(st.just("choose"), st.sampled_from(PEERS), st.integers(1, 9), st.booleans()),
    st.tuples(st.just("miss"), st.integers(0, 20)),
    st.tuples(st.just("cut off"), st.sampled_from(PEERS), st.integers(0, 20)),
    st.tuples(st.just("land"), st.integers(0, 20)),
    st.tuples(st.just("peers"), st.sets(st.sampled_from(PEERS))),
    st.tuples(st.just("wait"), st.floats(0, 3)),
)


def perform(wanted: Wanted, now_s: float, name: str, how: tuple) -> None:
    match name:
        case "add":
            wanted.add(digest(how[0]), how[1], NOBODY)
        case "urge":
            wanted.prioritize(digest(how[0]), NOBODY)
        case "calm":
            wanted.clear_priorities()
        case "choose" if how[0] in wanted.peers:
            choose = wanted.choose_urgent if how[2] else wanted.choose
            assert len(choose(how[0], now_s, how[1])) <= how[1]
        case "miss":
            wanted.missed([digest(how[0])], now_s)
        case "cut off":
            wanted.unanswered(how[0], [digest(how[1])])
        case "land":
            wanted.forget(digest(how[0]))
        case "peers":
            wanted.peers = sorted(how[0])


@settings(max_examples=300)
@given(st.lists(STEP, max_size=60), st.sampled_from(PEERS))
def test_last_remaining_peer_is_eventually_asked_for_everything(
    steps: list[tuple], last: str
) -> None:
    """Committed hashes may be dropped here, because the store lists them too."""
    wanted, now_s = Wanted(8), 0.0
    for name, *how in steps:
        now_s += how[0] if name == "wait" else 0.0
        perform(wanted, now_s, name, tuple(how))
        assert all(wanted.count(owner) <= 8 for owner in OWNERS)
    wanted.peers = [last]
    until_s = now_s + 2 * BACKOFF_S_MAX
    while len(wanted) and now_s < until_s:
        for choose in (wanted.choose_urgent, wanted.choose):
            for each in choose(last, now_s, 5):
                wanted.forget(each)
        now_s += 0.1
    assert len(wanted) == 0
