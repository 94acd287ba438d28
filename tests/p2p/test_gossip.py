"""The gossip protocol without I/O: announcements, batches and requests."""

from p2p import wire
from p2p.gossip import Gossip, GossipLimits, Reminders, Seen
from p2p.wire import Announce, Request, TransactionBatch, TransactionItem

A, B, C = (bytes([letter]) * 32 for letter in b"ABC")


class GossipNode:
    """One node's gossip state, its mempool and the frames that it sent."""

    def __init__(self, members: int, peers: tuple[str, ...], **limits: object) -> None:
        self.pool: dict[bytes, TransactionItem] = {}
        self.arriving: set[bytes] = set()
        self.gossip = Gossip(GossipLimits(**limits), self.pool.get, self.arriving)
        self.gossip.validators = (*peers, *map(str, range(members - len(peers))))
        for peer in peers:
            self.gossip.connected(peer)
        self.full: set[str] = set()
        self.raw: list[bytes] = []

    def submit(self, identifier: bytes, size: int = 10, **how: object) -> None:
        self.pool[identifier] = TransactionItem(identifier[:1] * size, (b"attachment",))
        self.gossip.add(identifier, **how)

    def flush(self, now_s: float = 0.0) -> list[tuple[str, object]]:
        sent: list[tuple[str, object]] = []

        def send(member: str, kind: int, payload: bytes) -> bool:
            if member in self.full:
                return False
            sent.append((member, wire.decode(kind, payload)))
            self.raw.append(payload)
            return True

        self.gossip.flush(now_s, send)
        return sent


def batch(node: GossipNode, *ids: bytes) -> TransactionBatch:
    return TransactionBatch(tuple(node.pool[i] for i in ids))


def test_small_mesh_pushes_transactions_to_all_peers_in_one_batch():
    node = GossipNode(4, ("b", "c", "d"))
    node.submit(A)
    node.submit(B)
    assert node.flush() == [(peer, batch(node, A, B)) for peer in "bcd"]
    assert node.raw[0] is node.raw[1] is node.raw[2], "encoded once"
    assert node.flush() == []


def test_eight_nodes_push_and_nine_announce():
    for members, told in ((8, TransactionBatch), (9, Announce)):
        node = GossipNode(members, ("b",))
        node.submit(A)
        [(_, message)] = node.flush()
        assert isinstance(message, told)


def test_forwards_only_to_peers_not_connected_to_the_source():
    node = GossipNode(4, ("b", "c", "d"))
    node.submit(A, source="b", direct=("c",))
    assert node.flush() == [("d", batch(node, A))]


def test_batches_are_bounded_by_bytes_and_by_count():
    node = GossipNode(2, ("b",), batch_bytes_max=130, batch_items_max=2)
    node.submit(A, 40)
    node.submit(B, 40)
    node.submit(C, 40)
    assert node.flush() == [("b", batch(node, A, B)), ("b", batch(node, C))]
    node.submit(A, 90)
    node.submit(B, 500)
    node.submit(C, 10)
    sent = [message for _, message in node.flush()]
    assert sent == [batch(node, A), batch(node, B), batch(node, C)]


def test_unsent_transactions_stay_queued_unless_they_left_the_pool():
    node = GossipNode(3, ("b", "c"))
    node.full.add("b")
    node.submit(A)
    node.submit(B)
    assert [peer for peer, _ in node.flush()] == ["c"]
    del node.pool[A]
    node.full.clear()
    assert node.flush() == [("b", batch(node, B))]
    assert node.gossip.waiting_ids == 0


def test_repeated_requests_are_rate_limited_per_peer():
    node = GossipNode(9, ("b", "c"), batch_items_max=1, bytes_per_s=1_000)
    ids = [bytes([number]) * 32 for number in range(30)]
    for each in ids:
        node.submit(each, size=80)
    node.flush()

    def answered(now_s: float) -> list[str]:
        node.gossip.requested("b", ids)
        return [member for member, _ in node.flush(now_s)]

    assert 9 <= len(answered(0.0)) <= 12
    assert answered(0.0) == []
    node.gossip.requested("c", ids[:1])
    assert answered(0.01) == ["c"], "other peers are unaffected"
    assert 4 <= len(answered(0.5)) <= 6


def test_peer_queue_is_bounded_and_drops_the_oldest():
    node = GossipNode(2, ("b",), waiting_ids_max=2)
    for identifier in (A, B, C):
        node.submit(identifier)
    assert node.gossip.waiting_ids == 2
    assert node.flush() == [("b", batch(node, B, C))]


def test_new_peer_is_offered_the_pending_transactions():
    node = GossipNode(4, ())
    node.submit(A)
    node.gossip.validators = ("b",)
    node.gossip.connected("b", node.pool)
    node.gossip.connected("observer", node.pool)
    assert node.flush() == [("b", Announce((A,)))]


def test_repeated_offers_send_only_ids_even_in_a_small_mesh():
    node = GossipNode(4, ("b", "c"))
    node.gossip.offer([A, B])
    assert node.flush() == [(peer, Announce((A, B))) for peer in "bc"]


def test_reminders_repeat_oldest_first_in_limited_batches():
    held = {A, B, C}
    reminders = Reminders(5.0)
    reminders.add([A, B], 0.0)
    reminders.add([C], 1.0)
    assert reminders.due(4.9, 2, held) == []
    assert reminders.due(5.0, 1, held) == [A]
    assert reminders.due(6.0, 9, held) == [B, C]
    held.remove(B)
    assert reminders.due(20.0, 9, held) == [A, C]
    held.clear()
    assert reminders.due(60.0, 9, held) == []
    assert not reminders._rows, "removed transactions must be forgotten"


def test_prefers_the_announcer_with_the_fewest_open_requests():
    node = GossipNode(13, ("b", "c", "d"), response_s=2.0)
    for peer in "bcd":
        node.gossip.announced(peer, [A], 1.0)
    node.gossip.announced("c", [B, C], 2.0)
    node.flush(2.0)
    assert node.flush(3.0)[0] == ("d", Request((A,)))


def test_transaction_being_validated_is_not_requested_again():
    node = GossipNode(9, ("b", "c"), response_s=2.0)
    for peer in "bc":
        node.gossip.announced(peer, [A], 0.0)
    node.flush(0.0)
    node.arriving.add(A)
    assert node.flush(2.0) == node.flush(3.0) == []
    node.arriving.remove(A)  # it was rejected for a bad signature
    assert node.flush(4.0) == [("c", Request((A,)))]


def test_eventually_asks_every_announcer():
    """If some were forgotten, four silent peers could keep the transaction from this node."""
    peers = tuple("bcdefghijklm")
    node = GossipNode(13, peers, response_s=2.0)
    for peer in peers:
        node.gossip.announced(peer, [A], 0.0)
    asked = {member for turn in range(len(peers)) for member, _ in node.flush(2.0 * turn)}
    assert asked == set(peers)


def test_announced_id_is_requested_from_one_peer_and_served():
    node = GossipNode(9, ("b", "c"))
    node.gossip.announced("b", [A, B], 0.0)
    node.gossip.announced("c", [B, C], 0.0)
    assert node.flush() == [("b", Request((A, B))), ("c", Request((C,)))]
    holder = GossipNode(9, ("x",))
    holder.pool[A] = TransactionItem(b"a", ())
    holder.gossip.requested("x", [A, B])
    assert holder.flush() == [("x", batch(holder, A))]


def test_silent_announcer_is_replaced_by_the_next():
    node = GossipNode(9, ("b", "c", "d"), response_s=2.0)
    for peer in "bcd":
        node.gossip.announced(peer, [A], 0.0)
    assert node.flush(0.0) == [("b", Request((A,)))]
    assert node.flush(1.9) == []
    assert node.flush(2.0) == [("c", Request((A,)))]
    node.gossip.disconnected("c")
    assert node.flush(2.1) == [("d", Request((A,)))]
    node.submit(A, source="d")
    assert node.gossip.wanted_ids == 0
    assert not any(isinstance(message, Request) for _, message in node.flush(9.0))


def test_undelivered_id_is_dropped_and_can_be_announced_again():
    node = GossipNode(9, ("b",))
    node.gossip.announced("b", [A], 0.0)
    node.flush(0.0)
    assert node.flush(2.0) == []
    assert node.gossip.wanted_ids == 0
    node.gossip.announced("b", [A], 3.0)
    assert node.flush(3.0) == [("b", Request((A,)))]


def test_requests_to_a_flooding_announcer_are_bounded():
    node = GossipNode(9, ("b", "c"), asked_ids_max=3)
    node.gossip.announced("b", [bytes([i]) * 32 for i in range(200)], 0.0)
    assert node.gossip.wanted_ids == 3
    node.gossip.announced("c", [A], 0.0)
    assert ("c", Request((A,))) in node.flush()


def test_ignores_messages_from_disconnected_peers():
    node = GossipNode(9, ())
    node.gossip.announced("b", [A], 0.0)
    node.gossip.requested("b", [A])
    assert node.flush() == []


def test_seen_remembers_only_the_last_ids():
    seen = Seen(2)
    for each in (A, B, A, C):
        seen.add([each])
    assert seen.ids == {B, C}
