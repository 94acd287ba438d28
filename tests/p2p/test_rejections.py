"""Rejected connections: unknown certificates, other chains, old TLS, slow or invalid handshakes."""

import asyncio
import gc
import socket
import ssl
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.x509.oid import NameOID

from chain.keys import SigningKey
from p2p.handshake import HANDSHAKE, Hello, Rejection
from p2p.mesh import Channel, PeerAddress
from p2p.tls import Identity
from p2p.versions import SoftwareVersion
from tests.support.waiting import async_until


async def test_different_genesis_is_rejected_by_name_without_a_penalty(harness):
    alice = await harness.node("alice")
    bob = await harness.node("bob", genesis=b"h" * 32)
    harness.introduce([alice, bob])
    await async_until(lambda: "other_genesis" in (alice.view("bob").last_error or ""))
    await async_until(lambda: "other_genesis" in (bob.view("alice").last_error or ""))
    assert alice.events.ups == bob.events.ups == []
    assert alice.view("bob").score == 0
    assert alice.view("bob").genesis_hash == b"h" * 32


async def test_an_unknown_certificate_fails_inside_the_tls_handshake(harness, identity):
    node = await harness.node_that_knows("bob")
    peer = await harness.raw_peer(node)
    with pytest.raises((OSError, asyncio.IncompleteReadError)):
        await peer.upgrade()
    await async_until(lambda: node.network.refused_count == 1)
    assert node.network._listener._web.requests_count == 0, "the request must not reach HTTP"
    assert node.events.ups == []


async def test_node_without_members_rejects_everyone(harness):
    node = await harness.node("hospital")
    peer = await harness.raw_peer(node)
    with pytest.raises((OSError, asyncio.IncompleteReadError)):
        await peer.upgrade()


@pytest.mark.guarantee("P1", "C9")
async def test_a_client_without_a_certificate_fails_in_the_handshake(harness):
    node = await harness.node_that_knows("mallory")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    reader, writer = await asyncio.open_connection("127.0.0.1", node.port, ssl=context)
    writer.write(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
    answer = b""
    with suppress(OSError):  # an alert or a reset, whichever is read first
        answer = await reader.read()
    assert answer == b""
    writer.transport.abort()
    await async_until(lambda: node.network.refused_count == 1)
    assert node.network._listener._web.requests_count == 0, "the request must not reach HTTP"


@pytest.mark.guarantee("P1", "C9")
async def test_rejects_tls_1_2_even_from_a_member(harness):
    node = await harness.node_that_knows("mallory")
    with pytest.raises(OSError):
        await harness.raw_peer(node, maximum=ssl.TLSVersion.TLSv1_2)
    modern = await harness.raw_peer(node, maximum=ssl.TLSVersion.TLSv1_3)
    assert isinstance(await modern.handshake(), Hello)


@pytest.mark.guarantee("C9")
async def test_dialer_rejects_a_different_member_at_the_address(harness, identity):
    alice, bob, carol = [await harness.node(name) for name in ("alice", "bob", "carol")]
    alice.network.set_members([replace(bob.card, addresses=carol.card.addresses), carol.card])
    for node in (bob, carol):
        node.network.set_members([replace(alice.card, addresses=())])
    await async_until(lambda: "a different member" in (alice.view("bob").last_error or ""))
    assert alice.sees("bob") == ()


def issued_by(identity: Identity, member: str) -> Identity:
    """Returns an identity whose certificate was issued by the key of `identity`."""
    issuer_key = Ed25519PrivateKey.from_private_bytes(identity.key.seed)
    issuer = x509.load_der_x509_certificate(identity.certificate_der)
    forged = Identity(SigningKey(b"f" * 32))
    certificate = (
        x509.CertificateBuilder()
        .subject_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, member)]))
        .issuer_name(issuer.subject)
        .public_key(Ed25519PrivateKey.from_private_bytes(forged.key.seed).public_key())
        .serial_number(7)
        .not_valid_before(datetime(2020, 1, 1, tzinfo=UTC))
        .not_valid_after(datetime(2050, 1, 1, tzinfo=UTC))
        .sign(issuer_key, None)
    )
    forged.certificate_der = certificate.public_bytes(serialization.Encoding.DER)
    return forged


async def test_rejects_a_certificate_issued_by_a_member(harness, identity):
    node = await harness.node_that_knows("mallory")
    peer = await harness.raw_peer(node, issued_by(identity("mallory"), "mallory"))
    with pytest.raises((OSError, asyncio.IncompleteReadError, AssertionError)):
        await peer.handshake()
    await async_until(lambda: node.network.refused_count == 1)
    assert node.events.ups == []


HELLOS = {
    "another member's name": (
        HANDSHAKE.encode(Hello(b"g" * 32, "bob", "bulk", b"i" * 16, SoftwareVersion("1", 2, 2, 2))),
        "hello.wrong_member",
    ),
    "the other channel": (
        HANDSHAKE.encode(
            Hello(b"g" * 32, "mallory", "consensus", b"i" * 16, SoftwareVersion("1", 2, 2, 2))
        ),
        "hello.wrong_channel",
    ),
    "not MessagePack": (b"\x01\xc1", "codec.malformed"),
    "unknown type": (b"\x01\x91\xa3foo", "codec.wrong_type"),
    "too long": (bytes(2_000), "codec.too_large"),
    "nothing": (b"", "codec.malformed"),
}


@pytest.mark.parametrize("what", HELLOS)
async def test_invalid_hello_is_rejected_with_its_code_and_penalized(harness, what):
    hello, code = HELLOS[what]
    node = await harness.node_that_knows("mallory", "bob")
    peer = await harness.raw_peer(node)
    await peer.upgrade()
    answer = await peer.say(hello)
    assert isinstance(answer, Rejection)
    assert answer.code == code
    await peer.hung_up()
    assert node.view("mallory").score > 0
    assert node.events.ups == []


async def test_newer_format_is_rejected_with_upgrade_advice_and_no_penalty(harness):
    node = await harness.node_that_knows("mallory")
    peer = await harness.raw_peer(node)
    await peer.upgrade()
    answer = await peer.say(b"\x02\x90")
    assert answer.code == "codec.version_unsupported"
    assert "upgrade Medlock" in answer.cause
    assert node.view("mallory").score == 0


async def test_rejects_text_instead_of_a_hello(harness):
    node = await harness.node_that_knows("mallory")
    peer = await harness.raw_peer(node)
    await peer.upgrade()
    peer.message(b"hello", opcode=1)
    assert HANDSHAKE.decode(await peer.read_message()).code == "hello.expected"
    await peer.hung_up()


@pytest.mark.parametrize("request_", [b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", b"\0\1\2\r\n\r\n"])
async def test_rejects_http_requests_for_other_paths(harness, request_):
    node = await harness.node_that_knows("mallory", limits={"handshake_s": 0.2})
    peer = await harness.raw_peer(node)
    peer.write(request_)
    await peer.hung_up()
    await async_until(lambda: node.network.refused_count == 1)
    assert node.events.ups == []


class TestSlowLoris:
    """Each stage before the accepted Hello has a deadline, and none blocks other connections."""

    @pytest.fixture
    async def node(self, harness):
        # The stages before the one under test must fit in, also on a busy machine.
        return await harness.node_that_knows("mallory", limits={"handshake_s": 1.0})

    async def test_silent_socket_is_dropped(self, node):
        reader, writer = await asyncio.open_connection("127.0.0.1", node.port)
        assert await reader.read() == b""
        writer.close()
        await async_until(lambda: node.network.refused_count == 1)

    async def test_half_a_request_is_dropped(self, harness, node):
        peer = await harness.raw_peer(node)
        peer.write(b"GET /medlock/peer/bulk HTTP/1.1\r\nHost:")
        await peer.hung_up()

    async def test_an_upgrade_without_a_hello_is_dropped(self, harness, node):
        peer = await harness.raw_peer(node)
        await peer.upgrade()
        await peer.hung_up()

    async def test_half_a_hello_is_dropped(self, harness, node):
        peer = await harness.raw_peer(node)
        await peer.upgrade()
        peer.write(b"\x82\xa0\0\0\0\0\1")
        await peer.hung_up()

    async def test_handshake_flood_evicts_the_oldest_and_admits_members(self, harness):
        crowd_limits = {"handshakes_max": 4, "handshake_s": 30.0}
        node = await harness.node_that_knows("mallory", limits=crowd_limits)
        crowd = [await asyncio.open_connection("127.0.0.1", node.port) for _ in range(12)]
        member = await harness.raw_peer(node)
        assert isinstance(await member.handshake(), Hello)
        assert await crowd[0][0].read() == b""
        assert node.sees("mallory") == (Channel.BULK,)
        for _, writer in crowd:
            writer.close()

    async def test_dial_to_a_silent_host_times_out(self, harness, identity):
        node = await harness.node("hospital", limits={"handshake_s": 0.1})
        with socket.create_server(("127.0.0.1", 0)) as silent:  # The kernel accepts connections.
            address = f"127.0.0.1:{silent.getsockname()[1]}"
            node.network.set_members(
                [PeerAddress("bob", identity("bob").certificate_der, (address,))]
            )
            await async_until(lambda: "timed out" in (node.view("bob").last_error or ""))
            await node.stop()

    @pytest.mark.long
    async def test_stopping_during_a_connection_flood_leaks_no_socket(self, harness):
        """Sockets that are accepted just as the network is canceled must be closed."""
        for _ in range(5):
            node = await harness.node_that_knows("mallory", limits={"handshakes_max": 2})
            rush = [await asyncio.open_connection("127.0.0.1", node.port) for _ in range(8)]
            await node.stop()
            for reader, writer in rush:
                with suppress(OSError):
                    assert await reader.read() == b""
                writer.close()
            assert node.network._listener._unstarted == {}
            gc.collect()
