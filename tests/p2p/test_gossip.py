"""Gossip without I/O: what is announced to whom, in which batches, and requested again from
whom."""

from p2p import wire
from p2p.gossip import Gossip, GossipLimits, Reminders, Seen
from p2p.wire import Announce, Request, TransactionBatch, TransactionItem

A, B, C = (bytes([letter]) * 32 for letter in b"ABC")


class GossipNode:
    """One node's gossip, its mempool, and what it sent."""

    def __init__(self, members: int, peers: tuple[str, ...], **limits: object) -> None:
        self.pool: dict[bytes, TransactionItem] = {}
        self.arriving: set[bytes] = set()
        self.gossip = Gossip(GossipLimits(**limits), self.pool.get, self.arriving)
        self.gossip.set_members_count(members)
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


def test_a_small_mesh_pushes_in_full_with_attachments_to_all_in_one_batch():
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


def test_a_received_transaction_goes_only_to_who_does_not_hear_its_source():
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


def test_what_a_full_queue_refuses_waits_and_what_left_the_pool_does_not():
    node = GossipNode(3, ("b", "c"))
    node.full.add("b")
    node.submit(A)
    node.submit(B)
    assert [peer for peer, _ in node.flush()] == ["c"]
    del node.pool[A]
    node.full.clear()
    assert node.flush() == [("b", batch(node, B))]
    assert node.gossip.waiting_ids == 0


def test_who_asks_for_everything_again_and_again_gets_so_much_a_second():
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
    assert answered(0.01) == ["c"], "others need not wait"
    assert 4 <= len(answered(0.5)) <= 6


def test_what_waits_for_one_peer_is_bounded_and_the_oldest_goes_first():
    node = GossipNode(2, ("b",), waiting_ids_max=2)
    for identifier in (A, B, C):
        node.submit(identifier)
    assert node.gossip.waiting_ids == 2
    assert node.flush() == [("b", batch(node, B, C))]


def test_a_new_peer_is_offered_what_is_held():
    node = GossipNode(4, ())
    node.submit(A)
    node.gossip.connected("b", node.pool)
    assert node.flush() == [("b", Announce((A,)))]


def test_what_is_offered_again_goes_out_as_ids_in_a_small_mesh_too():
    node = GossipNode(4, ("b", "c"))
    node.gossip.offer([A, B])
    assert node.flush() == [(peer, Announce((A, B))) for peer in "bc"]


def test_what_is_held_falls_due_again_and_again_the_oldest_first_and_some_at_a_time():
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
    assert not reminders._rows, "what is gone is forgotten"


def test_of_those_who_announced_an_id_whoever_answers_is_asked_before_who_does_not():
    node = GossipNode(13, ("b", "c", "d"), response_s=2.0)
    for peer in "bcd":
        node.gossip.announced(peer, [A], 1.0)
    node.gossip.announced("c", [B, C], 2.0)
    node.flush(2.0)
    assert node.flush(3.0)[0] == ("d", Request((A,)))


def test_what_came_and_is_still_to_be_checked_is_asked_of_nobody_else():
    node = GossipNode(9, ("b", "c"), response_s=2.0)
    for peer in "bc":
        node.gossip.announced(peer, [A], 0.0)
    node.flush(0.0)
    node.arriving.add(A)
    assert node.flush(2.0) == node.flush(3.0) == []
    node.arriving.remove(A)  # it was refused: a signature was wrong
    assert node.flush(4.0) == [("c", Request((A,)))]


def test_an_id_is_asked_of_everyone_who_announced_it():
    """Four who never answer could keep it away from this node, were more forgotten."""
    peers = tuple("bcdefghijklm")
    node = GossipNode(13, peers, response_s=2.0)
    for peer in peers:
        node.gossip.announced(peer, [A], 0.0)
    asked = {member for turn in range(len(peers)) for member, _ in node.flush(2.0 * turn)}
    assert asked == set(peers)


def test_an_announced_id_is_asked_of_one_and_sent_on_request():
    node = GossipNode(9, ("b", "c"))
    node.gossip.announced("b", [A, B], 0.0)
    node.gossip.announced("c", [B, C], 0.0)
    assert node.flush() == [("b", Request((A, B))), ("c", Request((C,)))]
    holder = GossipNode(9, ("x",))
    holder.pool[A] = TransactionItem(b"a", ())
    holder.gossip.requested("x", [A, B])
    assert holder.flush() == [("x", batch(holder, A))]


def test_who_does_not_answer_is_passed_over_for_the_next_announcer():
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


def test_an_id_that_nobody_delivers_is_given_up_and_can_be_announced_again():
    node = GossipNode(9, ("b",))
    node.gossip.announced("b", [A], 0.0)
    node.flush(0.0)
    assert node.flush(2.0) == []
    assert node.gossip.wanted_ids == 0
    node.gossip.announced("b", [A], 3.0)
    assert node.flush(3.0) == [("b", Request((A,)))]


def test_a_peer_that_announces_without_end_is_asked_for_a_bounded_number():
    node = GossipNode(9, ("b", "c"), asked_ids_max=3)
    node.gossip.announced("b", [bytes([i]) * 32 for i in range(200)], 0.0)
    assert node.gossip.wanted_ids == 3
    node.gossip.announced("c", [A], 0.0)
    assert ("c", Request((A,))) in node.flush()


def test_announcements_from_who_is_not_connected_are_ignored():
    node = GossipNode(9, ())
    node.gossip.announced("b", [A], 0.0)
    node.gossip.requested("b", [A])
    assert node.flush() == []


def test_seen_remembers_the_last_ids_and_no_more():
    seen = Seen(2)
    assert seen.add(A)
    assert not seen.add(A)
    assert seen.add(B)
    assert seen.add(C)
    assert (A in seen, B in seen, C in seen, len(seen)) == (False, True, True, 2)
    seen.discard(C)
    assert seen.add(C)
