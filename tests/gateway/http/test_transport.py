"""Compression, HEAD, cross-origin requests and discovery."""

import gzip

from client.wire import DISCOVERY_PATH
from tests.gateway.http.harness import APP, World, patient


async def test_responses_are_compressed_for_who_accepts_it(world: World) -> None:
    made = await world.a.post("/Patient", patient("Liz", address=[{"text": "x" * 2_000}]))
    for path in ("/metadata", "/Patient?name=liz", f"/Patient/{made.document['id']}"):
        plain, refused, packed = [
            await world.a.get(path, headers={"Accept-Encoding": each}, auto_decompress=False)
            for each in ("identity", "*, gzip;q=0", "br, gzip")
        ]
        assert packed.headers["Content-Encoding"] == "gzip"
        assert gzip.decompress(packed.body) == plain.body == refused.body
        assert plain.headers["Vary"] == packed.headers["Vary"] == "Accept-Encoding"


async def test_head_is_a_logged_read_without_the_body(world: World) -> None:
    owner, _ = await world.liz()
    reply = await world.a.ask("HEAD", f"/Patient/{owner.hex()}")
    assert (reply.status, reply.headers["ETag"], reply.body) == (200, 'W/"1"', b"")
    assert len(world.accesses(owner)) == 1


async def test_only_named_origins_are_allowed_and_only_for_fhir(world: World) -> None:
    root = world.a.runner.url
    for origin, path, allowed in (
        (APP, "/Patient", True),
        (APP, f"{root}/auth/token", True),
        (APP, f"{root}/v1/status", False),
        (f"{APP}.evil.example", "/Patient", False),
        ("null", "/metadata", False),
    ):
        headers = {"Origin": origin, "Access-Control-Request-Method": "PUT"}
        preflight = await world.a.ask("OPTIONS", path, who=None, headers=headers)
        assert (preflight.status == 204) == allowed
        for reply in (preflight, await world.a.get(path, who=None, headers={"Origin": origin})):
            assert reply.headers.get("Access-Control-Allow-Origin") == (APP if allowed else None)
            assert "Access-Control-Allow-Credentials" not in reply.headers


async def test_the_token_endpoint_is_found_from_the_base(world: World) -> None:
    below = (await world.a.get(DISCOVERY_PATH, who=None)).document
    assert below == (await world.a.get(world.a.runner.url + DISCOVERY_PATH, who=None)).document
    security = (await world.a.get("/metadata", who=None)).document["rest"][0]["security"]
    (uris,) = security["extension"]
    assert uris["extension"] == [{"url": "token", "valueUri": below["token_endpoint"]}]
    assert security["cors"] is True
