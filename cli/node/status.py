"""`medlock status`, `peers`, `why-stalled` and `node evidence`: report on a running node."""

import asyncio
from functools import partial
from http import HTTPStatus
from typing import Annotated, Any, Final

import click
import msgspec

from chain.document import to_document
from chain.text import fingerprint
from cli.connection import (
    Address,
    ConnectionOptions,
    connection_options,
    resolve,
    resolve_optional_wallet,
)
from cli.output import (
    column_table,
    format_time,
    json_option,
    lines,
    print_document,
    table,
)
from cli.watching import show, watch_option
from client import endpoints
from client.api import Client
from client.errors import ApiError
from client.models.node import PeerList
from client.transport import Request, unusable
from client.wallets.wallet import Wallet
from client.wire import BEHIND
from node.operator.errors import Exit, NetworkNotReady

_REBUILD_STAGES: Final = {
    "patients": "indexing Patients and shared records (step 1 of 2)",
    "records": "indexing the patients' records (step 2 of 2)",
    "refresh": "indexing all records again",
}
_DETAILS: Final = (
    *("genesis_hash", "block_hash", "state_root", "timestamp_ms", "view", "quorum"),
    *("epcis_policy", "epcis_visibility", "tables", "consumers"),
)
"""The fields that only --all shows."""
_ALWAYS_SHOWN: Final = ("reasons", "warnings", "height")
_WATCH_TIMEOUT_S: Final = 3.0
_READY: Final = "/readyz"


class _Reason(msgspec.Struct):
    """A reason why a node is not ready. The code is a plain string, as a newer node may add
    codes."""

    code: str
    cause: str
    fix: str


class _NotReady(msgspec.Struct):
    reasons: list[_Reason]


class _Network(msgspec.Struct):
    member: str
    chain_id: str
    genesis_hash: Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{64}\Z")]


@click.command()
@click.option("--wait", is_flag=True, help="Wait up to --timeout for the node to become ready.")
@click.option("--all", "shows_all", is_flag=True, help="Also show hashes and other details.")
@connection_options
@json_option
def status(*, options: ConnectionOptions, wait: bool, shows_all: bool) -> int:
    """The full status requires a wallet that the node knows. Without one, the command shows only
    whether the node is ready and, if not, why. Only this short form exits with code 1 if the node
    is not ready."""
    address, wallet = resolve_optional_wallet(options)
    if wait:
        asyncio.run(_await_ready(address))
    document = asyncio.run(fetch_status(address, wallet))
    if "warnings" not in document:
        return _print_public(document)
    _print_status(document, shows_all=shows_all)
    return Exit.OK


async def fetch_status(address: Address, wallet: Wallet | None) -> dict[str, Any]:
    """Returns a node's status. Without a `wallet` that the node knows, returns only the public
    part, which has no warnings."""
    if wallet is None:
        return await _public_status(address)
    try:
        document = await _full_status(address, wallet)
    except ApiError as error:
        if error.code not in {"auth.not_verified", BEHIND}:
            raise
        public = await _public_status(address)
        if public["ready"]:  # The node has caught up, so the wallet really is unknown.
            raise
        return public
    genesis = fingerprint(bytes.fromhex(document["genesis_hash"]))
    return {"ready": not document["reasons"], "genesis_fingerprint": genesis, **document}


async def _await_ready(address: Address) -> None:
    async with address.connect() as (api, _):
        try:
            await api.get_json(_READY)  # the client retries this until the node is ready
        except ApiError as error:
            if error.code != "node.not_ready":
                raise
            cause = f"the node is not ready after {address.timeout_s:g} s"
            raise NetworkNotReady(cause, why=error.cause, fix=error.fix, origin=error) from None


async def _public_status(address: Address) -> dict[str, Any]:
    """Returns the part of a node's status that needs no wallet."""
    async with address.connect() as (_, transport):
        about = await transport.call(Request("GET", endpoints.NETWORK.path))
        response = await transport.call(
            Request("GET", _READY, expected=(HTTPStatus.SERVICE_UNAVAILABLE,))
        )
    is_ready = response.status == HTTPStatus.OK
    try:
        network = msgspec.convert(about.document(), _Network)
        reasons = [] if is_ready else msgspec.convert(response.document(), _NotReady).reasons
    except msgspec.ValidationError:
        raise unusable("the response does not include the node's readiness") from None
    return {
        "node": network.member,
        "chain_id": network.chain_id,
        "genesis_fingerprint": fingerprint(bytes.fromhex(network.genesis_hash)),
        "ready": is_ready,
        "reasons": msgspec.to_builtins(reasons),
    }


def _print_public(document: dict[str, Any]) -> Exit:
    shown = dict.fromkeys(("ready", "reasons")) | document | {"reasons": _reasons(document)}
    print_document(document, lines(shown))
    return Exit.OK if document["ready"] else Exit.CHECK_FAILED


def _print_status(document: dict[str, Any], *, shows_all: bool) -> None:
    shown: dict[str, Any] = dict.fromkeys(("ready", "reasons", "warnings"))  # These come first.
    shown |= {name: _short(value) for name, value in document.items()}
    shown["reasons"] = _reasons(document)
    shown["warnings"] = _reasons(document, "warnings")
    shown["last_block"] = format_time(document["timestamp_ms"])
    shown["rules"] = _rules(document["rules"])
    shown["tables"] = _tables(document)
    shown["disk"] = _disk(document.get("disk"))
    if document.get("gateway"):
        shown["gateway"] = document["gateway"] | {"failures": _failures(document["gateway"])}
        if "database" in document["gateway"]:
            shown["gateway"]["database"] = _database(document["gateway"]["database"])
        if "keys" in document["gateway"]:
            shown["gateway"]["keys"] = _keys(document["gateway"]["keys"])
        if senders := document["gateway"].get("hl7v2"):
            shown["gateway"]["hl7v2"] = {name: _sender(report) for name, report in senders.items()}
        if progress := shown["gateway"].pop("rebuild", None):
            shown["gateway"]["rebuild"] = rebuild_text(progress)
    print_document(document, lines(shown if shows_all else _brief(shown)))


def _brief(fields: dict[str, Any]) -> dict[str, Any]:
    """Returns `fields` without the details, and without what is empty or zero, at any depth."""
    brief = {}
    for name, field in fields.items():
        value = _brief(field) if isinstance(field, dict) else field
        has_content = isinstance(value, bool) or (value and value != "-")
        if name in _ALWAYS_SHOWN or (has_content and name not in _DETAILS):
            brief[name] = value
    return brief


def rebuild_text(progress: dict[str, Any]) -> str:
    """Describes `progress`, the state of a rebuild of the gateway's index."""
    if progress["stage"] == "done":
        return "done"
    text = f"{_REBUILD_STAGES.get(progress['stage'], 'indexing')}: {progress['percent']}%"
    if progress["problem"]:
        text += f", waiting because {progress['problem']}"
    return text


def _sender(report: dict[str, Any]) -> dict[str, Any] | str:
    if not any(report["counts"].values()):
        return "no messages since the start"
    return {
        "last_message": format_time(report["last_message_ms"]),
        "messages": ", ".join(f"{name} {count}" for name, count in report["counts"].items()),
        "rejections": [
            format_time(rejection["time_ms"])
            + " {control_id}: {outcome} [{code}]".format_map(rejection)
            for rejection in report["rejections"]
        ],
    }


@click.command()
@watch_option
@connection_options
@json_option
def peers(*, options: ConnectionOptions, watches: bool) -> None:
    resolve(options).call(partial(_show_peers, watches=watches))


async def _show_peers(api: Client, *, watches: bool) -> None:
    async def look() -> tuple[object, str]:
        document = await api.get(endpoints.PEERS)
        return document, _peer_table(document)

    async def look_briefly() -> tuple[object, str]:
        # The client's retries would leave an old table on the screen as if it were current.
        try:
            return await asyncio.wait_for(look(), _WATCH_TIMEOUT_S)
        except TimeoutError:
            return {"peers": None}, "the node does not respond"

    await show(look_briefly if watches else look, watches=watches)


def _peer_table(document: PeerList) -> str:
    return column_table(
        document["peers"],
        member="member",
        connected=lambda peer: "cut" if peer["cut"] else "yes" if peer["connected"] else "no",
        since=lambda peer: _seconds(peer["connected_s"]),
        heard=lambda peer: _seconds(peer["last_heard_s"]),
        round_trip=lambda peer: "-" if (ms := peer["round_trip_ms"]) is None else f"{ms} ms",
        sent="bytes_out",
        received="bytes_in",
        disk=lambda peer: _disk(peer["disk"]),
        last_error=lambda peer: peer["last_error"] or "-",
    )


@click.command()
@connection_options
@json_option
def evidence(options: ConnectionOptions) -> None:
    """List validators that signed conflicting votes (equivocation).

    Either the member is malicious, its node was restored from an old backup, or two nodes share its
    key.
    """
    found = resolve(options).call(lambda api: api.get(endpoints.EVIDENCE))
    rows = [
        [evidence.member, evidence.kind, evidence.height, evidence.view]
        + [vote.block_hash.hex()[:16] for vote in evidence.votes]
        for evidence in found.evidence
    ]
    titles = ("member", "vote", "height", "view", "first block", "second block")
    text = table(titles, rows, empty="no equivocation has been detected")
    print_document(to_document(found), text)


@click.command("why-stalled")
@connection_options
@json_option
def why_stalled(options: ConnectionOptions) -> None:
    """Shows which consensus votes the node is waiting for, and what it will do next."""
    document = resolve(options).call(lambda api: api.get(endpoints.CONSENSUS))
    print_document(document, "\n".join([*_reasons(document), *document["explanation"]]))


async def _full_status(address: Address, wallet: Wallet) -> dict[str, Any]:
    async with address.connect(wallet) as (api, _):
        return await api.get(endpoints.STATUS_AS_SENT)


def _short(value: object) -> object:
    return ", ".join(map(str, value)) or "-" if isinstance(value, list) else value


def _reasons(document: dict[str, Any], name: str = "reasons") -> list[str]:
    """Returns one line for each entry of the list `name` in a node's status `document`: either the
    reasons why the node is not ready, or its warnings."""
    return [
        f"{problem['code']}: {problem['cause']}; {problem['fix']}" for problem in document[name]
    ]


def _rules(found: dict[str, Any]) -> list[str]:
    """Formats the `rules` field of a node's status as lines: the active rules version, then the
    software version and highest supported rules version of each node that has reported them."""
    nodes = [
        "{member}: Medlock {software}, rules up to version {rules_version}".format_map(node)
        for node in found["nodes"]
        if node["software"] is not None
    ]
    return [rules_summary(found), *nodes]


def _tables(document: dict[str, Any]) -> list[str]:
    """Returns a usage line for each non-empty queue or cache in a node's status `document`."""
    return [
        f"{table['name']}: {table['used']} of {table['limit']}"
        for table in document["tables"]
        if table["used"]
    ]


def _keys(keys: dict[str, Any]) -> str:
    """Summarizes `keys`, the gateway's key status: whether it lacks a valid service key or
    organization key, or else how far the last organization key rotation has progressed."""
    if not keys["has_service_key"]:
        return "the ledger rejects the service key: run `medlock principal rotate-key --gateway`"
    if not keys["has_organization_key"]:
        return (
            "the organization's key is missing: restore the newest service wallet, or run "
            "`medlock consortium organization rotate-key`"
        )
    if keys["replaced_ms"] is None:
        return "ok; the organization's key has never been replaced"
    begun = f"the organization's key was replaced at {format_time(keys['replaced_ms'])}"
    until = format_time(keys["overlap_until_ms"])
    if keys["overlap"]:
        return (
            f"{begun}; earlier category keys are retired, and those created during the overlap "
            f"retire at {until}"
        )
    return f"{begun}; complete: the old key cannot decrypt anything written since {until}"


def _database(report: dict[str, Any]) -> str:
    problem = report["problem"]
    state = "ok" if problem is None else "[{code}] {cause}: {fix}".format_map(problem)
    return f"{report['engine']}, {state}"


def _failures(gateway: dict[str, Any]) -> list[str]:
    """Lists the committed blocks and actions that the gateway's block consumers failed to process,
    one per line. `gateway` is the gateway's section of the node status."""
    failures = gateway["failures"]
    found = [
        f"{failure['consumer']} at height {failure['height']}"
        + ("" if failure["transaction"] is None else f", transaction {failure['transaction']}")
        + ("" if failure["action"] is None else f", action {failure['action']}")
        + f": {failure['error']}, attempts: {failure['attempts']}"
        for failure in failures["first"]
    ]
    more = failures["count"] - len(found)
    return [*found, f"and {more} more"] if more else found


def _disk(report: dict[str, Any] | None) -> str:
    if report is None:
        return "-"
    days = "" if report["days_left"] is None else f", {report['days_left']} d left"
    warning = "" if report["level"] == "enough" else f" ({report['level']})"
    return f"{report['free_percent']} % free{days}{warning}"


def _seconds(value: float | None) -> str:
    return "-" if value is None else f"{value:.1f} s"


def rules_summary(found: dict[str, Any]) -> str:
    """Describes the active and scheduled rules versions in a node status's `rules` field."""
    active, activation = f"version {found['version']} is active", found["activation"]
    if activation is None:
        return active
    if activation["version"] == found["version"]:
        return f"{active} since height {activation['height']}"
    return (
        f"{active}; version {activation['version']} activates after the first block from "
        f"{format_time(activation['at_ms'])} on, and requires Medlock "
        f"{activation['release']} or later"
    )
