"""Makes simulated administrators vote to change network parameters or to activate a new version of
the ledger rules. They keep trying until the proposal passes."""

from dataclasses import dataclass, field

from chain.readiness import SignedReadiness
from ledger.schema.consortium import ParametersChange, ParameterValue, RulesActivate
from simulator.administrators import Administrators, Attempts
from simulator.cluster import Cluster


@dataclass(slots=True, eq=False)
class Amendment:
    """A proposed parameter change or rules activation that administrators are trying to pass."""

    proposal: bytes
    subject: ParametersChange | RulesActivate
    attempts: Attempts = field(default_factory=dict)


class Amendments:
    """The parameter changes and rule activations that a simulation's members are trying to pass."""

    def __init__(self, cluster: Cluster, administrators: Administrators) -> None:
        self._cluster = cluster
        self._administrators = administrators
        self._is_ticking = False
        self._pending: list[Amendment] = []

    def change(self, **values: int) -> None:
        """Makes the members vote to set the network parameters given as keyword arguments."""
        named = sorted(values.items())
        self._cluster.fault("parameters", "", " ".join(f"{name}={value}" for name, value in named))
        self._request(ParametersChange(tuple(ParameterValue(*pair) for pair in named)))

    def activate(self, subject: RulesActivate) -> None:
        """Makes the members vote to activate the version of the ledger rules in `subject`, even if
        too few nodes run software that supports it."""
        self._cluster.fault("activation", "", "forced" if subject.forced else "")
        self._request(subject)

    def stop(self) -> None:
        """Stops retrying parameter changes and rule activations. Submitted transactions may still
        commit."""
        self._pending.clear()

    @property
    def pending(self) -> list[Amendment]:
        """The proposed parameter changes and rule activations that no honest machine has committed
        yet."""
        self._pending = [
            amendment for amendment in self._pending if not self._is_settled(amendment)
        ]
        return self._pending

    def _request(self, subject: ParametersChange | RulesActivate) -> None:
        self._pending.append(Amendment(self._administrators.new_proposal(), subject))
        if not self._is_ticking:
            self._is_ticking = True
            self._administrators.schedule(self._tick)

    def _tick(self) -> None:
        pending = self.pending
        self._is_ticking = bool(pending)
        for amendment in pending:
            self._decide(amendment)
        if self._is_ticking:
            self._administrators.schedule(self._tick)

    def _decide(self, amendment: Amendment) -> None:
        administrators, subject = self._administrators, amendment.subject

        def get_readiness() -> tuple[SignedReadiness, ...]:
            needs_readiness = isinstance(subject, RulesActivate)
            return administrators.readiness_of_validators() if needs_readiness else ()

        administrators.decide(amendment.proposal, subject, get_readiness, amendment.attempts)

    def _is_settled(self, amendment: Amendment) -> bool:
        history = self._cluster.parameters
        match amendment.subject:
            case ParametersChange(values=values):
                return all(
                    getattr(history.current, parameter.name) == parameter.value
                    for parameter in values
                )
            case RulesActivate(version=version):
                decided = history.activation
                return decided is not None and decided.subject.version >= version
