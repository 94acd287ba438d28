"""Who is asked for which attachment: in turn, and always somebody."""

from hypothesis import given, settings
from hypothesis import strategies as st

from node.network.wanted import BACKOFF_S_MAX, COMMITTED, VOTE_OVERDUE_S, Wanted
from storage.pending import NOBODY

OWNERS = ("hospital-a", "wholesaler", COMMITTED)
PEERS = ("a", "b", "c")


def digest(number: int) -> bytes:
    return number.to_bytes(32, "big")


def test_whoever_wants_much_delays_nobody_else() -> None:
    wanted = Wanted(1_000)
    wanted.peers = PEERS
    for number in range(5_000):
        wanted.add(digest(number), "wholesaler", NOBODY)
    assert len(wanted) == 1_000
    honest = digest(9_999)
    wanted.add(honest, "hospital-a", NOBODY)
    assert honest in wanted.choose("a", 0.0, 2)


def test_what_the_latest_proposal_names_comes_before_what_earlier_ones_named() -> None:
    wanted = Wanted(1_000)
    wanted.peers = PEERS
    for number in range(5_000):
        wanted.prioritize(digest(number), NOBODY)
    assert wanted.choose_urgent("a", 0.0, 3) == [digest(4_999), digest(4_998), digest(4_997)]
    wanted.clear_priorities()
    assert len(wanted) == 0


def test_a_vote_asks_an_honest_peer_at_once_and_others_where_there_is_no_progress() -> None:
    wanted = Wanted(10)
    wanted.peers = PEERS
    wanted.prioritize(digest(1), NOBODY)
    assert wanted.choose_urgent("a", 0.0, 1) == [digest(1)]
    assert wanted.choose_urgent("b", 0.0, 1) == [digest(1)], "one of four may be faulty"
    wanted.progressed(digest(1), 1.0)
    late_s = 1.0 + VOTE_OVERDUE_S
    assert wanted.choose_urgent("c", late_s - 0.01, 1) == []
    assert wanted.choose_urgent("a", late_s, 1) == []
    assert wanted.choose_urgent("c", late_s, 1) == [digest(1)]


def test_what_no_transaction_names_any_more_is_given_up_unless_a_vote_waits_for_it() -> None:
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
def test_whatever_happened_the_one_peer_that_is_left_is_asked_for_everything(
    steps: list[tuple], last: str
) -> None:
    """What blocks name may be dropped from here: the store has the list of it."""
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
