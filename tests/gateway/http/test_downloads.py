"""Patients, proxies and apps get content only while they may see what it belongs to."""

from pathlib import Path

from client.builder import ProxyScope
from client.wallets.wallet import Wallet, card, new_wallet, recipient
from ledger import queries
from ledger.schema.consent import ProxyRevoke
from ledger.schema.record import CATEGORY, NOTE
from tests.gateway.http.apps import enroll_app
from tests.gateway.http.harness import Harness
from tests.gateway.http.joins import admitted, join, result, undo, written


async def appointed(harness: Harness, wallet: Wallet, scope: ProxyScope) -> Wallet:
    proxy, builder = new_wallet("proxy", None, harness.hospitals.random), harness.builder(wallet)
    builder.appoint_proxy(card(proxy), proxy.signing_key, scope, new=True)
    await harness.finish(builder)
    return proxy


async def downloads(harness: Harness, record: str, reader: Wallet) -> list[str]:
    """Returns the paths of a record's first version, its sealed key and a new note for `reader`."""
    owner, builder = bytes.fromhex(record[:32]), harness.builder(harness.a.staff["clinician"])
    builder.open_emergency(owner, builder.note("why", owner, (recipient(reader),)))
    await harness.finish(builder)
    state = harness.solo.store.state
    content = queries.record_versions(state, bytes.fromhex(record), 1)[0].content
    assert content is not None
    ((author, key),) = CATEGORY.page(state, owner + content.category, 1)
    name = owner + content.category + author[-16:]
    ((note, _),) = NOTE.page(state, owner, 1)
    return [
        f"attachments/{content.ciphertext.hex()}?record={record}&version=1",
        f"attachments/{key.seals.hex()}?key={name.hex()}{key.epoch:08x}",
        f"attachments/{note[-32:].hex()}?patient={owner.hex()}",
    ]


async def statuses(harness: Harness, wallet: Wallet, paths: list[str]) -> list[int]:
    site = harness.b
    site.staff = {**site.staff, "caller": wallet}
    return [(await site.get(f"{site.runner.url}/v1/{it}", who="caller")).status for it in paths]


async def test_access_ends_with_the_join_or_appointment(harness: Harness, tmp_path: Path) -> None:
    owner, wallet = await harness.liz()
    guest = await admitted(harness)
    record = await written(harness.b, result("joined", status="preliminary"))
    await written(harness.b, result("joined"))
    at_home = await written(harness.a, result("own", f"Patient/{owner.hex()}"))
    joined, own = [await downloads(harness, each, wallet) for each in (record, at_home)]
    proxy = await appointed(harness, wallet, ProxyScope(("read",)))
    await join(harness, guest, wallet)
    bare = [each.partition("?")[0] for each in joined]
    assert await statuses(harness, wallet, bare) == [404] * 3
    paths = [*joined, f"records/{record}", f"patients/{guest[:32]}/key-grants"]
    for each in (wallet, proxy):
        assert set(await statuses(harness, each, paths)) == {200}
    for scope in (ProxyScope(("consent",)), ProxyScope(("read",), categories=(b"c" * 16,))):
        limited = await appointed(harness, wallet, scope)
        assert await statuses(harness, limited, own) == [404, 404, 200]
    app = await enroll_app(harness, harness.b, tmp_path)
    tokens = await app.connect(wallet, await app.permit(wallet))
    reads = (
        f"/Observation/{record}",
        *(f"/Observation?patient={it}" for it in (guest, owner.hex())),
    )
    for path in reads:
        assert b'"joined"' in (await app.get(tokens, path)).body, path

    await undo(harness, guest, owner)
    disguised = [f"{path}?{each.partition('?')[2]}" for path in bare for each in own]
    for each in (wallet, proxy):
        assert set(await statuses(harness, each, paths + bare + disguised)) == {404}
        assert set(await statuses(harness, each, own)) == {200}
    for path in reads:
        assert b'"joined"' not in (await app.get(tokens, path)).body, path
    assert (await app.get(tokens, f"/Observation/{at_home}")).status == 200

    await harness.submit(wallet, ProxyRevoke(owner, proxy.principal))
    assert set(await statuses(harness, proxy, own)) == {404}
