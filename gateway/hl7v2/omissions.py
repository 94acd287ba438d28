"""Finds the stored records that an HL7 v2 message may change or restrict without naming them."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence

from client.bundle import objects_at
from gateway.fhir.identity import record_id, to_record
from gateway.fhir.names import Resource
from gateway.hl7v2 import identity
from gateway.hl7v2.edits import Stored
from gateway.hl7v2.identity import Known
from gateway.hl7v2.implied import is_canceled
from gateway.hl7v2.matching import check_adjacent
from gateway.hl7v2.resources import Converted
from gateway.repository.context import Context
from ledger.access.decision import is_restricted
from ledger.state import DecodedState


def results_of(report: Resource) -> list[str]:
    return [str(result.get("reference")) for _, result in objects_at(report, ("result",))]


class Omissions:
    """Serves one message. `stored` has the records that it names, by temporary URN."""

    def __init__(self, context: Context, state: DecodedState, stored: Mapping[str, Stored]) -> None:
        self._context, self._store = context, context.store
        self._state, self._stored = state, stored
        self.members: defaultdict[str, list[str]] = defaultdict(list)
        """The references of the omitted records, by the temporary URN of what holds them."""
        self.kept_lines: dict[str, list[str]] = {}
        """The references of the lines that a text may or may not replace, by its temporary URN."""
        self.records: dict[str, bytes] = {}
        """The IDs of the omitted records, by reference."""

    def may_follow_from(self, sent: Converted) -> bool:
        stored = self._stored.get(sent.placeholder)
        if sent.type == "Encounter":
            return stored is not None and (sent.fact.is_whole_list or self._has_cancellation(sent))
        has_results = stored is not None and "result" in stored.resource
        return has_results or sent.type == "AllergyIntolerance"

    def find(
        self,
        resources: Sequence[Converted],
        known: Known | None,
        restricted: Collection[str],
        replaced_lines: Mapping[str, set[bytes]],
    ) -> None:
        """Finds what the `resources` of a message about the patient `known` omit. `restricted` has
        the URNs of those that are or become restricted, and `replaced_lines` is the `Matcher`'s.
        Blocking."""
        for sent in resources:
            if sent.placeholder not in self._stored:
                continue
            if sent.type == "Encounter" and self.may_follow_from(sent):
                self._find_in_visit(sent)
            elif sent.type == "DiagnosticReport":
                self._find_in_report(sent, known, is_hidden=sent.placeholder in restricted)
            elif lines := replaced_lines.get(sent.placeholder):
                self._find_other_lines(sent, lines, resources)
        allergies = [sent for sent in resources if sent.type == "AllergyIntolerance"]
        if known is not None and allergies:
            listed = next((sent for sent in allergies if sent.fact.is_whole_list), allergies[0])
            self._add(listed, listed.type, self._readable(identity.allergies(self._store, known)))

    def add_kept_lines(self, kept_lines: Mapping[str, set[bytes]]) -> None:
        """Adds the `Matcher`'s lines of that name. Blocking."""
        for text, lines in kept_lines.items():
            records = {f"Observation/{record_id(line)}": line for line in self._readable(lines)}
            self.kept_lines[text] = sorted(records)
            self.records |= records

    def omitted_by(self, name: str) -> list[str]:
        """Returns the references of all records that the resource with this temporary URN omits."""
        return [*self.members.get(name, ()), *self.kept_lines.get(name, ())]

    def _has_cancellation(self, visit: Converted) -> bool:
        return is_canceled(visit.changes) or is_canceled(self._stored[visit.placeholder].resource)

    def _find_in_visit(self, visit: Converted) -> None:
        kinds = ["Condition"]
        if self._has_cancellation(visit):
            kinds.append("Observation")
        record = self._stored[visit.placeholder].record
        for kind in kinds:
            members = self._store.record_index.own_referring_to(record, kind, visit.key_system)
            self._add(visit, kind, self._readable(members))

    def _find_in_report(self, sent: Converted, known: Known | None, *, is_hidden: bool) -> None:
        """Finds the results of a report that is canceled, or that has some left to restrict."""
        if not is_hidden and not is_canceled(sent.changes):
            return
        report = self._stored[sent.placeholder]
        listed = (to_record(name.rpartition("/")[2]) for name in results_of(report.resource))
        results = {result for result in listed if result and identity.is_own(self._store, result)}
        records = (report.record, *results)
        are_all_hidden = all(is_restricted(self._state, record) for record in records)
        if is_canceled(sent.changes) or not are_all_hidden:
            results |= identity.readings(self._store, report.resource, known)
            self._add(sent, "Observation", sorted(results))

    def _find_other_lines(
        self, text: Converted, lines: set[bytes], resources: Sequence[Converted]
    ) -> None:
        """Finds the results that hold the other lines of a text which the message replaces."""
        report = next(sent for sent in resources if text.placeholder in results_of(sent.changes))
        stored = self._stored.get(report.placeholder)
        first_line = self._stored[text.placeholder].record
        check_adjacent(stored.resource if stored else {}, {first_line, *lines})
        self._add(text, "Observation", self._readable(sorted(lines)))

    def _readable(self, records: Iterable[bytes]) -> list[bytes]:
        decide = self._context.permissions(self._state).decision
        own = (record for record in self._unnamed(records) if identity.is_own(self._store, record))
        return [record for record in own if (decision := decide(record)) and decision.permit]

    def _unnamed(self, records: Iterable[bytes]) -> list[bytes]:
        named = {stored.record for stored in self._stored.values()}
        return [record for record in records if record not in named]

    def _add(self, holder: Converted, kind: str, records: Iterable[bytes]) -> None:
        for record in self._unnamed(records):
            reference = f"{kind}/{record_id(record)}"
            self.members[holder.placeholder].append(reference)
            self.records[reference] = record
