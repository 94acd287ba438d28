name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  build:
    runs-on: ubuntu-24.04 # It includes rustup and Podman.
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: rustup default 1.100
      # A wheel runs only on systems as new as the one that built it.
      - name: Build the release on Debian 12
        run: |
          podman run --rm --volume "$PWD:/medlock" --workdir /medlock \
              --volume "$(rustc --print sysroot):/rust:ro" python:3.15-bookworm \
              bash -c 'apt-get update && apt-get install --yes --no-install-recommends libleveldb-dev &&
                  PATH="/rust/bin:$PATH" scripts/release'
      - run: podman build --format docker --tag medlock --file dist/Containerfile dist
      - name: Start a node from the image
        run: |
          openssl rand -hex 32 | podman secret create medlock-passphrase -
          options=(--network host --volume medlock:/var/lib/medlock
              --secret "medlock-passphrase,uid=10001,mode=0400")
          medlock() { podman run --rm "${options[@]}" medlock "$@"; }
          test "$(medlock --version)" = "medlock ${GITHUB_REF_NAME#v}"
          medlock init --org hospital --role hospital --patient-system urn:oid:2.999.1 \
              --passphrase-file /run/secrets/medlock-passphrase
          medlock genesis create node/card.json --chain-id release -o node/genesis.json
          medlock config validate
          podman run --detach --name medlock --restart always --stop-timeout 15 "${options[@]}" medlock
          trap 'podman logs medlock' ERR
          podman exec medlock medlock status --wait --timeout 90
          podman logs medlock 2>&1 | grep "verifying signatures in batches"
          podman stop medlock
          test "$(podman container inspect --format '{{.State.ExitCode}}' medlock)" = 0
      - uses: actions/upload-artifact@v7
        with:
          name: dist
          path: dist

  # This job is separate so that the downloaded build tools can neither sign nor publish.
  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      attestations: write
      contents: write
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: dist
          path: dist
      - run: sha256sum --check SHA256SUMS
        working-directory: dist
      - uses: actions/attest-build-provenance@v4
        with:
          subject-path: dist/*
      - name: Create a draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          options=(--draft --verify-tag --title "Medlock ${GITHUB_REF_NAME#v}")
          [[ "$GITHUB_REF_NAME" =~ ^v[0-9.]+$ ]] || options+=(--prerelease)
          gh release create "$GITHUB_REF_NAME" "${options[@]}" --notes "See CHANGELOG.md." dist/*
