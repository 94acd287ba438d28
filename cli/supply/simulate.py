"""`medlock supply simulate`: measures a test network's throughput with realistic shipments."""

import asyncio
import os
import time
from collections.abc import AsyncIterator, Awaitable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

import click
import msgspec

from cli.connection import ConnectionOptions, resolve, testnet_directory
from cli.output import Bar, json_option, print_document
from cli.records.bundle_submission import now_ms
from cli.session import Invocation, Session
from cli.supply.capture import EventKeys, LedgerContext, add_capture, load_context
from client import endpoints
from client.crypto.category import CategoryKey
from client.epcis.document import parse_document
from client.epcis.planning import CaptureOptions, plan
from client.errors import ApiError
from ledger.schema.goods import PartyRegister, ProductRegister
from testnet.creation import ADMINISTRATOR
from testnet.goods import events, names
from testnet.goods.volumes import Capture, Round, Route, Volumes, rounds
from testnet.state import Testnet, load_testnet

PRODUCT_NUMBER: Final = 20_000
"""The simulated product's item reference: the digits after the company prefix in its GTIN."""
TIMEOUT_S: Final = 120.0
CONCURRENCY_MAX: Final = 256


@dataclass(slots=True)
class Tally:
    """The total events, packs and seconds for one supply chain step, such as shipping."""

    events: int = 0
    packs: int = 0
    seconds: float = 0.0

    def document(self, step: str) -> dict[str, Any]:
        return {
            "step": step,
            "events": self.events,
            "packs": self.packs,
            "seconds": self.seconds,
            "events_per_s": self.events / self.seconds,
            "packs_per_s": self.packs / self.seconds,
        }


@dataclass(frozen=True, slots=True)
class Member:
    """An organization's connection to its node, with the key that encrypts its events."""

    session: Session
    key: CategoryKey


@click.command()
@testnet_directory
@click.option(
    "--lots",
    type=click.IntRange(1, 10_000),
    default=1,
    show_default=True,
    help="Number of lots to generate.",
)
@click.option(
    "--pallets",
    type=click.IntRange(1, 1_000),
    default=2,
    show_default=True,
    help="Pallets per lot.",
)
@click.option(
    "--cases", type=click.IntRange(1, 500), default=10, show_default=True, help="Cases per pallet."
)
@click.option(
    "--packs", type=click.IntRange(1, 500), default=20, show_default=True, help="Packs per case."
)
@click.option(
    "--dispense",
    type=click.IntRange(0, 250_000),
    default=5,
    show_default=True,
    help="Packs per pallet that are dispensed to patients.",
)
@click.option(
    "--seed", type=click.IntRange(0, 2**32 - 1), help="Seed for generating the same goods again."
)
@click.option(
    "--concurrency",
    type=click.IntRange(1, CONCURRENCY_MAX),
    default=16,
    show_default=True,
    help="Number of concurrent transactions.",
)
@json_option
def simulate(  # noqa: PLR0913 - one parameter per option
    *,
    path: Path,
    lots: int,
    pallets: int,
    cases: int,
    packs: int,
    dispense: int,
    seed: int | None,
    concurrency: int,
) -> None:
    """Send simulated goods through a running test network.

    Commissions, packs, ships, receives, unpacks and dispenses them, and prints the throughput.
    """
    chosen = int.from_bytes(os.urandom(4), "big") if seed is None else seed
    volumes = Volumes(lots, pallets, cases, packs, min(dispense, cases * packs))
    done = asyncio.run(run_simulation(load_testnet(path), volumes, chosen, concurrency))
    head = (
        f"{done['packs']} packs, seed {chosen}: {done['events']} events in "
        f"{done['transactions']} transactions, {done['seconds']:.1f} s"
    )
    lines = [head]
    lines += [
        f"  {each['step']:<18} {each['events']:>7} events  {each['events_per_s']:>9.1f}/s  "
        f"{each['packs_per_s']:>11.1f} packs/s"
        for each in done["steps"]
    ]
    print_document(done, "\n".join(lines))


async def run_simulation(
    testnet: Testnet, volumes: Volumes, seed: int, concurrency: int
) -> dict[str, Any]:
    """Sends simulated goods through `testnet`, as many lots and packs as `volumes` specifies.
    Returns event counts and timings for each supply chain step, such as shipping."""
    product = names.gtin(PRODUCT_NUMBER)
    route = Route()
    tallies: dict[str, Tally] = {}
    transactions = 0
    async with AsyncExitStack() as stack:
        context = await _register(testnet, product, route)
        members = {
            each: await stack.enter_async_context(_member(testnet, each, context))
            for each in (route.manufacturer, route.wholesaler, route.hospital)
        }
        started_s = time.monotonic()
        with Bar("Simulating", volumes.all_packs) as bar:
            for each in rounds(volumes, product, seed, now_ms, route):
                begun_s = time.monotonic()
                await _run_round(each, members, context, concurrency)
                tally = tallies.setdefault(each.step, Tally())
                tally.events += sum(len(capture.events) for capture in each.captures)
                tally.packs += sum(capture.packs for capture in each.captures)
                tally.seconds += time.monotonic() - begun_s
                transactions += len(each.captures)
                bar.to(tallies["commissioning"].packs, each.step)
    return {
        "seed": seed,
        "product": product,
        "packs": volumes.all_packs,
        "events": sum(each.events for each in tallies.values()),
        "transactions": transactions,
        "seconds": time.monotonic() - started_s,
        "steps": [each.document(step) for step, each in tallies.items()],
    }


async def _run_round(
    each: Round, members: dict[str, Member], context: LedgerContext, concurrency: int
) -> None:
    slots = asyncio.Semaphore(concurrency)

    async def perform(capture: Capture) -> None:
        async with slots:
            await _perform(members[capture.member], capture, context)

    async with asyncio.TaskGroup() as group:
        for capture in each.captures:
            group.create_task(perform(capture))


async def _perform(member: Member, capture: Capture, context: LedgerContext) -> None:
    builder = member.session.builder()
    capture_options = CaptureOptions(
        patient="simulated" if capture.events[0]["bizStep"] == "dispensing" else None
    )
    raw = msgspec.json.encode(events.document(capture.events, now_ms()))
    for event in plan(parse_document(raw).events, capture_options, builder.sender):
        add_capture(builder, event, member.key, context)
    await member.session.commit(builder)


async def _register(testnet: Testnet, product: str, route: Route) -> LedgerContext:
    """Registers `product` and the GLNs of the members on the goods' `route`, if not yet registered.
    Returns the members and the owners of these GLNs, which capturing events requires."""
    members = (route.manufacturer, route.wholesaler, route.hospital)
    for member in members:
        async with _session(testnet, member + ADMINISTRATOR) as session:
            if not await _is_known(session.api.get(endpoints.PARTY, names.gln(member))):
                await session.submit(PartyRegister(names.gln(member)))
    async with _session(testnet, route.manufacturer + ADMINISTRATOR) as session:
        if not await _is_known(session.api.get(endpoints.PRODUCT, product)):
            await session.submit(ProductRegister(product, None, 0, None, True, None, None))
        context = await load_context(session.api, ())
    return replace(context, parties={names.gln(each): each for each in members})


async def _is_known(query: Awaitable[object]) -> bool:
    try:
        await query
    except ApiError as error:
        if error.code not in {"party.unknown", "product.unknown"}:
            raise
        return False
    return True


@asynccontextmanager
async def _member(testnet: Testnet, member: str, context: LedgerContext) -> AsyncIterator[Member]:
    """Connects `member` to its own node, and finds or creates the key that encrypts its events. A
    new key is shared with all of the consortium's members, which `context` lists."""
    async with _session(testnet, member) as session:
        builder = session.builder()
        keys = EventKeys(session.api, session.wallet, session.network, context)
        key, opened = await keys.shared_key(builder)
        if opened:
            await session.commit(builder)
        await session.save_key(key)
        yield Member(session, key)


def _session(testnet: Testnet, wallet: str) -> AbstractAsyncContextManager[Session]:
    options = ConnectionOptions(directory=testnet.path, wallet=wallet, timeout_s=TIMEOUT_S)
    return Invocation(options).session(resolve(options))
