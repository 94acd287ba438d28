"""Every container that can grow in a node either reports its usage or cannot be filled by
others."""

import ast
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parents[2]
PLACES = (
    "consensus",
    "p2p",
    "storage",
    "node",
    "gateway/*.py",
    "gateway/repository/export/jobs.py",
    "gateway/hl7v2/mllp.py",
    "gateway/hl7v2/traffic.py",
    "gateway/signin/oidc",
    "gateway/records",
    "gateway/core",
    "gateway/index",
    "gateway/patients",
    "gateway/signin/staff_names.py",
    "gateway/epcis/service",
)
"""The code to scan. The rest of the gateway stores only chain data or per-request state."""
CONTAINERS = frozenset(
    {
        "dict",
        "list",
        "set",
        "deque",
        "Counter",
        "OrderedDict",
        "Queue",
        "defaultdict",
        "FairBudget",
        "FairQueue",
        "FairTable",
        "Seen",
    }
)

MEMBERS = "a fixed number for each member"
CHAIN = "bounded by the chain's content"
OWN = "filled only by this node"
CALL = "lives as long as one call"
SETTINGS = "bounded by the configuration"
OWNER = "limited by the code that creates it"
CONNECTION = "a limit for each connection, shown in `peers`"
STRANGERS = "a limit on all handshakes, which evicts the oldest"
REASONS = {MEMBERS, CHAIN, OWN, CALL, SETTINGS, OWNER, CONNECTION, STRANGERS}
"""The reasons that a container needs no usage report. Alternatively, an uppercase name is the
module constant that limits a cache."""

GROWING = {
    "consensus/abstention.py": {"Abstention._proven": MEMBERS},
    "consensus/ballots.py": {"Ballots._slots": "votes", "Ballots._views": MEMBERS},
    "consensus/candidates.py": {
        "Candidates._blocks": "candidate blocks",
        "Candidates._verdicts": "candidate blocks",
        "Candidates._checking": "candidate blocks",
        "Candidates._fetching": "candidate blocks",
    },
    "consensus/censorship.py": {
        "_Watched.voted": MEMBERS,
        "CensorshipWatch._watched": "watched transactions",
        "CensorshipWatch._counts": MEMBERS,
        "CensorshipWatch._passed": "watched transactions",
    },
    "consensus/evidence.py": {
        "EvidenceLog._authors": MEMBERS,
        "EvidenceLog._found": "evidence",
    },
    "consensus/future.py": {"FutureVotes._packets": "future votes"},
    "consensus/height_state.py": {"HeightState.own": OWN},
    "consensus/peers.py": {
        "Peers._connected": MEMBERS,
        "Peers._lost_at": MEMBERS,
        "Peers._block_requests": MEMBERS,
        "Peers._heard_at": MEMBERS,
        "Peers._status": MEMBERS,
        "Peers._responded": MEMBERS,
        "Peers._pushes": MEMBERS,
        "Peers._decided_at": CHAIN,
    },
    "consensus/relay.py": {
        "RelayTable._heard": MEMBERS,
        "RelayTable._unlinked": MEMBERS,
        "RelayTable._relayed": "RELAYED_MESSAGES_MAX",
    },
    "consensus/replica.py": {"Replica._effects": CALL},
    "p2p/gossip.py": {
        "_Peer.full": "transactions to send",
        "_Peer.announced": "transactions to send",
        "_Peer.requested": "announced transactions",
        "Gossip._peers": MEMBERS,
        "Gossip._wanted": "announced transactions",
        "Seen.ids": OWNER,
        "Seen._batches": OWNER,
        "Reminders._rows": "transactions to send",
    },
    "p2p/listener.py": {
        "Listener._requests": STRANGERS,
        "Listener._finished": STRANGERS,
        "Listener._handshakes": STRANGERS,
        "Listener._unstarted": STRANGERS,
    },
    "p2p/network.py": {"Network._peers": MEMBERS},
    "p2p/outbox.py": {
        "Outbox._control": CONNECTION,
        "Outbox._kept": CONNECTION,
        "Outbox._droppable": CONNECTION,
    },
    "p2p/scores.py": {"Scores._records": MEMBERS},
    "p2p/tls.py": {"TrustedPeers.unusable": MEMBERS, "TrustedPeers._fingerprints": MEMBERS},
    "storage/attachments.py": {
        "AttachmentStore._unsynced": "UNSYNCED_BYTES_MAX",
        "AttachmentStore._unsynced_files": "UNSYNCED_BYTES_MAX",
        "AttachmentStore._claimed": "candidate blocks",
        "AttachmentStore._dropped": "uploads",
        "AttachmentStore._arrived": "UNSYNCED_BYTES_MAX",
        "AttachmentStore._writers": CALL,
        "AttachmentStore._packs": CHAIN,
    },
    "storage/buckets.py": {
        "Buckets._pending": CHAIN,
        "Buckets._journal": CHAIN,
        "Buckets._journal_checks": CHAIN,
    },
    "storage/state.py": {"StateTree._levels": CHAIN},
    "storage/memory.py": {"MemoryKeyValues._pairs": CHAIN, "MemoryKeyValues._keys": CHAIN},
    "storage/pending.py": {
        "PendingAttachments.budget": "uploads",
        "PendingAttachments._entries": "uploads",
        "PendingAttachments._keys": "LOG_KEYS_MAX",
    },
    "storage/store.py": {"RecentIds._current": CHAIN, "RecentIds._previous": CHAIN},
    "storage/unfinished.py": {"UnfinishedStore._parts": OWN},
    "storage/votes.py": {"VoteStore._blocks": OWN, "VoteStore._slots": OWN},
    "node/api/auth/assertions.py": {
        "ReplayGuard._expires_s": "used assertions",
        "ReplayGuard.budget": "used assertions",
    },
    "node/api/server/body_memory.py": {"BodyMemory.budget": "request bodies"},
    "node/api/server/calls.py": {
        "ApiState.origins": SETTINGS,
        "Cosignings._parties": "co-signings",
        "Cosignings._shares": "co-signings",
        "Slots.budget": "HTTP requests",
    },
    "node/api/server/connection_limits.py": {
        "RecentConnections._now": "ANONYMOUS_PARTIES_MAX",
        "RecentConnections._before": "ANONYMOUS_PARTIES_MAX",
        "ConnectionLimiter._anonymous": "connections without a token",
        "ConnectionLimiter._callers": "connections with a token",
        "ConnectionLimiter._waiting": "connections without a token",
        "ConnectionLimiter._queued": "connections without a token",
        "ConnectionLimiter._handshakes": "connections without a token",
        "ConnectionLimiter._unstarted": "connections without a token",
    },
    "node/api/server/problems.py": {"Problem.headers": CALL, "Problem.extra": CALL},
    "node/api/auth/registered_keys.py": {"RegisteredKeys._last": SETTINGS},
    "node/api/auth/tokens.py": {"Tokens._grants": "tokens", "Tokens._shares": "tokens"},
    "node/blocks/engine.py": {
        "Engine._inputs": "results",
        "Engine._packets": "packets",
        "Engine._executed": "VALIDATED_BLOCKS_MAX",
    },
    "node/blocks/mempool.py": {
        "_Member.lanes": "mempool",
        "_Selection.entries": CALL,
        "_Selection.unready": CALL,
        "_Selection._named": CALL,
        "Mempool._members": "mempool",
        "Mempool._own": "mempool",
        "Mempool._unready": "mempool",
        "Mempool._unexamined": "mempool",
        "Mempool._by_raw": "mempool",
        "Mempool._by_id": "mempool",
        "_AttachmentIndex.first": "mempool",
        "_AttachmentIndex._later": "mempool",
        "Mempool._settled": "SETTLED_MAX",
        "Mempool.budget": "mempool",
        "Mempool.banned": "BANNED_MAX",
    },
    "node/blocks/waiting.py": {
        "Waiting._transactions": "HTTP requests",
        "Waiting._fresh": "FRESH_BLOCKS_MAX",
    },
    "node/process/disk_space.py": {"Growth._samples": OWN},
    "node/member.py": {
        "Parts.addresses": SETTINGS,
        "MemberNode._requested": "requests",
        "MemberNode.disks": MEMBERS,
    },
    "node/network/gossip.py": {
        "Gossip._committed": "COMMITTED_MAX",
        "Gossip._inbox": "arriving transactions",
        "Gossip._queue": "arriving transactions",
        "Gossip._arriving": "arriving transactions",
    },
    "node/network/read_index.py": {
        "ReadIndex._rounds": CALL,
        "_Round.heights": MEMBERS,
        "_Round.asked": MEMBERS,
    },
    "node/network/source.py": {
        "Source.holdings": "announced attachments",
        "Source.offers": "offered attachments",
        "Source.busy": OWN,
        "Source.downloads": MEMBERS,
    },
    "node/network/replication.py": {
        "Replication._votes": "candidate blocks",
        "Replication._readers": CALL,
        "Replication._peers": MEMBERS,
        "Replication._downloads": MEMBERS,
        "Replication._object_reads": MEMBERS,
    },
    "node/network/requests.py": {"Requests._waiting": "outstanding requests"},
    "node/network/sync.py": {"Sync._block_s": MEMBERS, "Sync._unrequested": MEMBERS},
    "node/network/wanted.py": {
        "_Want.tried": MEMBERS,
        "Wanted._wants": "wanted attachments",
        "Wanted._counts": MEMBERS,
        "Wanted._queue": "wanted attachments",
        "Wanted._urgent": "candidate blocks",
        "Wanted._asked": "wanted attachments",
        "Wanted._backing_off": "wanted attachments",
    },
    "node/health/activity.py": {"ActivityLog._samples": "SAMPLES_MAX"},
    "node/health/observations.py": {
        "Observations._lagging": SETTINGS,
        "Observations._verdicts": "candidate blocks",
        "Observations._recent": "RECENT_ATTACHMENTS_MAX",
    },
    "node/validators/evidence_pool.py": {
        "EvidencePool._early": "early evidence",
        "EvidencePool._known": "kept evidence",
    },
    "node/operator/config.py": {
        "NodeConfig.peers": SETTINGS,
        "NodeConfig.gateway_export": SETTINGS,
        "NodeConfig.hl7v2_senders": SETTINGS,
    },
    "node/operator/hl7_senders.py": {"Sender.numbers": SETTINGS, "Sender.code_systems": SETTINGS},
    "gateway/hl7v2/mllp.py": {
        "MllpServer._senders": "MLLP senders",
        "MllpServer._strangers": "MLLP strangers",
        "MllpServer._turns": SETTINGS,
    },
    "gateway/hl7v2/traffic.py": {
        "Traffic._counts": SETTINGS,
        "Traffic._rejections": "REJECTIONS_MAX",
    },
    "gateway/core/failures.py": {
        "Failures._waiting": "gateway failures",
        "Failures._counts": OWN,
    },
    "gateway/core/follower.py": {
        "_ConsumerState.queue": "QUEUED_BLOCKS_MAX",
        "Follower._states": OWN,
    },
    "gateway/repository/export/jobs.py": {
        "Exports._jobs": SETTINGS,
        "File.owners": OWNER,
        "Job.files": OWNER,
        "Job.notices": OWNER,
        "Job.omitted": OWNER,
        "Job.patients": CHAIN,
        "Job.registered": CHAIN,
    },
    "gateway/gateway.py": {"GatewaySettings.exporters": SETTINGS, "Gateway._followers": OWN},
    "gateway/signin/oidc/sessions.py": {"StaffSessions._sessions": "staff sessions"},
    "gateway/records/access_log.py": {
        "_Call.entries": "accesses to log",
        "AccessLogger._waiting": "accesses to log",
        "AccessLogger._quota": "accesses to log",
    },
    "gateway/records/reading.py": {"AuditedReader._recent": "RECENT_MAX"},
    "gateway/index/record_index.py": {"RecordIndex._being_written": CHAIN},
    "gateway/index/search/conditions.py": {
        "Conditions._named": CALL,
        "Conditions.references": CALL,
    },
    "gateway/index/search/matches.py": {"Matches._walked": CALL, "Matches._whole": CALL},
    "gateway/index/search/search.py": {"Compartment.without": CALL},
    "gateway/index/search/statements.py": {"Statements._values": CALL},
    "gateway/index/inventory.py": {
        "Inventory._owners": "OWNERS_MAX",
        "_Holdings.unindexed": "NOTED_MAX",
        "_Holdings.changed": "NOTED_MAX",
    },
    "gateway/index/record_index_follower.py": {"RecordIndexUpdater._organizations": CHAIN},
    "gateway/records/erasure.py": {"Eraser._forget": OWN},
    "gateway/records/local_log.py": {
        "LocalLog._lines": "local log",
        "LocalLog._quota": "local log",
    },
    "gateway/records/permissions.py": {"Permissions._groups": CALL},
    "gateway/core/turns.py": {"Claims._claimed": CALL},
    "gateway/index/visibility.py": {"_Decisions.permitted": CALL},
    "gateway/records/writing.py": {
        "Draft._new": CALL,
        "Draft.fresh": CALL,
        "Draft.unopened": CALL,
        "Draft.demo_wallets": CALL,
        "RecordWriter._renewed": CHAIN,
    },
    "gateway/epcis/service/captures.py": {
        "Captures._caller_locks": "capture jobs",
        "Captures._queue": "capture jobs",
        "Captures._quota": "capture jobs",
    },
    "gateway/epcis/service/product_keys.py": {"ProductKeys._known": CHAIN},
    "gateway/epcis/service/queries.py": {"Queries._queries": "named queries"},
    "gateway/epcis/service/shipments.py": {
        "_Documents.events": CALL,
        "_Documents.prefixes": CALL,
        "_Documents._hidden": CALL,
    },
    "gateway/epcis/service/subscriptions.py": {
        "Subscriptions._subscriptions": "subscriptions",
        "Subscriptions._delivery_errors": "subscriptions",
        "Subscriptions._tasks": "subscriptions",
        "Subscriptions._queue": "subscriptions",
        "Subscriptions._connections": "subscriptions",
    },
}
"""Each growing attribute, with the table that reports it or the reason that none is needed."""


def modules() -> Iterator[Path]:
    for place in PLACES:
        yield from ROOT.glob(place if place.endswith(".py") else f"{place}/**/*.py")


def is_container(value: ast.expr | None) -> bool:
    """Returns whether the expression creates a container that can grow."""
    match value:
        case ast.Dict(keys=items) | ast.List(elts=items) | ast.Set(elts=items):
            return not items
        case ast.DictComp() | ast.ListComp() | ast.SetComp():
            return True
        case ast.Call(func=ast.Name(id="field"), keywords=options):
            return any(is_container_type(option.value) for option in options)
        case ast.Call(func=ast.Name(id="Counter"), args=[ast.Constant() | ast.JoinedStr(), _, *_]):
            return False  # a Prometheus metric
        case ast.Call(func=function):
            return is_container_type(function)
    return False


def is_container_type(value: ast.expr) -> bool:
    name = ast.unparse(value).partition("[")[0].rpartition(".")[2]
    return name in CONTAINERS


def growing(path: Path) -> set[str]:
    """Returns the class attributes in `path` that can grow."""
    found = set()
    for owner in (
        each
        for each in ast.walk(ast.parse(path.read_text("utf-8")))
        if isinstance(each, ast.ClassDef)
    ):
        for node in ast.walk(owner):
            if isinstance(node, ast.Assign):
                targets = node.targets
            elif isinstance(node, ast.AnnAssign):
                targets = [node.target]
            else:
                continue
            if not is_container(node.value):
                continue
            for target in targets:
                match target:
                    case ast.Attribute(value=ast.Name(id="self"), attr=name):
                        found.add(f"{owner.name}.{name}")
                    case ast.Name(id=name) if node in owner.body:
                        found.add(f"{owner.name}.{name}")
    return found


def reported() -> set[str]:
    """Returns the string literals in all functions named `usage`."""
    names: set[str] = set()
    for path in modules():
        source = path.read_text("utf-8")
        if "def usage(" not in source:
            continue
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.FunctionDef) and node.name == "usage":
                body = node.body[1:] if ast.get_docstring(node) else node.body
                names |= {
                    each.value
                    for statement in body
                    for each in ast.walk(statement)
                    if isinstance(each, ast.Constant) and isinstance(each.value, str)
                }
    return names


def test_everything_that_grows_is_reported_or_cannot_be_filled_by_others() -> None:
    """A new container attribute needs a row in `GROWING`. If others can fill it, it also needs a
    limit, fair shares, and a row in its owner's `usage`."""
    found = {path.relative_to(ROOT).as_posix(): growing(path) for path in modules()}
    assert {path: set(rows) for path, rows in GROWING.items()} == {
        path: names for path, names in found.items() if names
    }


def test_every_table_is_reported_and_every_limit_exists() -> None:
    tables = set()
    for path, rows in GROWING.items():
        for bound in rows.values():
            if bound.isupper():
                assert bound in (ROOT / path).read_text("utf-8"), (path, bound)
            elif bound not in REASONS:
                tables.add(bound)
    assert tables | {"event streams"} == reported()
