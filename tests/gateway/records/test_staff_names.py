"""Tests that readers' names are disclosed to the patient and to no one else."""

import os
from pathlib import Path

import pytest

from client.builder import ProxyScope
from client.errors import NotARecipient
from client.wallets.wallet import card, new_wallet
from gateway.signin.staff_names import ReaderIntroducer, read_names
from ledger.access import patient_queries
from ledger.schema.consent import ProxyRevoke
from tests.gateway.following import Consumers, log, name_for, names_in
from tests.gateway.harness import Harness
from tests.support.waiting import async_until

NAME = "Dr Bo Lind, cardiology"


@pytest.fixture
def staff(harness: Harness, tmp_path: Path) -> Path:
    """Hospital B's staff file, which names its clinician."""
    path = tmp_path / "staff.toml"
    path.write_text(f'{harness.b.clinician.principal.hex()} = "{NAME}"\n')
    return path


@pytest.mark.guarantee("P48")
async def test_reader_is_disclosed_to_the_patient_once(harness: Harness, staff: Path) -> None:
    (record,) = await harness.register(b"{}")
    # The former proxy sorts first, and must not use up the place of the 31st active one.
    proxies = [new_wallet("proxy", None, harness.hospitals.random) for _ in range(33)]
    former, *_, guardian, _ = sorted(proxies, key=lambda each: each.principal)
    for proxy in proxies:
        builder = harness.builder(harness.anna)
        builder.appoint_proxy(card(proxy), proxy.signing_key, ProxyScope(("consent",)), new=True)
        assert (await harness.finish(builder)).ok
    assert (
        await harness.submit(harness.anna, ProxyRevoke(harness.anna.principal, former.principal))
    ).ok
    consent = await harness.grant()
    consumers = Consumers(harness, harness.b)
    introducer = ReaderIntroducer(harness.b.chain, names_in(staff), harness.b.gateway.shared)
    async with consumers.following(introducer):
        await log(harness, harness.b, consent, records=[record])
        await async_until(
            lambda: (
                patient_queries.reader(
                    harness.solo.store.state, harness.anna.principal, harness.b.clinician.principal
                )
                is not None
            )
        )
        await consumers.settled()
        before = harness.height()
        await log(harness, harness.b, consent, records=[record])
        await consumers.settled()
        assert harness.height() == before + 1, "the name is not sent again"
    for reader in (harness.anna, guardian):
        assert name_for(harness, reader, harness.b.clinician) == NAME
    for other in (former, harness.hospitals.staff["hospital-a"]["service"]):
        with pytest.raises(NotARecipient):
            name_for(harness, other, harness.b.clinician)


@pytest.mark.long
async def test_former_proxies_do_not_hide_an_active_one(harness: Harness, staff: Path) -> None:
    (record,) = await harness.register(b"{}")
    proxies = [new_wallet("proxy", None, harness.hospitals.random) for _ in range(1_025)]
    guardian = max(proxies, key=lambda each: each.principal)
    for proxy in proxies:
        builder = harness.builder(harness.anna)
        builder.appoint_proxy(card(proxy), proxy.signing_key, ProxyScope(("consent",)), new=True)
        if proxy is not guardian:
            builder.add(ProxyRevoke(harness.anna.principal, proxy.principal))
        assert (await harness.finish(builder)).ok
    consent, consumers = await harness.grant(), Consumers(harness, harness.b)
    async with consumers.following(
        ReaderIntroducer(harness.b.chain, names_in(staff), harness.b.gateway.shared)
    ):
        await log(harness, harness.b, consent, records=[record])
        await consumers.settled()
    assert name_for(harness, guardian, harness.b.clinician) == NAME


async def test_no_disclosure_without_a_name_or_by_another_organization(
    harness: Harness, staff: Path
) -> None:
    (record,) = await harness.register(b"{}")
    consent = await harness.grant()
    for hospital, path in ((harness.a, staff), (harness.b, staff.with_name("absent.toml"))):
        consumers = Consumers(harness, hospital)
        async with consumers.following(
            ReaderIntroducer(hospital.chain, names_in(path), hospital.gateway.shared)
        ):
            before = harness.height()
            await log(harness, harness.b, consent, records=[record])
            await consumers.settled()
            assert harness.height() == before + 1


def test_file_is_reloaded_when_it_changes(staff: Path, caplog: pytest.LogCaptureFixture) -> None:
    names = names_in(staff)
    assert list(names.current().values()) == [NAME]
    staff.write_text("not TOML")
    os.utime(staff, ns=(1, 1))
    assert names.current() == names.current() == {}
    assert len(caplog.records) == 1, "the problem is logged once"
    staff.write_text(f'{"0" * 32} = "Dr Eva Roth"\n')
    os.utime(staff, ns=(2, 2))
    assert names.current() == {bytes(16): "Dr Eva Roth"}
    staff.unlink()
    assert names.current() == {}


def test_unreadable_file_is_ignored(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """An uncaught `OSError` would stop the node at the next logged access."""
    names = names_in(tmp_path)
    assert names.current() == names.current() == {}
    assert len(caplog.records) == 1


@pytest.mark.parametrize(
    "raw",
    [
        b"\xff",
        b'x = "a name"',
        b'"%s" = 1' % (b"0" * 32),
        b'"%s" = ""' % (b"0" * 32),
        b'"%s" = "%s"' % (b"0" * 32, b"x" * 201),
        b"a = " + b"[" * 10_000,
    ],
)
def test_rejects_an_invalid_staff_file(raw: bytes) -> None:
    with pytest.raises(ValueError, match=r"\w"):
        read_names(raw)
