site_name: Medlock
site_description: A permissioned blockchain for healthcare.
strict: true
hooks: [docs/hooks.py]
exclude_docs: |
  hooks.py
  generated/
  __pycache__/
not_in_nav: adr/0*.md

validation:
  omitted_files: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  font: false # The site loads nothing from other hosts.
  features: [content.code.copy, navigation.footer, navigation.sections, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      primary: teal
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: teal

extra_css:
  - site.css

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc: { permalink: true, toc_depth: 3 }

nav:
  - Start:
      - Overview: index.md
      - concepts.md
      - tutorial.md
      - supply.md
      - reference/glossary.md
  - Operate:
      - Set up:
          - install.md
          - operating.md
          - production.md
          - replicas.md
          - reference/hardening.md
          - reference/sizing.md
          - reference/sign-in.md
      - Govern:
          - governance.md
          - reference/membership.md
          - reference/checkpoints.md
          - reference/custodians.md
          - upgrades.md
          - reference/compatibility.md
      - Run:
          - monitoring.md
          - backups.md
          - keys.md
          - reference/gateway.md
          - reference/indexes.md
          - reference/object-store.md
          - reference/regions.md
      - Recover:
          - outages.md
          - reference/runbooks.md
          - reference/clocks.md
          - reference/disasters.md
          - reference/lost-quorum.md
  - Integrate:
      - FHIR:
          - fhir.md
          - reference/fhir-auth.md
          - reference/fhir-writes.md
          - reference/fhir-bundles.md
          - reference/fhir-search.md
          - reference/fhir-incomplete.md
          - reference/fhir-documents.md
          - reference/fhir-ledger.md
          - reference/fhir-subscriptions.md
          - reference/fhir-import.md
          - reference/fhir-export.md
          - reference/fhir-apps.md
          - reference/fhir-errors.md
      - Patients and their records:
          - reference/fhir-patients.md
          - fhir-merges.md
          - reference/fhir-ownership.md
          - reference/fhir-categories.md
          - reference/fhir-restricted.md
          - reference/fhir-erased.md
          - reference/finding.md
          - transfers.md
          - reference/transfer-tutorial.md
          - reference/hospital-systems.md
          - inbox.md
      - HL7 v2:
          - hl7v2.md
          - reference/hl7v2-patients.md
          - reference/hl7v2-mapping.md
          - reference/hl7v2-updates.md
          - reference/hl7v2-results.md
          - reference/hl7v2-order.md
          - reference/hl7v2-sources.md
          - reference/hl7v2-errors.md
      - Supply chain:
          - pharmacy.md
          - reference/epcis.md
          - reference/epcis-events.md
          - reference/epcis-xml.md
          - reference/epcis-queries.md
          - reference/epcis-conformance.md
          - reference/stock.md
          - reference/outside-partners.md
          - recalls.md
          - reference/fhir-recalls.md
      - Your own software:
          - python-api.md
          - reference/patient-api.md
          - testing-on-medlock.md
          - reference/test-network.md
  - Use and assess:
      - The web app:
          - web-app.md
          - reference/web-patients.md
          - reference/web-record.md
          - reference/web-staff.md
          - reference/web-supply.md
          - reference/web-admin.md
      - Privacy:
          - privacy.md
          - reference/safeguards.md
          - reference/access-log.md
          - reference/metadata.md
          - reference/competitors.md
          - reference/insiders.md
          - erasure.md
          - reference/compliance.md
      - security.md
      - reference/guarantees.md
      - reference/reliability.md
      - performance.md
      - benchmarks.md
      - reference/comparison.md
  - Reference:
      - reference/commands.md
      - reference/settings.md
      - reference/errors.md
      - reference/health.md
      - reference/fhir_types.md
      - reference/fhir_limits.md
      - reference/hl7v2.md
      - reference/supply_findings.md
      - reference/supply_holds.md
      - reference/database.md
      - reference/actions.md
      - reference/state.md
      - reference/evidence.md
      - reference/bugs.md
      - changelog.md
  - Internals:
      - ARCHITECTURE.md
      - internals/code-map.md
      - internals/code-terms.md
      - contributing.md
      - internals/recipes.md
      - internals/containment.md
      - internals/speed.md
      - internals/web-development.md
      - Protocol and rules:
          - internals/consensus.md
          - internals/execution.md
          - internals/roles.md
          - internals/ledger.md
          - reference/supply-rules.md
      - Testing:
          - internals/simulator.md
          - internals/scenarios.md
          - internals/simulator-api.md
          - internals/seeded-bugs.md
          - internals/protocol-tests.md
          - internals/campaigns.md
      - Decision records: adr/index.md
