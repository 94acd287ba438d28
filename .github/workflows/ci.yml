name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "0 2 * * *"

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    container:
      image: python:3.15-bookworm
      options: --privileged # The partition tests create network namespaces.
    timeout-minutes: ${{ github.event_name == 'schedule' && 360 || 45 }}
    env:
      # Hosted runners lack the third-party test data. The image has no Rust, and no micromamba,
      # which installs the S3 server and Compose.
      ALLOWED_SKIPS: test data,cargo,seaweedfs,docker-compose
    steps:
      - uses: actions/checkout@v7
      - run: git config --global --add safe.directory "$PWD"
      - name: The gate
        if: github.event_name != 'schedule'
        run: .ci/run
      - name: All tests
        if: github.event_name == 'schedule'
        run: .ci/run all
      - name: Nightly campaign
        if: github.event_name == 'schedule'
        run: scripts/campaign --seeds ${{ github.run_number }}..${{ github.run_number }}

  lowest:
    name: Lowest allowed dependencies
    if: github.event_name == 'schedule'
    runs-on: ubuntu-latest
    container: python:3.15-bookworm
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
      - run: git config --global --add safe.directory "$PWD"
      - run: apt-get update && apt-get install --yes --no-install-recommends libleveldb-dev
      - run: scripts/test lowest
