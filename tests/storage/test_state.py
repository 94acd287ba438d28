"""The state tree against a plain dict: roots, proofs of presence and of absence, forgeries."""

import itertools
from hashlib import sha256

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from chain.errors import InvalidMessage
from chain.state_proof import LEVELS_MAX, PAIR_BYTES, STATE_PROOF, StateProof, verify_state_proof
from storage.trie import changes_of
from tests.storage.twin import Twin, root_by_definition
from tests.support.randomness import rng

KEYS = [b"key %d" % i for i in range(200)]


def with_prefix(prefix: str, count: int) -> list[bytes]:
    """Returns keys whose hashes start with the same digits, as an attacker would choose them."""
    keys = (b"%d" % i for i in itertools.count())
    chosen = (key for key in keys if sha256(key).hexdigest().startswith(prefix))
    return list(itertools.islice(chosen, count))


@pytest.mark.parametrize("journal_changes", [1, 50, 10**6])
@pytest.mark.parametrize("prefix", ["", "a", "f0"])
def test_any_history_gives_the_root_and_the_proofs_of_its_entries(
    prefix: str, journal_changes: int
) -> None:
    keys, twin, depths = with_prefix(prefix, 300) + KEYS[:20], Twin(journal_changes), set()
    for size in [128, 129, 128, 320, 0, 129, 1, 0, 0, *rng.choices(range(120, 150), k=30)]:
        kept = sorted(keys, key=lambda key: rng.random() - 0.9 * (key in twin.model))[:size]
        writes: dict[bytes, bytes | None] = dict.fromkeys({keys[0], *twin.model} - set(kept))
        writes |= {key: rng.randbytes(size % 3) for key in {*kept} - {*twin.model} | {*kept[:1]}}
        twin.write(writes)
        if rng.random() < 0.3:
            twin.start()
        assert (twin.tree.root, twin.tree.entries) == (twin.expected_root(), size)
        for key in (keys[0], *rng.sample(keys, 3)):
            proof = STATE_PROOF.decode(STATE_PROOF.encode(twin.tree.prove(key)))
            expected = sha256(twin.model[key]).digest() if key in twin.model else None
            assert verify_state_proof(proof, key, twin.tree.root) == expected
            depths.add(len(proof.siblings))
    assert depths >= {0, len(prefix) + 1}


@pytest.mark.parametrize(("shared_bytes", "count"), [(1, 16_500), (31, 256)])
def test_no_choice_of_keys_makes_a_proof_undecodable(shared_bytes: int, count: int) -> None:
    """The hashes are made up, because nobody can find keys for the second case."""
    twin, (own,) = Twin(1), changes_of({b"victim": b"value"})
    twin.write({b"victim": b"value"})
    tails = (number.to_bytes(32 - shared_bytes, "little") for number in range(count))
    others = sorted({own[:shared_bytes] + tail for tail in tails} - {own[:32]})
    pairs = [each + own[32:] for each in others]
    twin.commit(twin.tree.stage_hashed(pairs))
    twin.start()
    assert twin.tree.root == root_by_definition([own, *pairs])
    proof = STATE_PROOF.decode(STATE_PROOF.encode(twin.tree.prove(b"victim")))
    assert verify_state_proof(proof, b"victim", twin.tree.root) == own[32:]
    twin.commit(twin.tree.stage_hashed([each + bytes(32) for each in others]))
    assert twin.tree.root == root_by_definition([own])


def test_largest_proof_can_be_decoded() -> None:
    largest = StateProof(bytes(128 * PAIR_BYTES), (bytes(480),) * LEVELS_MAX)
    assert STATE_PROOF.decode(STATE_PROOF.encode(largest)) == largest


@pytest.fixture
def full() -> Twin:
    twin = Twin(16)
    twin.write({b"key %d" % i: b"value %d" % i for i in range(200)})
    return twin


@settings(max_examples=100, deadline=None)
@given(place=st.integers(min_value=0), bit=st.integers(0, 7))
def test_no_changed_proof_verifies(place: int, bit: int) -> None:
    twin = Twin(16)
    twin.write({b"key %d" % i: b"value %d" % i for i in range(200)})
    raw = bytearray(STATE_PROOF.encode(twin.tree.prove(b"key 1")))
    raw[place % len(raw)] ^= 1 << bit
    with pytest.raises(InvalidMessage):
        verify_state_proof(STATE_PROOF.decode(bytes(raw)), b"key 1", twin.tree.root)


def test_proof_is_useless_for_another_root_or_bucket(full: Twin) -> None:
    proof = full.tree.prove(b"key 1")
    with pytest.raises(InvalidMessage, match="wrong_root"):
        verify_state_proof(proof, b"key 1", bytes(32))
    for other in range(200):
        key = b"key %d" % other
        try:
            shown = verify_state_proof(proof, key, full.tree.root)
        except InvalidMessage:
            continue
        assert shown == sha256(b"value %d" % other).digest()


def test_a_dishonest_root_cannot_hide_a_key(full: Twin) -> None:
    """Unsorted, repeated, truncated or misplaced pairs are rejected."""
    proof = full.tree.prove(b"key 1")
    pairs = [proof.bucket[i : i + PAIR_BYTES] for i in range(0, len(proof.bucket), PAIR_BYTES)]
    assert len(pairs) > 1
    foreign = next(
        digest
        for digest in (sha256(b"%d" % i).digest() for i in itertools.count())
        if digest[0] >> 4 != pairs[0][0] >> 4
    )
    for bucket in (
        b"".join(reversed(pairs)),
        pairs[0] + pairs[0],
        proof.bucket[:-1],
        b"".join(sorted([*pairs, foreign + bytes(32)])),
    ):
        with pytest.raises(InvalidMessage, match="pairs"):
            verify_state_proof(StateProof(bucket, proof.siblings), b"key 1", full.tree.root)


def test_value_equal_to_a_key_does_not_prove_that_key(full: Twin) -> None:
    """Its digest is in the bucket as a value, and must not be mistaken for a key digest."""
    full.write({b"holder": b"absent"})
    assert verify_state_proof(full.tree.prove(b"absent"), b"absent", full.tree.root) is None


def test_staged_tree_is_invalid_after_the_tip_moves_even_to_the_same_root(full: Twin) -> None:
    staged = full.tree.stage({b"key 1": b"x"})
    full.write(dict(full.model))
    with pytest.raises(AssertionError, match="earlier block"):
        full.commit(staged)
