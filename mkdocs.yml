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
  features: [content.code.copy, navigation.footer, navigation.tabs, search.highlight]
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
  - Manual:
      - Overview: index.md
      - Start:
          - concepts.md
          - tutorial.md
          - supply.md
      - Operate:
          - install.md
          - operating.md
          - production.md
          - monitoring.md
          - backups.md
          - outages.md
          - governance.md
          - keys.md
          - upgrades.md
          - replicas.md
      - Connect:
          - fhir.md
          - fhir-merges.md
          - hl7v2.md
          - inbox.md
          - transfers.md
          - import-export.md
          - pharmacy.md
          - recalls.md
          - python-api.md
          - testing-on-medlock.md
      - Use and assess:
          - web-app.md
          - privacy.md
          - erasure.md
          - limits.md
          - performance.md
      - Change:
          - ARCHITECTURE.md
          - contributing.md
  - Reference:
      - Overview: reference/index.md
      - Operating:
          - reference/releases.md
          - reference/deployment.md
          - reference/hardening.md
          - reference/sizing.md
          - reference/sign-in.md
          - reference/metrics.md
          - reference/restores.md
          - reference/runbooks.md
          - reference/disasters.md
          - reference/lost-quorum.md
          - reference/clocks.md
          - reference/waiting.md
          - reference/membership.md
          - reference/proposals.md
          - reference/checkpoints.md
          - reference/custodians.md
          - reference/key-recovery.md
          - reference/upgrade-from-rc1.md
          - reference/compatibility.md
          - reference/replica-rules.md
          - reference/gateway.md
          - reference/indexes.md
          - reference/object-store.md
          - reference/regions.md
      - FHIR:
          - reference/fhir-auth.md
          - reference/fhir-reads.md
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
          - reference/identity.md
          - reference/fhir-ownership.md
          - reference/fhir-categories.md
          - reference/fhir-restricted.md
          - reference/fhir-erased.md
          - reference/finding.md
          - reference/transfer-rules.md
          - reference/transfer-tutorial.md
          - reference/hospital-systems.md
          - reference/inbox-entries.md
      - HL7 v2:
          - reference/hl7v2-senders.md
          - reference/hl7v2-patients.md
          - reference/hl7v2-mapping.md
          - reference/hl7v2-updates.md
          - reference/hl7v2-results.md
          - reference/hl7v2-order.md
          - reference/hl7v2-sources.md
          - reference/hl7v2-errors.md
      - Goods:
          - reference/pharmacy-rules.md
          - reference/epcis.md
          - reference/epcis-events.md
          - reference/epcis-xml.md
          - reference/epcis-queries.md
          - reference/epcis-conformance.md
          - reference/stock.md
          - reference/outside-partners.md
          - reference/recall-rules.md
          - reference/fhir-recalls.md
          - reference/supply-rules.md
      - Your own software:
          - reference/python.md
          - reference/patient-api.md
          - reference/test-examples.md
          - reference/test-network.md
      - The web app:
          - reference/web-patients.md
          - reference/web-record.md
          - reference/web-staff.md
          - reference/web-supply.md
          - reference/web-admin.md
          - reference/web-hosting.md
      - Assessment:
          - reference/privacy-limits.md
          - reference/safeguards.md
          - reference/access-log.md
          - reference/metadata.md
          - reference/competitors.md
          - reference/insiders.md
          - reference/erasure-rules.md
          - reference/compliance.md
          - reference/guarantees.md
          - reference/reliability.md
          - reference/measurements.md
          - reference/comparison.md
          - reference/glossary.md
      - Generated from the code:
          - reference/commands.md
          - reference/settings.md
          - reference/errors.md
          - reference/gateway_codes.md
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
      - security.md
      - changelog.md
  - Internals:
      - Overview: internals/index.md
      - Working on the code:
          - internals/code-map.md
          - internals/code-terms.md
          - internals/recipes.md
          - internals/containment.md
          - internals/speed.md
          - internals/web-development.md
      - Protocol and rules:
          - internals/consensus.md
          - internals/execution.md
          - internals/roles.md
          - internals/ledger.md
      - Testing:
          - internals/testing.md
          - internals/simulator.md
          - internals/scenarios.md
          - internals/simulator-api.md
          - internals/seeded-bugs.md
          - internals/protocol-tests.md
          - internals/campaigns.md
      - Decision records: adr/index.md
