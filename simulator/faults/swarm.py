"""Derives the network size and fault profile from a seed (swarm testing).

Each group of settings has its own random stream, so adding a group leaves the others unchanged.
Most seeds enable a few kinds of fault; some enable none or all.
"""

from dataclasses import dataclass, field
from random import Random
from typing import Final

from chain.peers import REPLICAS_MAX
from chain.validators import faults_max
from simulator.consortium import NAMES
from simulator.faults.adversaries import ADDED_ADVERSARIES, ADVERSARIES, MEMBERSHIP_ADVERSARIES
from simulator.runtime.network import NetworkConditions
from simulator.runtime.streams import Streams

SIZES: Final = (4, 4, 4, 4, 4, 4, 1, 2, 3, 5, 6, 7, 4, 5, 7, 4, 6, 4, 10, 13)
"""Network sizes, indexed by seed modulo 20, so that any 20 consecutive seeds cover every size."""
TWINS: Final = "twins"
DISK_FAILURES: Final = ("wipe", "rot", "backup")
MEMBERSHIP_SHARE: Final = 1 / 3
"""The fraction of seeds with validator or key changes."""
FAULTY_STANDBY_SHARE: Final = 0.3
MEMBERSHIP_ADVERSARY_SHARE: Final = 0.4
"""In runs with validator changes, the fraction of adversaries that attack those changes."""


ADDED_ADVERSARY_SHARE: Final = 0.4
COPYCAT: Final = "copycat"
COPYCAT_SHARE: Final = 0.25
"""Among runs with room for a faulty member, the fraction whose first primary is a copycat."""
ROT_SHARE: Final = 0.35
"""Among the remaining runs with such room, the fraction in which a disk is corrupted."""
_ON_ANY_MEMBER: Final = tuple(adversary for adversary in ADVERSARIES if adversary != COPYCAT)
LOST_QUORUM_SHARE: Final = 0.2
OUTAGES_SHARE: Final = 0.25
REPLICAS_SHARE: Final = 0.2
SUPPLY_SHARE: Final = 0.3
LOAD_SHARE: Final = 0.2
LARGE_LOAD_SHARE: Final = 0.6
"""The probability that a run simulates heavy load if it has ten or more validators."""


@dataclass(slots=True)
class FaultProfile:
    """The client load and faults of one run. Rates are events per minute of virtual time."""

    n: int = 4
    chaos_s: float = 20.0
    transactions: int = 30
    attachments: float = 0.0
    """The fraction of transactions that have an attachment."""
    supply_events: float = 0.0
    """The fraction of the other transactions that report a supply event."""
    conditions: NetworkConditions = field(default_factory=NetworkConditions)
    partitions: float = 0.0
    filters: float = 0.0
    """How many times per minute the network starts to drop all messages of one type."""
    crashes: float = 0.0
    armed_crashes: float = 0.0
    """Crashes per minute that occur between two I/O operations, such as a write and its sync."""
    torn: float = 0.5
    """The fraction of crashes that keep a random part of the unsynced writes."""
    pauses: float = 0.0
    slowness: float = 0.0
    clock_jumps: float = 0.0
    drift_ppm_max: int = 0
    disk_errors: float = 0.0
    """ENOSPC and EIO errors per minute. Each stops a node until it is repaired."""
    disk_failures: dict[str, str] = field(default_factory=dict)
    """Maps each member whose disk fails to how it fails: "wipe", "rot" (corruption) or "backup"
    (rollback). These members count toward f."""
    byzantine: dict[str, str] = field(default_factory=dict)
    """Maps each Byzantine member to an adversary name, or `TWINS` for two machines with one key."""
    standbys: int = 0
    """The number of additional members that have a machine but do not start as validators."""
    membership: float = 0.0
    """Membership changes per minute: node announcements, key rotations, admissions and removals."""
    bursts: float = 0.0
    """Bursts of transactions per minute, each sent to a single node."""
    outages: float = 0.0
    """Losses of quorum per minute. Each begins during the vote on a block and can last days."""
    loses_quorum: bool = False
    """Whether the run ends with a loss of quorum that a recovery statement resolves."""
    replicas: dict[str, int] = field(default_factory=dict)
    """How many replicas these members have."""


def draw(seed: int) -> FaultProfile:
    """Returns the network size, client load and fault rates that `seed` selects."""
    streams = Streams(f"swarm/{seed}")
    n = SIZES[seed % len(SIZES)]
    profile = FaultProfile(n)
    size = streams["size"]
    # Message volume grows with n squared, so scale the run down to keep its cost constant.
    scale = min(1.0, (5 / n) ** 2)
    profile.chaos_s = size.uniform(10, 40) * scale
    profile.transactions = round(size.uniform(8, 40) * scale) + 2
    profile.attachments = size.choice((0.0, 0.0, 0.2))
    profile.conditions = _conditions(streams["conditions"])
    process = streams["process"]
    profile.partitions = _rate(process, 20)
    profile.crashes = _rate(process, 15)
    profile.armed_crashes = _rate(process, 15)
    profile.torn = process.choice((0.0, 0.5, 1.0))
    profile.pauses = _rate(process, 8)
    profile.slowness = _rate(process, 8)
    profile.disk_errors = _rate(streams["disk"], 6)
    clock = streams["clock"]
    profile.clock_jumps = _rate(clock, 5) if clock.random() < 0.4 else 0.0
    profile.drift_ppm_max = clock.choice((0, 0, 100, 10_000))
    profile.filters = _rate(streams["filters"], 8)
    _draw_faulty_members(profile, streams["byzantine"])
    _draw_membership(profile, streams["membership"])
    _draw_outages(profile, streams["outages"])
    _draw_load(profile, streams["load"])
    _draw_added_adversaries(profile, streams["choosers"])
    _draw_copycat(profile, streams["copycat"])
    profile.loses_quorum = streams["lost quorum"].random() < LOST_QUORUM_SHARE
    if streams["supply"].random() < SUPPLY_SHARE:
        profile.supply_events = 0.6
    _draw_replicas(profile, streams["replicas"])
    _draw_rot(profile, streams["rot"])
    return profile


def _draw_replicas(profile: FaultProfile, rng: Random) -> None:
    """Gives up to two honest validators replicas."""
    if rng.random() >= REPLICAS_SHARE:
        return
    honest = [name for name in NAMES[: profile.n] if name not in profile.byzantine]
    for member in rng.choices(honest, k=2):
        profile.replicas[member] = rng.randint(1, REPLICAS_MAX)


def _rate(rng: Random, most: float) -> float:
    """Returns 0 for half of the seeds, and a random rate up to `most` for the rest."""
    return 0.0 if rng.random() < 0.5 else rng.uniform(0.5, most)


def _conditions(rng: Random) -> NetworkConditions:
    if rng.random() < 0.25:
        return NetworkConditions()
    return NetworkConditions(
        loss=rng.choice((0.0, 0.01, 0.05, 0.3)) * rng.random(),
        duplicates=rng.choice((0.0, 0.02, 0.5)) * rng.random(),
        reordering=rng.choice((0.0, 0.1, 0.5)),
        resets=rng.choice((0.0, 0.0, 0.005)),
        clogging=rng.choice((0.0, 0.0, 0.01)),
        delay_ms_min=0.2,
        delay_ms_max=rng.choice((1.0, 5.0, 30.0, 200.0)),
        clog_ms=rng.choice((200.0, 3_000.0)),
    )


def _draw_faulty_members(profile: FaultProfile, rng: Random) -> None:
    """Makes up to f members Byzantine or marks their disks to fail."""
    names = list(NAMES[: profile.n])
    rng.shuffle(names)
    faulty = rng.randint(0, faults_max(profile.n))
    kinds = (
        *(
            adversary
            for adversary in _ON_ANY_MEMBER
            if adversary not in {*MEMBERSHIP_ADVERSARIES, *ADDED_ADVERSARIES}
        ),
        TWINS,
    )
    for name in names[:faulty]:
        kind = rng.choice((*kinds, *DISK_FAILURES))
        if kind in DISK_FAILURES:
            profile.disk_failures[name] = kind
        else:
            profile.byzantine[name] = kind


def _draw_added_adversaries(profile: FaultProfile, rng: Random) -> None:
    for member, kind in profile.byzantine.items():
        if kind != TWINS and rng.random() < ADDED_ADVERSARY_SHARE:
            profile.byzantine[member] = rng.choice(ADDED_ADVERSARIES)


def _draw_copycat(profile: FaultProfile, rng: Random) -> None:
    if _has_room(profile) and rng.random() < COPYCAT_SHARE:
        profile.byzantine[NAMES[0]] = COPYCAT
        profile.attachments = 0.5


def _draw_rot(profile: FaultProfile, rng: Random) -> None:
    if _has_room(profile) and rng.random() < ROT_SHARE:
        profile.disk_failures[rng.choice(NAMES[: profile.n])] = "rot"


def _has_room(profile: FaultProfile) -> bool:
    """Returns whether the network tolerates a faulty member, and has none yet."""
    return faults_max(profile.n) > 0 and not profile.byzantine and not profile.disk_failures


def _draw_outages(profile: FaultProfile, rng: Random) -> None:
    if rng.random() < OUTAGES_SHARE and profile.n > 1:
        profile.outages = rng.uniform(3, 12)


def _draw_load(profile: FaultProfile, rng: Random) -> None:
    """Sometimes enables bandwidth limits, CPU costs and transaction bursts. Large networks get
    these more often, because only large networks gossip transaction IDs instead of whole
    transactions."""
    is_large = profile.n >= 10
    if rng.random() >= (LARGE_LOAD_SHARE if is_large else LOAD_SHARE):
        return
    profile.conditions.link_ms_per_mb = rng.choice((8.0, 80.0, 800.0))
    profile.conditions.work_ms_per_mb = rng.choice((20.0, 200.0))
    profile.bursts = rng.choice((0.0, 5.0, 15.0)) if not is_large else rng.uniform(5, 15)


def _draw_membership(profile: FaultProfile, rng: Random) -> None:
    """For some seeds, enables validator changes in `profile`, with a shorter run and less load.

    Adds standbys so that there are at least the three members that a governance vote needs. One
    standby may be faulty; it is admitted only if at most f validators would then be faulty.
    """
    if rng.random() >= MEMBERSHIP_SHARE:
        return
    standbys = rng.choice((1, 1, 2, 2, 3))
    profile.standbys = min(max(standbys, 3 - profile.n), max(SIZES) - profile.n)
    profile.membership = rng.choice((40.0, 80.0, 160.0))
    profile.chaos_s *= (profile.n / (profile.n + profile.standbys)) ** 2
    profile.transactions = round(profile.transactions * 0.5) + 1
    for member in profile.byzantine:
        if rng.random() < MEMBERSHIP_ADVERSARY_SHARE and profile.byzantine[member] != TWINS:
            profile.byzantine[member] = rng.choice(MEMBERSHIP_ADVERSARIES)
    if not profile.standbys or rng.random() >= FAULTY_STANDBY_SHARE:
        return
    name, kind = NAMES[profile.n], rng.choice((*_ON_ANY_MEMBER, *DISK_FAILURES))
    if kind in DISK_FAILURES:
        profile.disk_failures[name] = kind
    else:
        profile.byzantine[name] = kind
